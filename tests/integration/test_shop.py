"""The demo shop."""

from nervix_ffi.testing import DemoShop


def test_shop_keeps_working_without_a_consumer() -> None:
    # More batches than an unread emitter can retain.
    with DemoShop(interval=0.05) as shop, shop.connect() as session:
        with session.open_producer("till") as till:
            for cents in range(1200):
                till.submit([{"item": "lamp", "cents": cents}], timeout=20)
        with session.open_consumer("ledger") as ledger, ledger.next(timeout=60) as delivery:
            assert delivery.rows()
