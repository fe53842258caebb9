"""Read an event after an interrupted read."""

import sys

import nervix_ffi
from tests.faults.subprocesses import expect_interrupt

with nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30) as session:
    if sys.argv[2] == "session":
        session.execute("CREATE SUBSCRIPTION s TO readings;")
        read = session.next_event
    else:
        read = session.subscribe("readings", name="s").next
    expect_interrupt(read)
    print("AGAIN", flush=True)
    event = read()
    print(event.rows(), flush=True)
