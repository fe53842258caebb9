"""Print the time every half second of a domain's logical clock."""

from datetime import timedelta

import nervix_ffi

INTERVAL = timedelta(seconds=0.5)

with (
    nervix_ffi.connect() as session,
    session.attach_clock("simulation") as clock,
):
    due = clock.now()
    while True:
        due += INTERVAL
        if clock.sleep_until(due):
            print(due.to_datetime().time(), flush=True)
        else:  # The domain restarted, or the connection was lost.
            due = clock.now()
