"""Subscriptions: generations, gaps, ends and bounded queues."""

from __future__ import annotations

import signal
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import Rows
from nervix_ffi.enums import EndReason, EventKind
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    count_requests,
    counts,
    expect_line,
    finish,
    is_gap,
    next_event,
    publish,
    read_ids,
    reading,
    row_ids,
    wait,
    wait_for_restore,
)
from tests.support.programs import program, start_python

pytestmark = pytest.mark.usefixtures("each_api")

# ---- opening and deleting


@pytest.mark.rule("S-2")
def test_name_generation_and_schema(
    session: nervix_ffi.Session,
) -> None:
    outcome = session.execute("CREATE SUBSCRIPTION s TO sites;", timeout=TIMEOUT_S)
    assert outcome.subscription is not None
    assert (outcome.subscription.name, outcome.subscription.generation > 0) == ("s", True)
    assert [str(field) for field in outcome.subscription.schema.fields] == [
        "id U32",
        "site STRING",
        "secret STRING SENSITIVE",
    ]
    schema = outcome.subscription.schema
    assert (schema.branch, [field.name for field in schema.key_fields]) == ("by_site", ["site"])


@pytest.mark.rule("S-6")
def test_deleted_name_is_reusable(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    generations = set()
    for turn in range(5):
        subscription = session.subscribe("readings", name="again")
        generations.add(subscription.generation)
        publish(node, turn, turn + 100)
        # Unread rows must not leak into the next generation.
        if turn % 2:
            assert read_ids(subscription, 2) == [turn, turn + 100]
        subscription.close()
        assert list(subscription) == []
    assert len(generations) == 5
    with session.subscribe("readings", name="again") as last:
        publish(node, 77)
        assert read_ids(last, 1) == [77]


@pytest.mark.rule("S-6")
def test_duplicate_name_is_refused(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.subscribe("readings", name="once") as once:
        with pytest.raises(nervix_ffi.CommandFailed):
            session.subscribe("readings", name="once")
        publish(node, 1)
        assert read_ids(once, 1) == [1]


@pytest.mark.rule("S-1")
def test_open_failure_reports_reason(session: nervix_ffi.Session) -> None:
    with pytest.raises(nervix_ffi.CommandFailed) as caught:
        session.subscribe("nowhere")
    assert caught.value.outcome.message
    with pytest.raises(nervix_ffi.CommandFailed) as caught:
        session.execute("CREATE SUBSCRIPTION s TO readings WHERE;", timeout=TIMEOUT_S)
    assert caught.value.outcome.diagnostics[0].span is not None


@pytest.mark.rule("S-3")
def test_filters_are_independent(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with (
        session.subscribe("readings", where="id AS I64 > 2 AND note = 'x'") as some,
        session.subscribe("readings") as every,
    ):
        rows = [reading(number, "x" if number % 2 else "y") for number in range(6)]
        node.publish("readings", rows, domain=DOMAIN)
        assert read_ids(some, 2) == [3, 5]
        assert read_ids(every, 6) == [0, 1, 2, 3, 4, 5]


@pytest.mark.rule("CL-1")
def test_clock_filter_before_start(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    for statement in (
        "CREATE UNPACED DOMAIN later;",
        "USE later;",
        "CREATE SCHEMA timed (id U32, at DATETIME);",
        "CREATE RELAY times SCHEMA timed UNBRANCHED;",
    ):
        session.execute(statement, timeout=TIMEOUT_S)
    with session.subscribe("times", where="at < now()") as past:
        session.execute("START;", timeout=TIMEOUT_S)
        times = enumerate([0, (1 << 63) - 1, 5], start=1)
        rows = [{"id": number, "at": nervix_ffi.Timestamp(time)} for number, time in times]
        node.publish("times", rows, domain="later")
        assert read_ids(past, 2) == [1, 3]


# ---- reconnects


@pytest.mark.rule("S-7", "D-5", "D-6", "B-7", "SM-2", "SM-4", "N-7")
@pytest.mark.parametrize("how", ["close", "abort", "reset", "goaway", "status"])
def test_reconnect_reports_gap_with_same_generation(
    node: LoopbackNode, session: nervix_ffi.Session, how: str
) -> None:
    with session.subscribe("readings", name="kept") as subscription:
        publish(node, 1)
        first = next_event(subscription)
        assert row_ids(first) == [1]
        node.control("cut", how=how)
        gap = next_event(subscription)
        assert is_gap(gap, EventKind.INTERRUPTED)
        assert (gap.subscription, gap.generation) == ("kept", first.generation)
        wait_for_restore(node)
        publish(node, 2)
        again = next_event(subscription)
        assert row_ids(again) == [2]
        assert again.generation == first.generation


@pytest.mark.rule("S-7", "D-6")
@pytest.mark.parametrize("reason", ["ServerShuttingDown", "ProtocolViolated"])
def test_restored_after_server_ends_session(
    node: LoopbackNode, session: nervix_ffi.Session, reason: str
) -> None:
    with session.subscribe("readings") as subscription:
        node.control("end", reason=reason)
        assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
        wait_for_restore(node)
        publish(node, 3)
        assert read_ids(subscription, 1) == [3]


@pytest.mark.rule("S-7", "B-7")
def test_refused_restoration_is_retried(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.subscribe("readings", name="kept") as subscription:
        node.control("refuse_subscribe", count=3, message="not now")
        node.control("cut", how="reset")
        assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
        for _ in range(3):
            refused = next_event(subscription)
            assert is_gap(refused, EventKind.RESTORATION_FAILED)
            assert "not now" in (refused.message or "")
        wait_for_restore(node, replies=5)
        publish(node, 4)
        assert read_ids(subscription, 1) == [4]
    assert count_requests(node, "SubscribeRequest") == 5


@pytest.mark.rule("S-7")
def test_delete_after_refused_restoration_sends_nothing(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    subscription = session.subscribe("readings", name="kept")
    node.control("refuse_subscribe", count=1000)
    node.control("cut", how="reset")
    assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
    assert is_gap(next_event(subscription), EventKind.RESTORATION_FAILED)
    assert session.execute("DELETE SUBSCRIPTION kept;", timeout=TIMEOUT_S).completed
    with pytest.raises(nervix_ffi.SubscriptionEndedError):
        next(iter(subscription))
    assert count_requests(node, "UnsubscribeRequest") == 0
    node.control("clear")
    # The name is reusable, and the deleted subscription is not restored.
    with session.subscribe("sites", name="kept") as other:
        assert counts(node)["subscriptions"] == 1
        node.publish("sites", [{"id": 9, "site": "a", "secret": "b"}], domain=DOMAIN)
        assert read_ids(other, 1) == [9]


@pytest.mark.rule("S-7")
def test_delete_completes_on_disconnect(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    subscription = session.subscribe("readings", name="kept")
    node.control("cut", direction="in", when="before", kind="UnsubscribeRequest", how="abort")
    assert session.execute("DELETE SUBSCRIPTION kept;", timeout=TIMEOUT_S).completed
    with pytest.raises(nervix_ffi.SubscriptionEndedError):
        next(iter(subscription))
    assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
    wait(node, subscriptions={"exactly": 0}, sessions={"exactly": 1})
    session.subscribe("readings", name="kept").close()


@pytest.mark.rule("S-7")
def test_delete_during_restoration(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    subscription = session.subscribe("readings", name="kept")
    node.control("delay", kind="SubscribeRequest", when="before")
    node.control("cut", how="reset")
    assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
    wait(node, held=1)
    subscription.close()
    node.control("release")
    wait(node, subscriptions={"exactly": 0})
    with session.subscribe("readings", name="kept") as again:
        publish(node, 5)
        assert read_ids(again, 1) == [5]


@pytest.mark.rule("S-7", "D-6")
def test_lost_reply_opens_once(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    node.control("cut", direction="out", when="before", kind="SubscribeOutcome", how="abort")
    with session.subscribe("readings", name="kept") as subscription:
        wait_for_restore(node, replies=1)
        publish(node, 6)
        events = [next_event(subscription)]
        while not isinstance(events[-1], Rows):
            assert is_gap(events[-1], EventKind.INTERRUPTED)
            events.append(next_event(subscription))
        assert row_ids(events[-1]) == [6]


@pytest.mark.rule("N-1", "N-7")
def test_no_replay_after_reconnect(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.subscribe("readings") as subscription:
        node.control("accept", mode="refuse")
        node.control("cut", how="abort")
        assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
        publish(node, 1, 2, 3)
        node.control("accept", mode="accept")
        wait_for_restore(node)
        publish(node, 4)
        assert read_ids(subscription, 1) == [4]
    # The API must not suggest that a subscription is resumable.
    assert not {
        name
        for name in dir(subscription)
        if "seek" in name or "resume" in name or "position" in name
    }


# ---- ended by the server


@pytest.mark.rule("S-4", "B-7")
@pytest.mark.parametrize(
    ("statements", "reason"),
    [
        (["DROP RELAY readings;"], EndReason.RELAY_REMOVED),
        (
            ["CREATE SCHEMA other (id U32);", "ALTER RELAY readings SET SCHEMA other;"],
            EndReason.RELAY_CHANGED,
        ),
    ],
)
def test_ended_subscription_is_not_restored(
    node: LoopbackNode, session: nervix_ffi.Session, statements: list[str], reason: EndReason
) -> None:
    ended = session.subscribe("readings", name="kept")
    other = session.subscribe("sites", name="other")
    publish(node, 1)
    for statement in statements:
        node.control("execute", domain=DOMAIN, statement=statement)
    assert row_ids(next_event(ended)) == [1]
    last = next_event(ended)
    assert isinstance(last, nervix_ffi.SubscriptionEnded)
    assert (last.reason, last.generation) == (reason, ended.generation)
    with pytest.raises(nervix_ffi.SubscriptionEndedError):
        next(iter(ended))
    with pytest.raises(nervix_ffi.ClosedError):
        ended.next(timeout=TIMEOUT_S)
    # A reconnect restores only the other subscription.
    subscribed = count_requests(node, "SubscribeRequest")
    node.control("cut", how="reset")
    assert is_gap(next_event(other), EventKind.INTERRUPTED)
    wait_for_restore(node, replies=3)
    assert count_requests(node, "SubscribeRequest") == subscribed + 1


@pytest.mark.rule("S-4", "R-1")
def test_resubscribe_after_schema_change(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    subscription = session.subscribe("readings", name="kept")
    publish(node, 1)
    before = next_event(subscription)
    session.execute("ALTER SCHEMA reading ADD FIELD extra STRING OPTIONAL;", timeout=TIMEOUT_S)
    last = next_event(subscription)
    assert isinstance(last, nervix_ffi.SubscriptionEnded)
    assert last.reason == EndReason.RELAY_CHANGED
    with session.subscribe("readings", name="kept") as again:
        assert again.schema.names == ("id", "value", "note", "extra")
        node.publish("readings", [{**reading(2), "extra": "new"}], domain=DOMAIN)
        after = next_event(again)
    assert isinstance(before, Rows)
    assert isinstance(after, Rows)
    assert before.schema.names == ("id", "value", "note")
    assert after.rows() == [{"id": 2, "value": 2, "note": "", "extra": "new"}]


@pytest.mark.rule("S-4")
def test_deleting_an_ended_subscription_sends_nothing(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    session.execute("CREATE SUBSCRIPTION kept TO readings;", timeout=TIMEOUT_S)
    session.execute("DROP RELAY readings;", timeout=TIMEOUT_S)
    assert isinstance(session.next_event(timeout=TIMEOUT_S), nervix_ffi.SubscriptionEnded)
    assert session.execute("DELETE SUBSCRIPTION kept;", timeout=TIMEOUT_S).completed
    assert count_requests(node, "UnsubscribeRequest") == 0


# ---- overflow and backpressure


@pytest.mark.rule("S-5", "N-1")
def test_dropped_rows_are_counted(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    """When a batch overflows the node's queue, every row is delivered or reported lost."""
    total = 40_000
    subscription = session.subscribe("readings", dropping=True)
    reader = BackgroundCall(lambda: account(subscription, total))
    node.publish("readings", [reading(number) for number in range(total)], domain=DOMAIN)
    read, lost = reader.result()
    assert lost > 0
    assert len(read) + lost == total
    assert read == sorted(set(read))


def account(subscription: nervix_ffi.Subscription, total: int) -> tuple[list[int], int]:
    """Read until ``total`` rows have been received or reported lost."""
    read: list[int] = []
    lost = 0
    while len(read) + lost < total:
        event = next_event(subscription)
        if is_gap(event, EventKind.DELIVERY_LOST):
            assert event.count > 0
            lost += event.count
        else:
            read += row_ids(event)
    return read, lost


def flood(node: LoopbackNode) -> None:
    """Publish about 30 MiB of rows."""
    rows: list[Any] = [reading(number, "x" * 10_000) for number in range(100)]
    for _ in range(50):
        node.publish("readings", rows, domain=DOMAIN)


@pytest.mark.rule("C-7", "S-8", "B-7")
@pytest.mark.blocking_only
def test_overflow_is_isolated(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    session.execute("CREATE SUBSCRIPTION idle TO readings BLOCKING;", timeout=TIMEOUT_S)
    session.execute("CREATE SUBSCRIPTION small TO sites;", timeout=TIMEOUT_S)
    flood(node)
    # The client kept reading the connection, and unsubscribed after the overflow.
    wait(node, frames={"in": {"UnsubscribeRequest": 1}})
    assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
    node.publish("sites", [{"id": 5, "site": "a", "secret": "b"}], domain=DOMAIN)
    events = [session.next_event(timeout=TIMEOUT_S) for _ in range(2)]
    overflow = next(event for event in events if event.subscription == "idle")
    assert is_gap(overflow, EventKind.CONSUMER_OVERFLOW)
    assert row_ids(next(event for event in events if event.subscription == "small")) == [5]
    # A reconnect restores it.
    node.control("cut", how="reset")
    wait(node, subscriptions=2)
    assert counts(node)["sessions"]["opened"] == 2


@pytest.mark.rule("S-8", "S-5", "B-7")
def test_continues_after_overflow(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    subscription = session.subscribe("readings")
    flood(node)
    wait(node, subscriptions={"exactly": 0})
    overflow = next_event(subscription)
    assert is_gap(overflow, EventKind.CONSUMER_OVERFLOW)
    assert overflow.count is not None
    assert 0 < overflow.count <= 5000
    later = BackgroundCall(lambda: next_event(subscription))
    wait(node, subscriptions=1)
    publish(node, 8)
    event = later.result()
    assert row_ids(event) == [8]
    assert event.generation != overflow.generation
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("B-7")
def test_rows_resumes_after_break(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.subscribe("readings") as subscription:
        publish(node, 1, 2, 3)
        publish(node, 4)
        received = []
        for _ in range(4):
            for row in subscription.rows():
                received.append(row["id"])
                break
        assert received == [1, 2, 3, 4]


@pytest.mark.rule("S-8")
def test_small_events_are_queued(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.subscribe("readings") as subscription:
        for start in range(0, 5000, 100):
            publish(node, *range(start, start + 100))
        assert read_ids(subscription, 5000) == list(range(5000))


@pytest.mark.rule("S-8")
def test_one_frame_near_the_limit_fits(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    note = "x" * (3 << 20)
    with session.subscribe("readings") as subscription:
        node.publish("readings", [reading(1, note)], domain=DOMAIN)
        event = next_event(subscription)
    assert isinstance(event, Rows)
    assert len(event.frame) > 3 << 20
    assert event.rows()[0]["note"] == note


CLIENT = program("binding/blocking_subscriber")


@pytest.mark.blocking_only
@pytest.mark.unix
@pytest.mark.rule("S-9")
def test_blocking_subscription_applies_backpressure(
    node: LoopbackNode,
) -> None:
    batches, size = 64, 64
    client = start_python(CLIENT, node.uri, str(batches * size))
    try:
        expect_line(client, "SUBSCRIBED")
        client.send_signal(signal.SIGSTOP)

        def fill() -> None:
            for batch in range(batches):
                rows: list[Any] = [reading(batch * size + row, "x" * 4000) for row in range(size)]
                node.publish("readings", rows, domain=DOMAIN)

        publisher = BackgroundCall(fill)
        wait(node, blocked_publications=1)
        client.send_signal(signal.SIGCONT)
        publisher.result()
        expect_line(client, "ALL")
        assert finish(client) == ("", "")
    finally:
        client.kill()
        client.wait()
