"""Exit while a daemon thread is blocked in every kind of call."""

import gc
import sys
import threading

from tests.stress.subprocesses import handles

started = threading.Barrier(len(handles.calls) + 1)


def blocked(call):
    started.wait()
    call()


for name in handles.calls:
    if name in ("run", "suggest", "submit", "settle", "close"):
        continue
    threading.Thread(target=blocked, args=(handles.calls[name],), daemon=True).start()
print("HOLD", flush=True)
sys.stdin.readline()  # From here on, nothing is answered.
for name in ("run", "suggest", "submit", "settle", "close"):
    threading.Thread(target=blocked, args=(handles.calls[name],), daemon=True).start()
started.wait()
if sys.argv[2] == "in a cycle":

    class Holder:
        pass

    holder = Holder()
    holder.everything = [
        vars(handles).pop(name)
        for name in (
            "session",
            "subscription",
            "producer",
            "consumer",
            "clock",
            "batch",
            "delivery",
            "event",
            "views",
            "submission",
            "calls",
        )
    ]
    holder.me = holder
    del holder
elif sys.argv[2] == "by the threads":
    gc.disable()
    del (
        handles.session,
        handles.subscription,
        handles.event,
        handles.views,
        handles.batch,
        handles.delivery,
        handles.calls,
    )
print("BLOCKED", flush=True)
sys.stdin.readline()
