"""A send in a session that also has many idle things."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack, closing
from datetime import timedelta

import pytest

from nervix_ffi import aio
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.support import graph, narrow_rows, timed

SENDS = 100

PLANT = "CREATE PACED DOMAIN plant WITH PERIOD 1s SKEW 1s; USE plant; START;"
GRAPH = PLANT + graph().replace("MAX SIZE 4MiB", "MAX SIZE 1MiB")


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("count", "things"), [(2000, "idle writers"), (3000, "sleepers"), (10, "idle consumers")]
)
def test_send_beside_idle_things(compare: Callable[..., None], count: int, things: str) -> None:
    async def open_producer(count: int) -> aio.Producer:
        session = await stack.enter_async_context(aio.connect(node.uri, domain="lab"))
        clock = await session.attach_clock("plant")
        producer = await stack.enter_async_context(session.open_producer("quick"))
        for _ in range(count):
            if things == "idle writers":
                await stack.enter_async_context(producer.writer())
            elif things == "sleepers":
                tasks.append(asyncio.ensure_future(clock.sleep(timedelta(hours=1))))
            else:
                consumer = await stack.enter_async_context(
                    session.open_consumer("taken", credit_batches=32, credit_bytes=1 << 20)
                )
                tasks.append(asyncio.ensure_future(consumer.next()))
        return producer

    async def send(producer: aio.Producer) -> None:
        batch = producer.batch(narrow_rows(1))
        for _ in range(SENDS):
            await producer.send(batch)

    async def close() -> None:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await stack.aclose()

    stack = AsyncExitStack()
    tasks: list[asyncio.Future[object]] = []
    with LoopbackNode(load=GRAPH) as node, closing(asyncio.new_event_loop()) as loop:
        try:
            alone = loop.run_until_complete(open_producer(0))
            beside = loop.run_until_complete(open_producer(count))
            compare(
                f"a send beside {count:,} {things}",
                timed(lambda: loop.run_until_complete(send(beside)), parts=SENDS),
                "with none",
                timed(lambda: loop.run_until_complete(send(alone)), parts=SENDS),
                goal="speed ≥ 0.8",
                rounds=30,
            )
        finally:
            loop.run_until_complete(close())
