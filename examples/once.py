"""Runs a command that must not run twice, also when the connection is lost in the middle of it."""

import time

import nervix_ffi

MAYBE = (
    nervix_ffi.UncertainError,
    nervix_ffi.DeadlineError,
    nervix_ffi.ConnectError,
    nervix_ffi.TransportError,
)

with nervix_ffi.connect(domain="shop") as session:
    command = session.prepare("CREATE SCHEMA refund (item STRING, cents I64);")
    while True:
        try:
            print(command.run(timeout=10).disposition)
            break
        except MAYBE as failure:  # It may have happened. Running the same command again finds out.
            print(failure)
            time.sleep(1)
