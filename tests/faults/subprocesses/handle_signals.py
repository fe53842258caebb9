"""Handle SIGUSR1 during blocking calls."""

import signal
import sys

import nervix_ffi

seen = []


def handler(number, frame):
    seen.append(number)
    print("HANDLED", flush=True)


signal.signal(signal.SIGUSR1, handler)
with nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30) as session:
    execution = session.prepare("CREATE SCHEMA made (id U32);")
    outcome = execution.run(timeout=60)
    print(outcome.completed, outcome.reference == execution.reference, flush=True)
    subscription = session.subscribe("readings", name="s")
    print("SUBSCRIBED", flush=True)
    print(len(subscription.next(timeout=60)), len(seen), flush=True)
