"""Print the time every half second of a domain's logical clock."""

from datetime import timedelta

import nervix_ffi

INTERVAL = timedelta(seconds=0.5)

with (
    nervix_ffi.connect() as session,
    session.attach_clock("simulation") as clock,
):
    while True:
        try:
            due = clock.now() + INTERVAL
            while clock.sleep_until(due):  # False after STOP or an outage.
                print(due.to_datetime().time(), flush=True)
                due += INTERVAL
        except nervix_ffi.TypeMismatchError:  # A stopped domain has no time.
            clock.next()  # Wait for the next event, and look again.
