"""A session always ends with a reset or a lost connection, never a half-close."""

from __future__ import annotations

import gc
import signal
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    REQUEST_TIMEOUT_S,
    TIMEOUT_S,
    connect,
    counts,
    expect_line,
    finish,
    wait,
)
from tests.support.programs import program, start_python

pytestmark = [pytest.mark.rule("X-7"), pytest.mark.usefixtures("each_api")]


def assert_ended(node: LoopbackNode, sessions: int = 1, how: str = "reset") -> None:
    """Wait for the sessions to end, and check how. A live process always sends a reset."""
    wait(node, sessions_ended=sessions)
    endings: dict[str, Any] = counts(node)["sessions"]["ended"]
    assert endings == {"end_stream": 0, "reset": 0, "lost": 0, "server": 0, how: sessions}


def test_close(node: LoopbackNode) -> None:
    connect(node).close()
    assert_ended(node)


def test_context_manager_exit(node: LoopbackNode) -> None:
    with connect(node) as session, session.subscribe("readings"):
        session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
    assert_ended(node)


def test_garbage_collection(node: LoopbackNode) -> None:
    session = connect(node)
    session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
    subscription = session.subscribe("readings")
    del session, subscription
    gc.collect()
    assert_ended(node)


def test_reference_cycle(node: LoopbackNode) -> None:
    session = connect(node)
    loop: list[Any] = [session]
    loop.append(loop)
    del session, loop
    gc.collect()
    assert_ended(node)


CONNECT = program("binding/open_subscription")


@pytest.mark.blocking_only
def test_interpreter_exit(node: LoopbackNode) -> None:
    process = start_python(CONNECT, node.uri, "normal")
    expect_line(process, "OPEN")
    assert finish(process) == ("", "")
    assert process.returncode == 0
    assert_ended(node)


@pytest.mark.blocking_only
def test_abrupt_exit(node: LoopbackNode) -> None:
    process = start_python(CONNECT, node.uri, "abrupt")
    expect_line(process, "OPEN")
    finish(process)
    assert_ended(node, how="lost")


@pytest.mark.blocking_only
@pytest.mark.unix
@pytest.mark.parametrize("name", ["SIGKILL", "SIGTERM", "SIGSEGV"])
def test_fatal_signal(node: LoopbackNode, name: str) -> None:
    number = signal.Signals[name]
    process = start_python(CONNECT, node.uri, "wait")
    expect_line(process, "OPEN")
    process.send_signal(number)
    finish(process)
    assert process.returncode == -number
    assert_ended(node, how="lost")


@pytest.mark.rule("F-8")
def test_protocol_violation(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    node.control("corrupt", what="identifier", kind="CommandOutcome")
    session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
    assert_ended(node)


@pytest.mark.blocking_only
@pytest.mark.rule("D-4")
def test_request_timeout(node: LoopbackNode) -> None:
    with connect(node, request_timeout=REQUEST_TIMEOUT_S) as session:
        node.control("drop_reply")
        session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
        assert_ended(node)


def test_abandoned_connect(node: LoopbackNode) -> None:
    # Without the node's first frame, the session is open only on the server side.
    node.control("cut", direction="out", when="before", kind="LeadershipObserved", how="reset")
    with pytest.raises(nervix_ffi.Error):
        connect(node, timeout=TIMEOUT_S)
    assert_ended(node, how="server")


def test_redirect(cluster: LoopbackNode) -> None:
    with connect(cluster, cluster.followers[0]) as session:
        session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
        assert_ended(cluster)
    assert_ended(cluster, 2)


def test_session_freed_during_call(node: LoopbackNode) -> None:
    from tests.support import BackgroundCall

    session = connect(node)
    waiting = BackgroundCall(lambda: session.next_event(timeout=TIMEOUT_S))
    node.control("delay", when="after")
    command = BackgroundCall(
        lambda: session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
    )
    wait(node, held=1)
    session.close()
    with pytest.raises(nervix_ffi.ClosedError):
        waiting.result()
    with pytest.raises(nervix_ffi.ClosedError) as caught:
        command.result()
    assert caught.value.reference is not None
    assert_ended(node)
