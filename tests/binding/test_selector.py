"""One thread waits for several producers and commands."""

from __future__ import annotations

import pytest

import nervix_ffi
from nervix_ffi import InFlight, Selector
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, BackgroundCall, connect, count_executions, node_with, wait
from tests.support.endpoints import GRAPH, consumer, producer, rows

node = node_with(GRAPH)


def test_returns_whatever_is_ready(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    gated = InFlight(producer(session, "gated"))
    quick = InFlight(producer(session))
    execution = session.prepare("DROP RELAY missing;")
    node.control("delay", kind="CommandRequest", when="after")
    with Selector() as selector:
        for source in (gated, quick, execution):
            selector.add(source)
        gated.submit(rows(1), "held")
        wait(node, held=1)
        with pytest.raises(nervix_ffi.DeadlineError):
            selector.wait(timeout=0)
        with pytest.raises(nervix_ffi.InvalidArgumentError):
            selector.outcome(execution)

        quick.submit(rows(2), "free")
        assert selector.wait(timeout=TIMEOUT_S) == selector.wait(timeout=0) == [quick]
        assert [tag for tag, _ in quick.poll()] == ["free"]

        node.control("release")
        assert selector.wait(timeout=TIMEOUT_S) == [execution]
        assert not selector.outcome(execution).completed
        selector.remove(execution)

        acknowledging = BackgroundCall(lambda: consumer(session).next(timeout=TIMEOUT_S).ack())
        assert selector.wait(timeout=TIMEOUT_S) == [gated]
        acknowledging.result()


def test_traceback_does_not_keep_the_session(node: LoopbackNode) -> None:
    with connect(node) as session, producer(session) as sender, Selector() as selector:
        selector.add(InFlight(sender))
        with pytest.raises(nervix_ffi.DeadlineError) as raised:
            selector.wait(timeout=0)
    wait(node, sessions={"exactly": 0})
    assert raised.value.__traceback__ is not None


def test_cancel_ends_the_wait() -> None:
    cancel = nervix_ffi.CancelToken()
    waiting = BackgroundCall(lambda: Selector().wait(cancel=cancel))
    cancel.trigger()
    with pytest.raises(nervix_ffi.CancelledError):
        waiting.result()


def test_removed_command_can_be_recovered(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    execution = session.prepare("CREATE SCHEMA mine (i I64);")
    node.control("delay", kind="CommandRequest", when="after", count=1)
    with Selector() as selector:
        selector.add(execution)
        wait(node, held=1)
    node.control("release")
    assert execution.run(timeout=TIMEOUT_S).completed
    assert count_executions(node, execution.reference) == 1


def test_closing_the_session_ends_its_command(node: LoopbackNode) -> None:
    node.control("delay", kind="CommandRequest")
    with Selector() as selector, connect(node) as session:
        execution = session.prepare("CREATE SCHEMA mine (i I64);")
        selector.add(execution)
        session.close()
        assert selector.wait(timeout=TIMEOUT_S) == [execution]
        with pytest.raises(nervix_ffi.ClosedError) as caught:
            selector.outcome(execution)
        assert caught.value.execution is execution
        wait(node, sessions={"exactly": 0})
