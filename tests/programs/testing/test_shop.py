"""The demo shop."""

import pytest

from nervix_ffi.testing import DemoShop


def test_shop_keeps_working_without_a_consumer() -> None:
    # More batches than an unread emitter can retain.
    with DemoShop(interval=0.05) as shop, shop.connect() as session:
        with session.open_producer("till") as till:
            for cents in range(1200):
                till.submit([{"item": "lamp", "cents": cents}], timeout=20)
        with session.open_consumer("ledger") as ledger, ledger.next(timeout=60) as delivery:
            assert delivery.rows()


@pytest.mark.parametrize("interval", [0.01, 3600])
def test_stop_drains_an_unread_ledger(interval: float) -> None:
    with DemoShop(interval=interval) as shop, shop.connect() as session:
        for batches in (1, 40):
            with session.open_producer("till") as till:
                for cents in range(batches):
                    till.send([{"item": "lamp", "cents": cents}], timeout=20)
            session.execute("STOP;", timeout=20)
            session.execute("START;", timeout=20)
