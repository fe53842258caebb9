"""Cleanup never closes another caller's resource, and the two APIs cannot be mixed."""

from __future__ import annotations

import asyncio
import logging
import threading
from contextlib import suppress
from functools import partial

import pytest

import nervix_ffi
from nervix_ffi import aio
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S, connect, count_requests, node_with
from tests.support.endpoints import FIELDS, GRAPH, consumer, producer, rows

node = node_with(GRAPH)

REQUESTS = {"subscribe": "SubscribeRequest", "attach_clock": "AttachDomainClockRequest"}


@pytest.mark.parametrize("kind", ["subscribe", "attach_clock"])
def test_immediate_retry_keeps_its_resource(node: LoopbackNode, kind: str) -> None:
    with connect(node) as session:
        call = (
            partial(session.subscribe, "quiet", name="mine")
            if kind == "subscribe"
            else session.attach_clock
        )
        for millis in (0, 1, 2, 5, 50):
            node.control("delay", kind=REQUESTS[kind], millis=millis + 1)
            with suppress(nervix_ffi.DeadlineError):
                call(timeout=0.002).close()
            with call(timeout=TIMEOUT_S):
                session.domains()
                assert node.counts()["subscriptions"] + node.counts()["clocks"] == 1


@pytest.mark.parametrize("kind", ["subscribe", "attach_clock"])
def test_retry_in_the_same_task_step_keeps_its_resource(node: LoopbackNode, kind: str) -> None:
    """``each_api`` would let the loop finish the cleanup before the retry."""

    async def main() -> None:
        async with aio.connect(node.uri, domain=DOMAIN) as session:
            call = (
                partial(session.subscribe, "quiet", name="mine")
                if kind == "subscribe"
                else session.attach_clock
            )
            for millis in (0, 1, 2, 5, 50):
                node.control("delay", kind=REQUESTS[kind], millis=millis + 1)
                with suppress(nervix_ffi.DeadlineError):
                    await (await call(timeout=0.002)).close()
                async with call(timeout=TIMEOUT_S):
                    await session.domains()
                    assert node.counts()["subscriptions"] + node.counts()["clocks"] == 1

    asyncio.run(main())


@pytest.mark.usefixtures("each_api")
def test_debug_log_shows_commands_but_no_batches(
    node: LoopbackNode, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "nervix_ffi")
    with (
        connect(node) as session,
        session.open_producer("quick", FIELDS) as producer,
    ):
        outcome = session.execute("CREATE USER ada WITH PASSWORD $1;", ["xyzzy"], check=False)
        producer.send(rows(1))
    assert outcome.reference in caplog.text
    assert "quick" not in caplog.text, "a handler that ships logs would feed on its own batches"
    assert "xyzzy" not in caplog.text


@pytest.mark.usefixtures("each_api")
def test_refused_duplicate_keeps_the_first_subscription(node, session):
    with session.subscribe("quiet", name="mine") as first:
        with pytest.raises(nervix_ffi.CommandFailed):
            session.subscribe("quiet", name="mine")
        node.publish("quiet", rows(1))
        assert first.next(timeout=TIMEOUT_S).rows() == rows(1)


@pytest.mark.usefixtures("each_api")
def test_failed_block_keeps_a_shared_clock(node, session):
    with session.attach_clock():
        with suppress(KeyError), session.attach_clock():
            raise KeyError
        session.domains()
        assert node.counts()["clocks"] == 1


def test_blocking_api_refuses_asyncio_arguments(node, session):
    async def callback(*_):
        raise AssertionError

    async def source():
        yield rows(1)[0]

    create = "CREATE SCHEMA extra (id U64);"
    with producer(session) as sender, consumer(session) as receiver, session.plan(create) as plan:
        commands = count_requests(node, "CommandRequest")
        for call in (
            partial(session.execute, create, progress=callback),
            partial(session.execute, create, cancel=asyncio.Event()),
            partial(session.execute, create, cancel=threading.Event()),
            partial(session.run_script, create, on_outcome=callback),
            partial(plan.apply, on_outcome=callback),
            partial(sender.load, rows(1), progress=callback),
            partial(sender.validate, rows(1), progress=callback),
            partial(sender.writer, on_failure=callback),
            partial(sender.load, source()),
            partial(sender.validate, source()),
            partial(sender.submit, source()),
            partial(receiver.run, callback),
        ):
            with pytest.raises(TypeError):
                call()
        assert count_requests(node, "CommandRequest") == commands
    assert node.batches() == []
