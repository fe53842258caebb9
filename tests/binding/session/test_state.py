"""Reading a materialized state of several pages."""

from __future__ import annotations

from typing import Any

from nervix_ffi.testing import LoopbackNode
from tests.support.both_apis import both_apis

GRAPH = """
CREATE UNPACED DOMAIN lab; USE lab;
CREATE SCHEMA price (desk I64, cents I64);
CREATE SCHEMA desk_key (desk I64);
CREATE PARAMETRIZER by_desk SCHEMA desk_key TTL 1h;
CREATE RELAY prices SCHEMA price BRANCHED BY by_desk WITH MATERIALIZED STATE LAST BY TIMESTAMP;
START;
"""
DESKS = 1100  # More than one page.


@both_apis
async def test_change_between_pages_discards_earlier_pages(api: Any) -> None:
    async def execute_then_change(*args: Any, **kwargs: Any) -> Any:
        del session.execute
        page = await session.execute(*args, **kwargs)
        node.publish("prices", [{"desk": desk, "cents": 2} for desk in range(DESKS)])
        return page

    with LoopbackNode(load=GRAPH, protocol="nxel") as node:
        node.publish("prices", [{"desk": desk, "cents": 1} for desk in range(DESKS)])
        async with api.connect(node.uri, domain="lab") as session:
            session.execute = execute_then_change
            state = await session.relay_state("prices")
    assert state["cents"].to_pylist() == [2] * DESKS
