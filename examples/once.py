"""Retry a command until its outcome is known, without applying it twice."""

import time

import nervix_ffi

RETRYABLE = (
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
        except (nervix_ffi.ReferenceExpired, nervix_ffi.MalformedRequest):
            raise  # No retry can recover the outcome.
        except RETRYABLE as error:  # The next run() recovers the outcome.
            print(error)
            time.sleep(1)
