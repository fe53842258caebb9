"""Print the time every half second of a domain's logical clock."""

import nervix_ffi

INTERVAL_NS = 500_000_000

with (
    nervix_ffi.connect() as session,
    session.attach_clock("simulation") as clock,
):
    due = clock.read().logical_time_at()
    while True:
        due += INTERVAL_NS
        if clock.sleep_until(due):
            print(nervix_ffi.to_datetime(due).time(), flush=True)
        else:  # The domain restarted, or the connection was lost.
            due = clock.read().logical_time_at()
