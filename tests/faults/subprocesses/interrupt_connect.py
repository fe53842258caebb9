"""Retry an interrupted connect."""

import sys

import nervix_ffi
from tests.faults.subprocesses import expect_interrupt

expect_interrupt(lambda: nervix_ffi.connect(sys.argv[1]))
with nervix_ffi.connect(sys.argv[2], domain="lab", timeout=30) as session:
    print(session.execute("SHOW CREATE RELAY readings;", timeout=30).completed, flush=True)
