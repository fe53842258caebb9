"""Reading a materialized state of several pages."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.support import connect

GRAPH = """
CREATE UNPACED DOMAIN lab; USE lab;
CREATE SCHEMA price (desk I64, cents I64);
CREATE SCHEMA desk_key (desk I64);
CREATE PARAMETRIZER by_desk SCHEMA desk_key TTL 1h;
CREATE RELAY prices SCHEMA price BRANCHED BY by_desk WITH MATERIALIZED STATE LAST BY TIMESTAMP;
START;
"""
DESKS = 1100  # More than one page.


@pytest.mark.usefixtures("each_api")
def test_change_between_pages_discards_earlier_pages() -> None:
    pages = itertools.count(1)

    def change_before_second_page(*args: Any, **kwargs: Any) -> Any:
        if next(pages) == 2:
            node.publish("prices", [{"desk": desk, "cents": 2} for desk in range(DESKS)])
        return type(session).execute(session, *args, **kwargs)

    with LoopbackNode(load=GRAPH, protocol="nxel") as node:
        node.publish("prices", [{"desk": desk, "cents": 1} for desk in range(DESKS)])
        with connect(node) as session:
            session.execute = change_before_second_page
            state = session.relay_state("prices")
    assert state["cents"].to_pylist() == [2] * DESKS
