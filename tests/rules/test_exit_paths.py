"""Every kind of waiting call, left in every way, leaks nothing and loses no batch."""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import aio
from nervix_ffi.testing import LoopbackNode

from ..both_apis import both_apis
from ..endpoints import FIELDS, GRAPH, rows
from ..support import DOMAIN, PATIENCE, Running, executed, node_with, wait

node = node_with(GRAPH)

#: The request whose reply each call waits for.
REQUESTS = {
    "subscribe": "SubscribeRequest",
    "attach_clock": "AttachDomainClockRequest",
    "open_producer": "OpenIngestorRequest",
    "open_consumer": "OpenEmitterRequest",
    "begin": "CommandRequest",
    "execute": "CommandRequest",
    "submit": "SubmitBatchRequest",
    "read": "ReadEmitterBatchRequest",
    "settle": "SettleEmitterBatchRequest",
    "close_producer": "CloseIngestorRequest",
    "close_consumer": "CloseEmitterRequest",
}
OPENS = ("subscribe", "attach_clock", "open_producer", "open_consumer")

#: "interrupt" is task cancellation with asyncio, and Ctrl-C otherwise. With "exception", the
#: call's error also propagates through the blocks of the producer and the consumer.
EXITS = ["timeout", "token", "interrupt", "exception", "lost_connection"]
ERRORS = (nervix_ffi.Error, KeyboardInterrupt, asyncio.CancelledError)


def interrupter(api: Any) -> Callable[[], object]:
    if api is aio:
        return partial(
            asyncio.get_running_loop().call_soon_threadsafe, asyncio.current_task().cancel
        )
    return partial(signal.raise_signal, signal.SIGINT)


@pytest.mark.parametrize("exit_by", EXITS)
@pytest.mark.parametrize("kind", REQUESTS)
@both_apis
async def test_exit_path(api: Any, node: LoopbackNode, kind: str, exit_by: str) -> None:
    token = nervix_ffi.Cancel()
    limits = {"timeout": 0.05} if exit_by == "timeout" else {"cancel": token}
    disturbances = {"interrupt": interrupter(api), "lost_connection": partial(node.control, "cut")}

    def disturb() -> None:
        if exit_by != "timeout":
            wait(node, held=1)
            disturbances.get(exit_by, token.trigger)()

    async def begin(**limits: Any) -> None:
        async with session.transaction(**limits) as transaction:
            await transaction.revert()

    async with api.connect(node.uri, domain=DOMAIN) as session:
        producer = await session.open_producer("quick", FIELDS)
        consumer = await session.open_consumer("out", FIELDS)
        command = session.prepare("CREATE SCHEMA once (id U32);")
        node.publish("watched", rows(1))
        delivery = await consumer.next(timeout=PATIENCE) if kind == "settle" else None
        call = {
            "subscribe": partial(session.subscribe, "quiet", name="mine"),
            "attach_clock": session.attach_clock,
            "open_producer": partial(session.open_producer, "quick", FIELDS),
            "open_consumer": partial(session.open_consumer, "out", FIELDS),
            "begin": begin,
            "execute": command.run,
            "submit": partial(producer.send, rows(2)),
            "read": consumer.next,
            "settle": delivery and delivery.ack,
            "close_producer": producer.close,
            "close_consumer": consumer.close,
        }[kind]
        node.control("delay", kind=REQUESTS[kind], when="after")
        result = error = None
        try:
            Running(disturb)
            result = await call(**limits)
        except ERRORS as raised:
            error = raised  # Its traceback stays alive, so cleanup cannot rely on finalizers.
        assert error is not None or exit_by == "lost_connection"
        in_flight = set(producer.pending()) | {getattr(error, "submission", None)} - {None}
        node.control("clear")
        node.control("release")

        if kind in OPENS and exit_by == "lost_connection":
            assert error is None, "an open whose reply was lost is retried"
            await result.close()
        elif kind == "execute":
            await command.run(timeout=PATIENCE)
            assert executed(node, command.reference) == 1
        elif kind == "read":
            async for delivery in consumer:
                assert delivery.rows() == rows(1)
                await delivery.ack(timeout=PATIENCE)
                break

        with suppress(ZeroDivisionError, nervix_ffi.BatchFailed):
            async with producer, consumer:
                if exit_by == "exception":
                    raise ZeroDivisionError
        outcomes = [await batch.result(timeout=PATIENCE, check=False) for batch in in_flight]
        assert len(outcomes) == len(node.batches())
        await session.domains()
        wait(node, subscriptions=0, clocks=0, producers=0, consumers=0)
        assert all(entry["state"].lower() != "open" for entry in node.transactions())
        if kind in OPENS:
            await (await call(timeout=PATIENCE)).close()


@pytest.mark.parametrize("kind", ["subscribe", "attach_clock"])
@both_apis
async def test_immediate_retry_keeps_its_resource(api: Any, node: LoopbackNode, kind: str) -> None:
    async with api.connect(node.uri, domain=DOMAIN) as session:
        call = (
            partial(session.subscribe, "quiet", name="mine")
            if kind == "subscribe"
            else session.attach_clock
        )
        for millis in (0, 1, 2, 5, 50):
            node.control("delay", kind=REQUESTS[kind], millis=millis + 1)
            with suppress(nervix_ffi.DeadlineError):
                await (await call(timeout=0.002)).close()
            async with call(timeout=PATIENCE):
                await session.domains()
                assert node.counts()["subscriptions"] + node.counts()["clocks"] == 1


@both_apis
async def test_debug_log_shows_commands_and_batches(
    api: Any, node: LoopbackNode, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "nervix_ffi")
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick", FIELDS) as producer,
    ):
        outcome = await session.execute("CREATE USER ada WITH PASSWORD $1;", ["xyzzy"], check=False)
        await producer.send(rows(1))
    assert outcome.reference in caplog.text
    assert "quick" in caplog.text
    assert "xyzzy" not in caplog.text
