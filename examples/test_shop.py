"""Tests a graph with pytest, on a small Nervix of its own: `pytest examples/test_shop.py`"""

from pathlib import Path

import pytest


@pytest.fixture
def loopback_graph():
    return Path(__file__).with_name("shop.nspl")


def test_a_sale_reaches_the_ledger(loopback_session):
    loopback_session.use("shop")
    with (
        loopback_session.open_producer("till") as till,
        loopback_session.open_consumer("ledger") as ledger,
    ):
        till.submit([{"item": "lamp", "cents": 4200}])
        with ledger.next(timeout=10) as delivery:
            assert delivery.rows() == [{"item": "lamp", "cents": 4200}]
