"""``subscribe``, on every library."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, BackgroundCall, eventually, wait

pytestmark = pytest.mark.usefixtures("patient_clean_up")

ROWS = [
    {"item": item, "cents": cents} for cents, item in enumerate(["bulb", "h\u00e9", "", "lamp"])
]


def publish(node: LoopbackNode, rows: list[dict[str, Any]] = ROWS) -> None:
    node.publish("sales", rows, domain="shop")


def test_ways_of_reading_mix(node: LoopbackNode, session: Any) -> None:
    @dataclass
    class Sale:
        cents: int

        def __post_init__(self) -> None:
            if self.cents == 2:
                raise ValueError

    with session.subscribe("sales", where="cents > $1", params=[0]) as sales:
        publish(node)
        publish(node)
        assert next(sales.rows()) == ROWS[1]
        rest = next(iter(sales))
        assert (rest.rows(), rest.column("item").offsets[0].tolist()) == (ROWS[2:], [0, 0, 4])
        models = sales.rows(Sale)
        assert next(models) == Sale(1)
        with pytest.raises(ValueError):  # noqa: PT011
            next(models)
        assert next(models) == Sale(3)
        assert list(sales.rows(idle_timeout=0)) == []


def test_unread_events_are_kept(node: LoopbackNode, session: Any) -> None:
    with session.subscribe("sales") as sales, session.open_producer("till") as till:
        for sent in range(0, 400, len(ROWS)):
            # Another library overflows if the adapter's thread falls 32 events behind.
            if queue := getattr(sales._cursor, "_queue", None):
                eventually(lambda sent=sent: queue.last.end >= sent - 16 * len(ROWS))
            till.send(ROWS)
        rows = sales.rows(idle_timeout=TIMEOUT_S)
        assert [next(rows) for _ in range(400)] == ROWS * 100


def test_gap_and_end(nervix: Any, node: LoopbackNode, session: Any) -> None:
    session.execute("CREATE RELAY spare SCHEMA sale UNBRANCHED;")
    spare = session.subscribe("spare")
    node.control("cut")
    wait(node, frames={"out": {"SubscribeOutcome": 2}})
    assert spare.next(timeout=TIMEOUT_S).kind.name == "INTERRUPTED"
    node.publish("spare", ROWS, domain="shop")
    assert spare.next(timeout=TIMEOUT_S).rows() == ROWS
    session.execute("DROP RELAY spare;")
    assert isinstance(spare.next(timeout=TIMEOUT_S), nervix.SubscriptionEnded)
    for read in (spare.next, spare.rows().__next__):
        with pytest.raises(nervix.SubscriptionEndedError):
            read()
    session.subscribe("sales", name=spare.name).close()


def test_close_frees_the_name_and_the_unread_rows(node: LoopbackNode, session: Any) -> None:
    for row in ROWS:
        with session.subscribe("sales", name="watch") as sales:
            for _ in range(3):
                publish(node, [row])
            assert next(sales.rows()) == row
    wait(node, subscriptions={"exactly": 0})


@pytest.mark.parametrize("end", ["close", "delete", "session"])
def test_end_wakes_a_reader(nervix: Any, node: LoopbackNode, session: Any, end: str) -> None:
    sales = session.subscribe("sales", name="watch")
    read = BackgroundCall(sales.next)
    if end == "delete":
        session.execute("delete subscription WATCH;")
    else:
        (sales if end == "close" else session).close()
    with pytest.raises(nervix.ClosedError):
        read.result()
    wait(node, subscriptions={"exactly": 0}, sessions={"exactly": int(end != "session")})


def test_discarded_subscription_is_deleted(node: LoopbackNode, session: Any) -> None:
    for _ in range(2):
        session.subscribe("sales", name="watch")
    wait(node, subscriptions={"exactly": 0})


def test_close_in_a_transaction(node: LoopbackNode, session: Any) -> None:
    sales = session.subscribe("sales")
    with session.transaction() as transaction:
        sales.close()
        transaction.execute("CREATE SCHEMA note (text STRING);")
    wait(node, subscriptions={"exactly": 0})


def test_interrupted_subscribe_leaves_nothing(
    nervix: Any, node: LoopbackNode, session: Any
) -> None:
    node.control("delay", kind="SubscribeRequest", when="after")
    cancel = nervix.CancelToken()
    subscribe = BackgroundCall(lambda: session.subscribe("sales", cancel=cancel))
    wait(node, subscriptions=1)
    cancel.trigger()
    with pytest.raises(nervix.CancelledError):
        subscribe.result()
    node.control("release")
    wait(node, subscriptions={"exactly": 0})
    session.subscribe("sales").close()
