"""Reconnection and restoration over real sockets.

Only lower bounds on elapsed time are asserted here. ``core/engine/tests/rules/recovery.rs`` checks
the exact backoff in simulated time.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import ClockChanged, InterruptedReadError, Rows
from nervix_ffi.enums import ClockEventKind, EndpointState, EventKind, SubmissionUncertainty
from nervix_ffi.testing import LoopbackNode
from tests.conformance.wire import reader
from tests.support import (
    DOMAIN,
    REQUEST_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    count_requests,
    counts,
    is_gap,
    next_event,
    node_with,
    publish,
    row_ids,
    wait,
)
from tests.support.endpoints import (
    COMBINED_GRAPH,
    consumer,
    count_forbidden_resends,
    ids,
    override_reply,
    producer,
    rows,
)
from tests.support.plexus import for_protocol
from tests.support.tap import Tap, grpc_messages, http2_frames

pytestmark = [pytest.mark.usefixtures("generated"), pytest.mark.usefixtures("each_api")]

CREATE = "CREATE SCHEMA made (id U32);"

node = node_with(COMBINED_GRAPH)


def take(receiver: nervix_ffi.Consumer) -> list[Any]:
    """Acknowledge the next delivery and return its ids."""
    delivery = receiver.next(timeout=TIMEOUT_S)
    row_ids = ids(delivery)
    delivery.ack(timeout=TIMEOUT_S)
    return row_ids


@pytest.mark.rule("D-5", "S-7", "B-7")
@pytest.mark.blocking_only
def test_mass_reconnect_restores_subscriptions(
    node: LoopbackNode,
) -> None:
    hosts = 100
    sessions = [connect(node) for _ in range(hosts)]
    subscription = [session.subscribe("readings") for session in sessions]
    node.control("cut", how="abort")
    wait(
        node,
        sessions={"exactly": hosts},
        sessions_opened=2 * hosts,
        subscriptions={"exactly": hosts},
        frames={"out": {"SubscribeOutcome": 2 * hosts}},
    )
    counters = counts(node)
    # Each session reconnected exactly once.
    assert (counters["connections"]["opened"], counters["connections"]["refused"]) == (2 * hosts, 0)
    assert counters["sessions"]["opened"] == 2 * hosts
    publish(node, 1)
    for handle in subscription:
        assert is_gap(next_event(handle), EventKind.INTERRUPTED)
        event = next_event(handle)
        assert row_ids(event) == [1]
        assert event.generation == handle.generation
    for session in sessions:
        session.close()


# ---- backoff


def min_backoff_s(attempts: int) -> float:
    """Return the minimum total backoff: half of delays that double from 100 ms to 1 s."""
    return sum(min(0.1 * 2.0**failure, 1.0) / 2 for failure in range(attempts - 1))


@pytest.mark.rule("D-2", "D-4", "D-6", "S-7", "B-7")
@pytest.mark.parametrize("waits", ["events", "command", "delivery"])
@pytest.mark.blocking_only
def test_backoff_while_node_is_down(node: LoopbackNode, waits: str) -> None:
    attempts = 8
    with Tap(node.uri) as door, connect(node, door.uri) as session:
        subscription = session.subscribe("readings")
        receiver = consumer(session)
        opened = count_requests(node, "SubscribeRequest")
        since = time.monotonic()
        door.shut()
        assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
        with pytest.raises(InterruptedReadError):
            receiver.next(timeout=TIMEOUT_S)
        calls: dict[str, Callable[[], object]] = {
            "events": lambda: row_ids(next_event(subscription)),
            "command": lambda: session.execute(CREATE, timeout=TIMEOUT_S).completed,
            "delivery": lambda: take(receiver),
        }
        call = BackgroundCall(calls[waits])
        door.wait_for(attempts, TIMEOUT_S)
        elapsed = door.refused_at[attempts - 1] - since
        door.open()
        wait(
            node,
            sessions={"exactly": 1},
            subscriptions={"exactly": 1},
            frames={"out": {"SubscribeOutcome": 2}},
        )
        publish(node, 1)
        if waits == "delivery":
            with producer(session, "gated") as sender:
                sender.submit(rows(7), timeout=TIMEOUT_S)
                assert call.result() == [7]
        else:
            assert call.result() == ([1] if waits == "events" else True)
        print(f"\n{attempts} attempts in {elapsed:.2f} s (minimum {min_backoff_s(attempts):.2f} s)")
        assert elapsed >= min_backoff_s(attempts)
        assert count_requests(node, "SubscribeRequest") == opened + 1


@pytest.mark.rule("D-2", "D-6", "S-7")
@pytest.mark.blocking_only
def test_backoff_when_node_drops_every_session(
    node: LoopbackNode,
) -> None:
    attempts = 8
    with connect(node) as session, session.subscribe("readings") as subscription:
        reading = BackgroundCall(lambda: [next_event(subscription), next_event(subscription)])
        node.control(
            "cut",
            direction="out",
            when="after",
            kind="LeadershipObserved",
            how="abort",
            count=attempts - 1,
        )
        since = time.monotonic()
        node.control("cut", how="abort")
        wait(node, sessions_opened=1 + attempts)
        elapsed = time.monotonic() - since
        wait(node, subscriptions={"exactly": 1})
        publish(node, 1)
        gap, after = reading.result()
        # Nothing was restored on the intermediate connections, so there is only one gap.
        assert is_gap(gap, EventKind.INTERRUPTED)
        assert row_ids(after) == [1]
        print(f"\n{attempts} sessions in {elapsed:.2f} s (minimum {min_backoff_s(attempts):.2f} s)")
        assert elapsed >= min_backoff_s(attempts)


@pytest.mark.rule("S-7", "K-5", "EC-5", "P-8", "B-7", "B-9", "B-16")
def test_refused_restoration_is_reported_and_retried(
    node: LoopbackNode,
) -> None:
    refusals = 3
    with connect(node) as session:
        clock = session.attach_clock(timeout=TIMEOUT_S)
        subscription = session.subscribe("readings")
        receiver = consumer(session)
        sender = producer(session)
        node.control("refuse_subscribe", count=refusals, message="not now")
        override_reply(node, "AttachDomainClockRequest", "RequestFailed", count=refusals)
        for kind in ("OpenIngestorRequest", "OpenEmitterRequest"):
            override_reply(node, kind, "EndpointUnavailable", count=refusals)
        node.control("cut", how="abort")
        with pytest.raises(InterruptedReadError):
            receiver.next(timeout=TIMEOUT_S)
        delivery = BackgroundCall(lambda: take(receiver))
        submission = sender.submit(rows(1), timeout=TIMEOUT_S)
        assert submission.result(timeout=TIMEOUT_S).completed
        wait(node, subscriptions={"exactly": 1}, clocks=1, consumers={"exactly": 1}, parked_reads=1)
        for kind in ("SubscribeRequest", "AttachDomainClockRequest"):
            assert count_requests(node, kind) == 1 + refusals + 1
        # Unread failures are coalesced.
        assert is_gap(next_event(subscription), EventKind.INTERRUPTED)
        assert is_gap(failure := next_event(subscription), EventKind.RESTORATION_FAILED)
        assert "not now" in str(failure)
        assert is_gap(clock.next(timeout=TIMEOUT_S), ClockEventKind.INTERRUPTED)
        assert is_gap(clock.next(timeout=TIMEOUT_S), ClockEventKind.RESTORATION_FAILED)
        assert isinstance(clock.next(timeout=TIMEOUT_S), ClockChanged)
        publish(node, 2)
        assert row_ids(next_event(subscription)) == [2]
        with producer(session, "gated") as gated_producer:
            gated_producer.submit(rows(3), timeout=TIMEOUT_S)
            assert delivery.result() == [3]
        counters = counts(node)
        assert counters["sessions"]["opened"] == 2
        request_counts = counters["frames"]["in"]
        # The original request, the refused ones and the successful one.
        for kind in ("SubscribeRequest", "AttachDomainClockRequest", "OpenEmitterRequest"):
            assert request_counts[kind] == 1 + refusals + 1, kind
        assert request_counts["OpenIngestorRequest"] == 1 + refusals + 1 + 1


# ---- idle connections


@pytest.mark.blocking_only
@pytest.mark.rule("T-8", "EC-2", "S-9")
@pytest.mark.parametrize(
    ("protocol", "alive"),
    [
        # The client probes after each request timeout without traffic.
        ("nxsm", {"in": {"ListDomainsRequest": 4}}),
        # The server reports progress on pending reads, at most four times per request timeout.
        ("nxel", {"out": {"RequestProgress": 16}}),
    ],
)
def test_idle_session_outlives_request_timeout(
    protocol: str, alive: dict[str, dict[str, int]]
) -> None:
    with (
        LoopbackNode(load=for_protocol(COMBINED_GRAPH, protocol), protocol=protocol) as node,
        connect(node, request_timeout=REQUEST_TIMEOUT_S) as session,
    ):
        clock = session.attach_clock(timeout=TIMEOUT_S)
        subscription = session.subscribe("readings")
        gated_producer = producer(session, "gated")
        receiver, idle = consumer(session), consumer(session)
        reading = BackgroundCall(lambda: next_event(subscription))
        delivery = BackgroundCall(lambda: receiver.next(timeout=TIMEOUT_S))
        wait(node, parked_reads=1)
        wait(node, frames=alive)
        counters = counts(node)
        assert (counters["sessions"]["opened"], counters["connections"]["opened"]) == (1, 1)
        assert (
            counters["clocks"],
            counters["subscriptions"],
            counters["producers"],
            counters["consumers"],
        ) == (1, 1, 1, 2)
        publish(node, 1)
        assert row_ids(reading.result()) == [1]
        submission = gated_producer.submit(rows(2), timeout=TIMEOUT_S)
        taken = delivery.result()
        assert ids(taken) == [2]
        taken.ack(timeout=TIMEOUT_S)
        assert submission.result(timeout=TIMEOUT_S).completed
        assert (clock.read().domain, idle.state) == (DOMAIN, EndpointState.ACTIVE)
        assert counts(node)["sessions"]["opened"] == 1


def subscribed(session: nervix_ffi.Session) -> Callable[[], None]:
    subscription = session.subscribe("readings")

    def gap() -> None:
        assert is_gap(next_event(subscription), EventKind.INTERRUPTED)

    return gap


def following(session: nervix_ffi.Session) -> Callable[[], None]:
    clock = session.attach_clock(timeout=TIMEOUT_S)

    def gap() -> None:
        assert is_gap(clock.next(timeout=TIMEOUT_S), ClockEventKind.INTERRUPTED)
        assert isinstance(clock.next(timeout=TIMEOUT_S), ClockChanged)

    return gap


def consuming(session: nervix_ffi.Session) -> Callable[[], None]:
    receiver = consumer(session)

    def gap() -> None:
        with pytest.raises(InterruptedReadError):
            receiver.next(timeout=TIMEOUT_S)
        while receiver.state != EndpointState.ACTIVE:
            session.domains()

    return gap


def producing(session: nervix_ffi.Session) -> Callable[[], None]:
    sender = producer(session)

    def gap() -> None:
        assert sender.pending() == []
        assert any(
            sender.send(rows(n), timeout=TIMEOUT_S, check=False).completed for n in range(20)
        )

    return gap


@pytest.mark.blocking_only
@pytest.mark.rule("T-8", "D-6", "S-7", "K-5", "EC-5", "P-8")
@pytest.mark.parametrize("thing", [subscribed, following, consuming, producing])
@pytest.mark.parametrize(
    "options",
    [
        {"request_timeout": REQUEST_TIMEOUT_S},
        {"keepalive_interval": 0.05, "keepalive_timeout": REQUEST_TIMEOUT_S},
    ],
    ids=["probe", "keepalive"],
)
def test_dead_idle_connection_is_replaced(
    node: LoopbackNode,
    thing: Callable[[nervix_ffi.Session], Callable[[], None]],
    options: dict[str, float],
) -> None:
    # The short timeouts apply to the replacement too, so a stalled machine may rightly cause
    # further reconnects. The engine's tests count connections exactly, in simulated time.
    with Tap(node.uri) as tap, connect(node, tap.uri, **options) as session:
        expect_recovery = thing(session)
        opened, current = counts(node)["sessions"]["opened"], tap.connections[-1]
        tap.black_hole()
        assert current.client_closed.wait(TIMEOUT_S), "the client kept the dead connection"
        expect_recovery()
        wait(node, sessions_opened=opened + 1)
        assert count_forbidden_resends(node) == 0


@pytest.mark.blocking_only
@pytest.mark.rule("T-8")
def test_keepalive_timeout_is_reported_as_such(node: LoopbackNode) -> None:
    options = {"keepalive_interval": 0.05, "keepalive_timeout": REQUEST_TIMEOUT_S}
    with Tap(node.uri) as tap, connect(node, tap.uri, **options) as session:
        tap.black_hole()
        with pytest.raises(nervix_ffi.TransportError, match="no reply to a keepalive ping"):
            session.suggest("SH", timeout=TIMEOUT_S)


@pytest.mark.rule("T-8")
def test_answered_pings_keep_the_connection(node: LoopbackNode) -> None:
    ping = 6  # The HTTP/2 frame type.
    with Tap(node.uri) as tap, connect(node, tap.uri, keepalive_interval=0.001) as session:
        sent_bytes = tap.connections[0].from_client
        while sum(frame.kind == ping for frame in http2_frames(bytes(sent_bytes))) < 5:
            session.domains()
            assert len(tap.connections) == 1


@pytest.mark.blocking_only
@pytest.mark.rule("T-8", "D-6", "E-3", "P-8", "EC-6", "X-6", "N-7")
def test_in_flight_work_on_dead_connection(node: LoopbackNode) -> None:
    with Tap(node.uri) as tap, connect(node, tap.uri, request_timeout=REQUEST_TIMEOUT_S) as session:
        gated_producer = producer(session, "gated")
        receiver = consumer(session)
        submission = gated_producer.submit(rows(1), timeout=TIMEOUT_S)
        delivery = receiver.next(timeout=TIMEOUT_S)
        with session.transaction(DOMAIN) as transaction:
            transaction.execute(CREATE, timeout=TIMEOUT_S)
            tap.black_hole()
            settling = BackgroundCall(lambda: delivery.ack(timeout=TIMEOUT_S))
            outcome = transaction.execute("CREATE SCHEMA more (id U32);", timeout=TIMEOUT_S)
            assert (outcome.completed, count_executions(node, outcome.reference)) == (True, 1)
            with pytest.raises((nervix_ffi.UncertainError, nervix_ffi.RejectedError)):
                settling.result()
            batch_outcome = submission.result(timeout=TIMEOUT_S, check=False)
            assert batch_outcome.uncertainty is SubmissionUncertainty.SESSION_LOST
        assert (count_forbidden_resends(node), counts(node)["forbidden_in_transaction"]) == (0, {})


@pytest.mark.blocking_only
@pytest.mark.rule("P-5", "P-7", "T-8", "B-14")
def test_unanswered_batch_stays_pending(node: LoopbackNode) -> None:
    node.control("drop_reply", kind="SubmitBatchRequest")
    with connect(node, request_timeout=REQUEST_TIMEOUT_S) as session, producer(session) as sender:
        submission = sender.submit(rows(1), timeout=TIMEOUT_S)
        wait(node, frames={"in": {"ListDomainsRequest": 3}})
        with pytest.raises(nervix_ffi.DeadlineError):
            submission.result(timeout=0.1)
        # The batch keeps its credit. It is not resent, and the connection stays open.
        assert [handle.done() for handle in sender.pending()] == [False]
        assert sender.send(rows(2), timeout=TIMEOUT_S).completed
        assert (counts(node)["sessions"]["opened"], count_forbidden_resends(node)) == (1, 0)
        node.control("cut", how="abort")
        outcome = submission.result(timeout=TIMEOUT_S, check=False)
        assert outcome.uncertainty is SubmissionUncertainty.SESSION_LOST


# ---- restoration order


def requests(tap: Tap, connection: int) -> list[tuple[str, Any]]:
    """Return the requests sent on one connection, in order."""
    frames = bytes(tap.connections[connection].from_client)
    return [
        (name, body)
        for _, name, body in (reader.client(message) for _, message in grpc_messages(frames))
    ]


def command(body: Any) -> tuple[Any, ...]:
    """Return the fields that a retry must preserve."""
    preview = body.ExpectedPreview()
    preview_key = None if preview is None else (preview.TransactionId(), preview.Position())
    return (
        body.Query(),
        body.Domain(),
        body.ExecutionReference(),
        body.ExpectedTransactionPosition(),
        preview_key,
    )


@pytest.mark.rule(
    "D-5", "D-1", "E-2", "X-2", "X-6", "S-7", "K-5", "P-8", "EC-5", "L-3", "B-7", "B-9", "B-16"
)
@pytest.mark.parametrize("when", ["before", "after"])
def test_restoration_order(node: LoopbackNode, when: str) -> None:
    with Tap(node.uri) as tap, connect(node, tap.uri) as session:
        clock = session.attach_clock(timeout=TIMEOUT_S)
        first, second = (
            session.subscribe("readings", name="first"),
            session.subscribe("sites", name="second"),
        )
        gated_producer = producer(session, "gated")
        receiver = consumer(session)
        with session.transaction(DOMAIN) as transaction:
            transaction.execute("CREATE SCHEMA zero (id U32);", timeout=TIMEOUT_S)
            node.control("cut", direction="in", when=when, kind="CommandRequest")
            node.control("accept", mode="refuse")
            appending = BackgroundCall(lambda: transaction.execute(CREATE, timeout=TIMEOUT_S))
            assert is_gap(clock.next(timeout=TIMEOUT_S), ClockEventKind.INTERRUPTED)
            for handle in (first, second):
                assert is_gap(next_event(handle), EventKind.INTERRUPTED)
            with pytest.raises(InterruptedReadError):
                receiver.next(timeout=TIMEOUT_S)
            delivery = BackgroundCall(lambda: take(receiver))
            submitting = BackgroundCall(lambda: gated_producer.submit(rows(1), timeout=TIMEOUT_S))
            refused = counts(node)["connections"]["refused"]
            # Give both calls time to block on their attachments.
            wait(node, connections_refused=refused + 3)
            node.control("accept", mode="accept")
            assert appending.result().completed
            assert isinstance(clock.next(timeout=TIMEOUT_S), ClockChanged)
            assert submitting.result() is not None
            assert delivery.result() == [1]
            transaction.execute("CREATE SCHEMA last (id U32);", timeout=TIMEOUT_S)
        publish(node, 5)
        event = next_event(first)
        assert isinstance(event, Rows)
        assert event.generation == first.generation

    ordered = [
        (name, body)
        for name, body in requests(tap, -1)
        if name not in ("ReadEmitterBatchRequest", "SubmitBatchRequest")
    ]
    names = [name for name, _ in ordered]
    assert names[:3] == ["AttachDomainClockRequest", "SubscribeRequest", "SubscribeRequest"]
    assert sorted(names[3:5]) == ["OpenEmitterRequest", "OpenIngestorRequest"]
    assert names[5:7] == ["AttachTransactionRequest", "CommandRequest"]
    lost = [body for name, body in requests(tap, 0) if name == "CommandRequest"][-1]
    again = [body for name, body in ordered if name == "CommandRequest"]
    assert command(again[0]) == command(lost)
    assert (lost.Query(), lost.ExpectedTransactionPosition()) == (CREATE.encode(), 1)
    # Unsent commands take their position from the latest outcome.
    assert [body.ExpectedTransactionPosition() for body in again] == [1, 2, 3]
    reference = lost.ExecutionReference().decode()
    assert count_executions(node, reference) == 1
    assert (count_forbidden_resends(node), counts(node)["forbidden_in_transaction"]) == (0, {})
