"""Test against a graph on a loopback node: `pytest examples/test_shop.py`."""

from pathlib import Path

import pytest

from nervix_ffi import Session
from nervix_ffi.testing import SHOP_GRAPH


@pytest.fixture
def loopback_graph() -> Path:
    return SHOP_GRAPH  # The path of your own .plexus file goes here.


def test_a_sale_reaches_the_ledger(loopback_session: Session) -> None:
    with (
        loopback_session.open_producer("till") as till,
        loopback_session.open_consumer("ledger") as ledger,
    ):
        till.submit([{"item": "lamp", "cents": 4200}])
        with ledger.next(timeout=10) as delivery:
            assert delivery.rows() == [{"item": "lamp", "cents": 4200}]
