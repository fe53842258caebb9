"""Rerun an interrupted execution."""

import sys

import nervix_ffi
from tests.faults.subprocesses import expect_interrupt

with nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30) as session:
    execution = session.prepare("CREATE SCHEMA made (id U32);")
    print(execution.reference, flush=True)
    expect_interrupt(lambda: execution.run())
    sys.stdin.readline()
    print(execution.run(timeout=30).completed, flush=True)
