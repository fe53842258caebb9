"""Consume twenty rows while handling SIGUSR1."""

import signal
import sys

import nervix_ffi
from tests.faults.subprocesses import FIELDS

session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)

seen = []
signal.signal(signal.SIGUSR1, lambda *_: seen.append(1))
consumer = session.open_consumer("out", FIELDS)
print("WAITING", flush=True)
ids = []
for delivery in consumer:
    ids += delivery.batch().column("id").to_list()
    delivery.ack()
    if len(ids) == 20:
        break
print(sorted(ids) == list(range(20)) and len(seen) > 0, flush=True)
