"""The asyncio API. Cancelling a task ends its wait without losing data."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import wraps
from typing import Any
from unittest.mock import patch

import pytest

import nervix_ffi
from nervix_ffi import aio
from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import check
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.waker import Waker
from nervix_ffi.enums import ClockState
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S, eventually, node_with, publish
from tests.support.endpoints import COMBINED_GRAPH, execute, override_reply, rows

node = node_with(COMBINED_GRAPH)


def with_async_session(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run a test in an event loop, with a session."""

    @wraps(test)
    def run(node: LoopbackNode) -> None:
        async def main() -> None:
            async with aio.connect(node.uri, domain=DOMAIN, timeout=TIMEOUT_S) as session:
                await asyncio.wait_for(test(node, session), TIMEOUT_S)

        asyncio.run(main())

    del run.__wrapped__  # type: ignore[attr-defined]
    return run


async def start_and_cancel(waiting: Awaitable[object]) -> None:
    """Start a task and cancel it while it waits."""
    task = asyncio.ensure_future(waiting)
    await asyncio.sleep(0.02)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


@with_async_session
async def test_failed_batch_does_not_replace_block_error(
    node: LoopbackNode, session: aio.Session
) -> None:
    override_reply(node, "SubmitBatchRequest", "Rejected")
    with pytest.raises(KeyError):  # noqa: PT012
        async with session.open_producer("quick") as producer:
            await producer.submit(rows(1))
            raise KeyError
    assert producer.state is nervix_ffi.enums.EndpointState.CLOSED


@with_async_session
async def test_cancelled_read_loses_no_item(node: LoopbackNode, session: aio.Session) -> None:
    async with (
        session.subscribe("readings") as readings,
        session.open_consumer("out") as out,
        session.open_producer("gated") as gated,
    ):
        for number in range(20):
            for stream in (readings, out):
                await start_and_cancel(stream.next())
            # Cancel while the item is in flight.
            tasks = [asyncio.ensure_future(readings.next()), asyncio.ensure_future(out.next())]
            submission = await gated.submit(rows(number))
            publish(node, number)
            for task in tasks:
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task
            event, delivery = [await task if not task.cancelled() else None for task in tasks]
            event = event or await readings.next(timeout=TIMEOUT_S)
            delivery = delivery or await out.next(timeout=TIMEOUT_S)
            assert [row["id"] for row in event.rows()] == [number]
            assert [row["id"] for row in delivery.rows()] == [number]
            await start_and_cancel(submission.result())
            await delivery.ack()
            assert (await submission.result(timeout=TIMEOUT_S)).completed


@with_async_session
async def test_cancelled_command_can_be_rerun(node: LoopbackNode, session: aio.Session) -> None:
    node.control("delay", kind="CommandRequest", when="after")
    task = asyncio.ensure_future(session.execute("CREATE SCHEMA visit (page STRING);"))
    await asyncio.to_thread(node.wait, held=1)
    task.cancel()
    with pytest.raises(asyncio.CancelledError) as caught:
        await task
    node.control("release")
    # Python 3.10 raises a new error outside the task.
    error: Any = caught.value if sys.version_info >= (3, 11) else caught.value.__context__
    again = await error.execution.run(timeout=TIMEOUT_S)
    assert again.completed
    assert node.counts()["executed"][again.reference] == 1


@with_async_session
async def test_cancelled_submit_is_atomic(node: LoopbackNode, session: aio.Session) -> None:
    producer = await session.open_producer("gated", credit_batches=1)
    first = await producer.submit(rows(1))
    await start_and_cancel(producer.submit(rows(2)))
    assert producer.pending() == [first]
    with pytest.raises(nervix_ffi.DeadlineError):
        await producer.submit(rows(3), timeout=0.02)
    async with session.open_consumer("out") as out:
        async with await out.next(timeout=TIMEOUT_S):
            pass
        await producer.close(timeout=TIMEOUT_S)
    assert node.counts()["batches"]["received"] == 1


async def cancel_on_arrival(
    read: Callable[[], Awaitable[Any]], cause: Callable[[], object], has_arrived: Callable[[], bool]
) -> Any:
    """Cancel the first of two readers after an item has arrived. Return the second's result."""
    first, second = [asyncio.ensure_future(read()) for _ in range(2)]
    await asyncio.sleep(0.02)
    cause()
    eventually(has_arrived)  # It blocks the loop, so the first task cannot take the item.
    first.cancel()
    return await second


@with_async_session
async def test_cancelled_read_passes_its_delivery_on(
    node: LoopbackNode, session: aio.Session
) -> None:
    async with session.open_consumer("out") as out:
        with node.connect(domain=DOMAIN) as other, other.open_producer("gated") as producer:
            delivery = await cancel_on_arrival(
                out.next,
                lambda: producer.submit(rows(1)),
                lambda: session.stats()["deliveries"] > 0,
            )
            await delivery.ack()
        assert session.stats()["deliveries"] == 1


@with_async_session
async def test_cancelled_read_passes_its_interruption_on(
    node: LoopbackNode, session: aio.Session
) -> None:
    async with session.open_consumer("out") as out:
        with pytest.raises(nervix_ffi.InterruptedReadError):
            await cancel_on_arrival(
                out.next, lambda: node.control("cut"), lambda: session.stats()["connections"] > 1
            )


@with_async_session
async def test_freed_token_passes_its_interruption_on(
    node: LoopbackNode, session: aio.Session
) -> None:
    async with session.open_consumer("out") as out:
        token = Waker().new_token(1)
        delivery = Owner("nx_delivery", lib.nx_delivery_release)
        check(lib.nx_consumer_next(out._handle.pointer, token, delivery.address))
        node.control("cut")
        eventually(lambda: session.stats()["connections"] > 1)
        del token
        with pytest.raises(nervix_ffi.InterruptedReadError):
            await out.next(timeout=0.1)


@with_async_session
async def test_log_handler_does_not_replace_interruption(
    node: LoopbackNode, session: aio.Session
) -> None:
    async with session.open_consumer("out") as out:
        reading = asyncio.ensure_future(out.next())
        await asyncio.sleep(0.02)
        node.control("cut")
        node.wait(sessions_opened=2)
        with (
            patch.object(logging.getLogger("nervix_ffi"), "handle", side_effect=KeyError),
            pytest.raises(nervix_ffi.InterruptedReadError),
        ):
            await reading


@with_async_session
async def test_cancelled_read_passes_its_event_on(node: LoopbackNode, session: aio.Session) -> None:
    await session.execute("CREATE SUBSCRIPTION s TO readings;")
    event = await cancel_on_arrival(
        session.next_event, lambda: publish(node, 7), lambda: session.stats()["events"] > 0
    )
    assert [row["id"] for row in event.rows()] == [7]


@with_async_session
async def test_cancelled_read_passes_its_clock_event_on(
    node: LoopbackNode, session: aio.Session
) -> None:
    async with session.attach_clock() as clock:
        event = await cancel_on_arrival(
            clock.next,
            lambda: execute(node, "STOP;"),
            lambda: clock.read().state == ClockState.STOPPED,
        )
    assert isinstance(event, nervix_ffi.ClockChanged)


@pytest.mark.unix
@with_async_session
async def test_waiting_tasks_need_no_threads(node: LoopbackNode, session: aio.Session) -> None:
    threads = len(os.listdir("/proc/self/task"))
    subscriptions = [await session.subscribe("readings") for _ in range(60)]
    tasks = [asyncio.ensure_future(subscription.next()) for subscription in subscriptions]
    await asyncio.sleep(0.05)
    assert len(os.listdir("/proc/self/task")) <= threads
    publish(node, 7)
    for event in await asyncio.gather(*tasks):
        assert [row["id"] for row in event.rows()] == [7]


@with_async_session
async def test_iterating_ready_events_yields_to_loop(
    node: LoopbackNode, session: aio.Session
) -> None:
    turns = 0

    async def work() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    async with session.subscribe("readings") as readings:
        for number in range(20):
            publish(node, number)
        working = asyncio.ensure_future(work())
        for _ in range(20):
            await readings.next(timeout=TIMEOUT_S)
        working.cancel()
    assert turns >= 20


@with_async_session
async def test_consumer_runs_async_handler(node: LoopbackNode, session: aio.Session) -> None:
    seen: list[Any] = []

    async def handle(delivery: aio.Delivery) -> None:
        await asyncio.sleep(0)
        seen.extend(row["id"] for row in delivery.rows())

    async with session.open_consumer("out") as out, session.open_producer("gated") as gated:
        running = asyncio.ensure_future(out.run(handle))
        assert (await gated.load(rows(*range(100)))).rows == 100
        await out.close()
        await running
    assert sorted(seen) == list(range(100))


@with_async_session
async def test_attach_clock(node: LoopbackNode, session: aio.Session) -> None:
    async with session.attach_clock(timeout=TIMEOUT_S) as clock:
        assert clock.read() is not None


@pytest.mark.unix
def test_event_loops_are_independent(node: LoopbackNode) -> None:
    async def once() -> str:
        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.transaction() as transaction,
        ):
            await transaction.execute("CREATE SCHEMA visit (page STRING);")
            await transaction.revert()
        return session.connection_state

    before = len(os.listdir("/proc/self/fd"))
    assert {asyncio.run(once()) for _ in range(20)} == {"closed"}
    assert len(os.listdir("/proc/self/fd")) < before + 10
