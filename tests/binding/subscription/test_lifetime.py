"""The lifetime of Subscription objects."""

from __future__ import annotations

import itertools
import urllib.parse
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    next_event,
    publish,
    read_ids,
    row_ids,
    wait,
)

pytestmark = pytest.mark.usefixtures("each_api")

PRICES = """
CREATE UNPACED DOMAIN lab;
USE lab;
CREATE SCHEMA price ({});
CREATE RELAY prices SCHEMA price UNBRANCHED;
START;
"""


@pytest.mark.rule("R-1", "S-3")
@pytest.mark.parametrize("deleted", [True, False], ids=["deleted before", "still open"])
def test_reused_generation_gets_new_schema(
    deleted: bool,
) -> None:
    protocol = None if deleted else "nxsm"  # Newer servers end a subscription whose relay changed.
    with LoopbackNode(load=PRICES.format("price I64, amount I64"), protocol=protocol) as node:
        uri = node.uri
        session = connect(node)
        subscription = session.subscribe("prices", name="s")
        node.publish("prices", [{"price": 1, "amount": 2}], domain=DOMAIN)
        first = next_event(subscription)
        assert isinstance(first, nervix_ffi.Rows)
        if deleted:
            subscription.close()
    listen = ["--listen", f"127.0.0.1:{urllib.parse.urlsplit(uri).port}"]
    with (
        session,
        LoopbackNode(
            load=PRICES.format("amount I64, price I64, note STRING"),
            protocol=protocol,
            options=listen,
        ) as node,
    ):
        row: dict[str, Any] = {"amount": 10, "price": 999, "note": "n"}
        if deleted:
            subscription = session.subscribe("prices", name="s", timeout=TIMEOUT_S)
            assert subscription.generation == first.generation, (
                "this test needs a reused generation number"
            )
        else:
            wait(node, subscriptions=1)
        node.publish("prices", [row], domain=DOMAIN)
        while not isinstance(event := next_event(subscription), nervix_ffi.Rows):
            pass
        assert event.rows() == [row]
        assert event.to_arrow().to_pylist() == [row]
        assert event.schema.names == ("amount", "price", "note")
    assert first.rows() == [{"price": 1, "amount": 2}]


def test_zero_timeout_returns_queued_events(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    subscription = session.subscribe("readings")
    with pytest.raises(nervix_ffi.DeadlineError):
        subscription.next(timeout=0)
    for number in range(3):
        publish(node, number)
    received: list[Any] = []

    def poll() -> None:
        # There is no arrival signal, so poll until the events appear.
        while len(received) < 3:
            try:
                received.extend(row_ids(subscription.next(timeout=0)))
            except nervix_ffi.DeadlineError:
                continue

    BackgroundCall(poll).result()
    assert received == [0, 1, 2]
    expired = nervix_ffi.CancelToken(0)
    with pytest.raises(nervix_ffi.DeadlineError):
        subscription.next(cancel=expired)


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE SUBSCRIPTION s;",
        "delete  subscription s",
        "// gone\nDELETE SUBSCRIPTION s; // now\n",
    ],
)
def test_delete_statement_ends_readers(session: nervix_ffi.Session, statement: str) -> None:
    subscription, unread = (
        session.subscribe("readings", name="s"),
        session.subscribe("readings", name="unread"),
    )
    reading = BackgroundCall(lambda: list(subscription))
    waiting = BackgroundCall(lambda: subscription.next(timeout=TIMEOUT_S))
    assert session.execute(statement, timeout=TIMEOUT_S).completed
    with pytest.raises(nervix_ffi.SubscriptionEndedError):
        reading.result()
    with pytest.raises(nervix_ffi.ClosedError):
        waiting.result()
    session.execute("DELETE SUBSCRIPTION unread;", timeout=TIMEOUT_S)
    with pytest.raises(nervix_ffi.ClosedError):
        unread.next(timeout=TIMEOUT_S)


def test_concurrent_readers(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    conditions = [f"id AS I64 BETWEEN {start} AND {start + 39}" for start in range(0, 200, 40)]
    subscriptions = [session.subscribe("readings", where=where) for where in conditions]
    readers = [
        BackgroundCall(lambda subscription=subscription: read_ids(subscription, 40))
        for subscription in subscriptions
    ]
    for start in range(10):
        publish(node, *range(start, 200, 10))
    assert [sorted(reader.result()) for reader in readers] == [
        list(range(start, start + 40)) for start in range(0, 200, 40)
    ]


@pytest.mark.rule("B-7")
def test_object_owns_events_and_lifetime(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    subscription = session.subscribe("readings", name="s")
    session.execute("CREATE SUBSCRIPTION other TO readings;", timeout=TIMEOUT_S)
    publish(node, 1)
    assert session.next_event(timeout=TIMEOUT_S).subscription == "other"
    with pytest.raises(nervix_ffi.DeadlineError):
        session.next_event(timeout=0)
    assert read_ids(subscription, 1) == [1]
    del subscription
    wait(node, subscriptions={"exactly": 1})


@pytest.mark.rule("S-6")
def test_close_takes_effect_locally_first(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    old = session.subscribe("readings", name="s")
    waiting = [
        BackgroundCall(lambda: list(old)),
        BackgroundCall(lambda: old.next(timeout=TIMEOUT_S)),
    ]
    old.close()
    assert waiting[0].result() == []
    with pytest.raises(nervix_ffi.ClosedError, match="subscription"):
        waiting[1].result()
    # The closed object must not affect a new subscription with the same name.
    new = session.subscribe("readings", name="s", timeout=TIMEOUT_S)
    old.close()
    wait(node, subscriptions={"exactly": 1})
    publish(node, 2)
    assert read_ids(new, 1) == [2]
    assert list(old) == []


def test_read_methods_share_position(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    subscription = session.subscribe("readings")
    for number in range(200):
        publish(node, number)
    received = subscription.to_arrow(10, timeout=TIMEOUT_S)["id"].to_pylist()
    received += [row["id"] for row in itertools.islice(subscription.rows(), 1)]
    received += row_ids(next_event(subscription))
    received += [row["id"] for row in itertools.islice(subscription.rows(), 150)]
    received += [row["id"] for row in itertools.islice(subscription.rows(), 38)]
    assert received == list(range(200))


def test_close_ends_loop_despite_queued_events(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    subscription = session.subscribe("readings")
    for number in range(3):
        publish(node, number)
    wait(node, frames={"out": {"SubscriptionRows": 3}})
    session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)  # Replies after the events.
    seen = []
    for event in subscription:
        seen.append(event)
        subscription.close()
    assert len(seen) == 1


@pytest.mark.rule("S-6", "L-3")
def test_unsubscribe_is_deferred_in_transaction(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    subscription = session.subscribe("readings")
    with session.transaction():
        subscription.close()
        assert list(subscription) == []
        session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
        wait(node, subscriptions={"exactly": 1})
    wait(node, subscriptions={"exactly": 0})


@pytest.mark.parametrize("how", ["DELETE SUBSCRIPTION s;", "DROP RELAY readings;"])
def test_exit_after_end_does_not_raise(
    node: LoopbackNode, session: nervix_ffi.Session, how: str
) -> None:
    with session.subscribe("readings", name="s"):
        if how.startswith("DELETE"):
            session.execute(how, timeout=TIMEOUT_S)
        else:
            node.control("execute", domain=DOMAIN, statement=how)
            wait(node, subscriptions={"exactly": 0})
    assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed


def test_statement_with_leading_comment(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    statement = (
        "// the even ones\n  // of all\n "
        "CREATE SUBSCRIPTION even TO readings WHERE NOT is_null(value);"
    )
    with session.subscribe(statement, timeout=TIMEOUT_S) as subscription:
        publish(node, 1, 2)
        assert row_ids(next_event(subscription)) == [2]
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"source.*where"):
        session.subscribe(statement, where="TRUE")
