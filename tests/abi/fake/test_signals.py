"""Signals that arrive during a blocking call."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from nervix_ffi import Consumer, Producer, Rows, Session, connect, errors
from tests.abi.fake.support import (
    REFERENCE,
    ROWS,
    deliver,
    receive_rows,
    resolve,
    signal_when_blocked,
    wait_until_blocked,
)


@pytest.fixture(autouse=True)
def restore_handler() -> Iterator[None]:
    handler = signal.getsignal(signal.SIGUSR1)
    yield
    signal.signal(signal.SIGUSR1, handler)


@pytest.mark.parametrize("name", ["connect", "execute", "next_event"])
def test_session_survives_ctrl_c(session: Session, name: str) -> None:
    calls = {
        "connect": lambda: connect("http://wait"),
        "execute": lambda: session.execute("wait"),
        "next_event": session.next_event,
    }
    with pytest.raises(KeyboardInterrupt), signal_when_blocked():
        calls[name]()
    assert session.execute("x").completed
    assert len(receive_rows(session)) == 3


@pytest.mark.parametrize("name", ["next", "submit", "result", "ack"])
def test_endpoints_survive_ctrl_c(
    session: Session, producer: Producer, consumer: Consumer, name: str
) -> None:
    delivery = deliver(session, consumer)
    submissions = producer.submit(ROWS), producer.submit(ROWS)
    calls = {
        "next": consumer.next,
        "submit": lambda: producer.submit(ROWS),
        "result": submissions[0].result,
        "ack": delivery.ack,
    }
    if name == "ack":
        session.execute("settle-waits")
    with pytest.raises(KeyboardInterrupt), signal_when_blocked():
        calls[name]()

    with deliver(session, consumer) as second:
        assert len(second) == 2
    for submission in submissions:
        resolve(session, submission.identity)
        assert submission.result().completed
    assert producer.submit(ROWS).identity == 3
    delivery.ack(check=False)
    deliver(session, consumer).ack()


def test_call_resumes_after_handler(session: Session) -> None:
    outcomes = []
    signal.signal(signal.SIGUSR1, lambda *_: outcomes.append(session.execute("rows s 1 2")))
    with signal_when_blocked(signal.SIGUSR1):
        assert isinstance(session.next_event(timeout=20), Rows)
    assert len(outcomes) == 1


def test_handler_preserves_deadline(session: Session) -> None:
    signal.signal(signal.SIGUSR1, lambda *_: None)
    started = time.monotonic()
    with pytest.raises(errors.DeadlineError) as caught, signal_when_blocked(signal.SIGUSR1):
        session.execute("wait", timeout=0.5)
    assert caught.value.reference == REFERENCE
    assert 0.4 < time.monotonic() - started < 2


def test_ctrl_c_does_not_affect_other_threads(session: Session) -> None:
    with ThreadPoolExecutor(1) as pool, session:
        read = pool.submit(session.next_event)
        wait_until_blocked()
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
        session.execute("rows s 1 2")
        assert len(read.result()) == 2
