"""Fork while threads use every kind of handle."""

import os
import sys
import threading
import time
import warnings
from contextlib import suppress

import nervix_ffi
from tests.stress.subprocesses import handles

# CPython warns at every fork with threads.
warnings.filterwarnings("ignore", category=DeprecationWarning)
stop = threading.Event()


def busy(call):
    while not stop.is_set():
        with suppress(nervix_ffi.DeadlineError, nervix_ffi.CancelledError):
            call(timeout=0.05)


threads = [
    threading.Thread(target=busy, args=(handles.calls[name],))
    for name in ("read", "run", "tick", "outcome", "deliver", "suggest")
]
for thread in threads:
    thread.start()
for number in range(5):
    child = os.fork()
    if child == 0:
        started_at = time.monotonic()
        calls = dict(handles.calls)
        close = calls.pop("close")
        for name, call in calls.items():
            try:
                call(timeout=20)
            except nervix_ffi.ClosedError:
                continue
            print(f"{name} returned in the child", flush=True)
        close(timeout=20)  # An exit hook may close an inherited producer.
        handles.check_views()
        handles.session.close()
        if time.monotonic() - started_at > 10:
            print("something waited in the child", flush=True)
        with nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30) as own:
            assert own.execute("SHOW CLUSTER STATUS;", timeout=30).completed
        if number % 2:
            sys.exit(0)
        os._exit(0)
    if os.waitpid(child, 0)[1] != 0:
        print("a child failed", flush=True)
stop.set()
for thread in threads:
    thread.join()
handles.check_views()
assert handles.delivery.ack(timeout=30) is nervix_ffi.enums.Settlement.CONFIRMED
assert handles.submission.result(timeout=30).completed
assert handles.execution.run(timeout=30).completed
print("DONE", flush=True)
