"""Turn sales into loyalty points. Apply loyalty.plexus first."""

import signal
from contextlib import suppress

import nervix_ffi


def award_points(delivery: nervix_ffi.Delivery) -> None:
    # A redelivery has the same identity, so duplicates have the same key.
    key = delivery.identity.hex()
    rewards = [
        {"sale": f"{key}-{number}", "points": sale["cents"] // 100}
        for number, sale in enumerate(delivery.rows())
    ]
    # send waits for the outcome, so no sale is acknowledged before its points
    # are processed. Keep the timeout below the emitter's ACK TIMEOUT.
    awards.send(rewards, timeout=20)
    print(f"awarded {sum(row['points'] for row in rewards)}", flush=True)


with (
    nervix_ffi.connect(domain="shop") as session,
    session.open_producer("awards", domain="loyalty", reopen=True) as awards,
    session.open_consumer("ledger", reopen=True) as ledger,
):
    for signum in (signal.SIGINT, signal.SIGTERM):
        signal.signal(signum, lambda *_: ledger.stop())
    ledger.run(award_points, on_error="retry")
    for endpoint in (
        ledger,
        awards,
    ):  # A silent server must not delay the exit.
        with suppress(nervix_ffi.DeadlineError):
            endpoint.close(timeout=3)
