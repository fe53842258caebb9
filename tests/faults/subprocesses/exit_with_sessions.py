"""Block on many sessions, and exit when stdin closes."""

import sys
import threading

import nervix_ffi


def wait(call):
    while True:
        try:
            call()
        except nervix_ffi.InterruptedReadError:
            pass
        except nervix_ffi.ClosedError:
            return


uri, domain, number = sys.argv[1:]
calls = []
for _ in range(int(number)):
    session = nervix_ffi.connect(uri, domain=domain, timeout=30)
    subscription = session.subscribe("news", timeout=30)
    consumer = session.open_consumer(
        "out", "id U64, note STRING OPTIONAL", credit_bytes=1 << 20, timeout=30
    )
    calls += [subscription.next, consumer.next, session.next_clock_event]
for call in calls:
    threading.Thread(target=wait, args=(call,), daemon=True).start()
print("OPEN", flush=True)
sys.stdin.read()
