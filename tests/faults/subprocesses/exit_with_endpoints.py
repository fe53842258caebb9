"""Exit, or wait to be killed, with an unsettled delivery and blocked calls."""

import sys
import threading

import nervix_ffi
from tests.faults.subprocesses import FIELDS

session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)

producer, consumer = session.open_producer("gated", FIELDS), session.open_consumer("out", FIELDS)
clock = session.attach_clock()
submission = producer.submit([{"id": 1}])
delivery = consumer.next(timeout=30)
for call in (submission.result, consumer.next, clock.next, lambda: clock.sleep_until(2**62)):
    threading.Thread(target=call, daemon=True).start()
print("HOLDING", flush=True)
if sys.argv[2] == "exits":
    sys.exit(3)
if sys.argv[2] == "is killed":
    sys.stdin.read()
