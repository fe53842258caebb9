"""Exit while daemon threads are blocked in calls."""

import sys
import threading

import nervix_ffi

session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
subscription = session.subscribe("readings", name="s")
calls = [
    lambda: session.next_event(),
    lambda: subscription.next(),
    lambda: session.execute("CREATE SCHEMA made (id U32);"),
    lambda: nervix_ffi.connect(sys.argv[2]),
]
for call in calls:
    threading.Thread(target=call, daemon=True).start()
print("BLOCKED", flush=True)
sys.stdin.readline()
