"""Object lifetimes. The `check_leaks` fixture makes the final assertions of each test."""

from __future__ import annotations

import gc
from concurrent.futures import ThreadPoolExecutor

import pytest

from nervix_ffi import REDACTED, Consumer, Delivery, Session, connect, errors
from tests.abi.fake.support import (
    FIELDS,
    REFERENCE,
    ROWS,
    URI,
    deliver,
    live_objects,
    receive_rows,
    wait_until_blocked,
)

pytestmark = pytest.mark.rule("B-2", "B-3")


def test_close_is_idempotent(session: Session) -> None:
    session.close()
    session.close()
    assert session.closed


def test_unclosed_session_is_freed() -> None:
    session = connect(URI)
    assert live_objects() == {"session": 1}
    del session


def test_execution_keeps_session_alive() -> None:
    execution = connect(URI).prepare("x")
    gc.collect()
    assert live_objects() == {"session": 1, "execution": 1}
    assert execution.run().completed


def test_results_are_copied(session: Session) -> None:
    outcome = session.execute("CREATE SUBSCRIPTION s TO r;")
    page = session.suggest("é wo")
    assert live_objects() == {"session": 1}
    session.close()
    assert live_objects() == {}
    assert outcome.subscription.schema.names == ("id", "name", "secret")
    assert page.items[0].apply("é wo") == "é word "
    assert page.continuation == "more"


def test_failed_calls_do_not_leak(session: Session) -> None:
    for call in (
        lambda: connect(URI, username="no password"),
        lambda: session.execute("error 9"),
        lambda: session.prepare(""),
        lambda: session.next_event(timeout=0),
    ):
        with pytest.raises(errors.Error):
            call()


def test_rows_outlive_session() -> None:
    with connect(URI) as session:
        event = receive_rows(session)
    del session
    gc.collect()
    assert event.rows()[0] == {"id": 1, "name": "hé", "secret": REDACTED}


def test_frame_keeps_event_alive(session: Session) -> None:
    frame = receive_rows(session).frame
    session.close()
    assert frame.readonly
    identifier = frame[4:8]
    del frame
    gc.collect()
    assert live_objects() == {"event": 1}
    assert identifier == b"NXSM"
    with ThreadPoolExecutor(1) as pool:
        pool.submit(identifier.release).result()


def test_column_outlives_event(session: Session) -> None:
    column = receive_rows(session).column("id")
    session.close()
    gc.collect()
    assert live_objects() == {}
    assert column.values.tolist() == [1, 2, 3]


def test_use_after_close(session: Session) -> None:
    execution = session.prepare("x")
    session.close()
    for call in (
        execution.run,
        session.next_event,
        lambda: session.execute("x"),
        lambda: session.prepare("x"),
        lambda: session.suggest("x"),
    ):
        with pytest.raises(errors.ClosedError):
            call()


def test_close_ends_blocked_calls(session: Session) -> None:
    with ThreadPoolExecutor(4) as pool, session:
        calls = [pool.submit(session.execute, "wait") for _ in range(2)]
        calls += [pool.submit(session.next_event) for _ in range(2)]
        wait_until_blocked(4)
    assert all(isinstance(call.exception(), errors.ClosedError) for call in calls)
    assert [call.exception().reference for call in calls] == [REFERENCE, REFERENCE, None, None]


def test_events_are_freed_without_gc(session: Session) -> None:
    for _ in range(500):
        event = receive_rows(session)
        assert event.rows()
        assert event.frame
    del event
    assert live_objects() == {"session": 1}


@pytest.mark.rule("B-15")
@pytest.mark.parametrize(
    "order",
    [
        "session consumer delivery batch",
        "batch delivery consumer session",
        "consumer session batch delivery",
    ],
)
def test_release_in_any_order(order: str, stream: bytes) -> None:
    session = connect(URI, domain="lab")
    consumer = session.open_consumer("out", FIELDS)
    submission = session.open_producer("in", FIELDS).submit(ROWS)
    delivery = deliver(session, consumer)
    batch = delivery.batch()
    view = batch.ipc
    delivery.ack()
    objects = {"session": session, "consumer": consumer, "delivery": delivery, "batch": batch}
    del session, consumer, delivery, batch
    for name in order.split():
        if name != "batch":
            objects[name].close()
        del objects[name]
        gc.collect()
    assert bytes(view) == stream
    del view, submission


@pytest.mark.rule("B-15")
def test_release_from_other_threads(session: Session, consumer: Consumer, stream: bytes) -> None:
    def process(delivery: Delivery) -> None:
        delivery.ack()
        assert (bytes(delivery.batch().ipc), delivery.rows()) == (stream, ROWS)

    with ThreadPoolExecutor(50) as pool:
        list(pool.map(process, (deliver(session, consumer) for _ in range(50))))
