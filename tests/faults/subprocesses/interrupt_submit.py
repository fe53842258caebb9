"""Submit to a stalled peer until interrupted."""

import sys

import nervix_ffi
from tests.faults.subprocesses import expect_interrupt

fields = "id U64, note STRING OPTIONAL"
session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
producer = session.open_producer("quick", fields, credit_bytes=8 << 20, timeout=30)
batch = producer.batch([{"id": number, "note": "x" * 1000} for number in range(1000)])
print("READY", flush=True)
sys.stdin.readline()
submitted = []


def submit():
    while True:
        submitted.append(producer.submit(batch))


expect_interrupt(submit)
sys.stdin.readline()
print(all(item.result(timeout=30).completed for item in submitted), flush=True)
