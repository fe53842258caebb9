"""Consumers: opening, reading, settling, redelivery and restoration."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import SettlementFailed
from nervix_ffi.enums import EndpointState, OpenRefusal, ProcessingFailure, ReopenReason, Settlement
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_requests,
    counts,
    node_with,
    timeouts_paused,
    wait,
)
from tests.support.endpoints import (
    FIELDS,
    GRAPH,
    consumer,
    describe,
    emitter,
    execute,
    ids,
    override_reply,
    producer,
    rows,
)

pytestmark = pytest.mark.usefixtures("each_api")

KIB = 1 << 10
MIB = 1 << 20
SECOND = 1_000_000_000

node = node_with(GRAPH)


@pytest.fixture
def feed(session: nervix_ffi.Session) -> nervix_ffi.Producer:
    """A producer for the emitter."""
    return producer(session, "gated")


@pytest.fixture
def receiver(session: nervix_ffi.Session) -> nervix_ffi.Consumer:
    """A consumer of the emitter."""
    return consumer(session)


def next_delivery(source: nervix_ffi.Consumer) -> nervix_ffi.Delivery:
    return source.next(timeout=TIMEOUT_S)


def next_after_interruption(source: nervix_ffi.Consumer) -> nervix_ffi.Delivery:
    """Expect an interruption, then return the next delivery."""
    with pytest.raises(nervix_ffi.InterruptedReadError):
        source.next(timeout=TIMEOUT_S)
    return source.next(timeout=TIMEOUT_S)


def ack_ids(delivery: nervix_ffi.Delivery) -> list[Any]:
    """Acknowledge a delivery and return its IDs."""
    received = ids(delivery)
    delivery.ack(timeout=TIMEOUT_S)
    return received


def settlements(node: LoopbackNode) -> int:
    return count_requests(node, "SettleEmitterBatchRequest")


# ---- opening


@pytest.mark.rule("EC-1", "B-12")
def test_open_reports_contract(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    opened = consumer(session, credit_batches=7, credit_bytes=3 * MIB)
    assert (opened.domain, opened.name, opened.generation, opened.state) == (
        DOMAIN,
        "out",
        1,
        EndpointState.ACTIVE,
    )
    assert opened.grant == nervix_ffi.records.Grant(
        batches=7, bytes=3 * MIB, max_batch_rows=16, max_batch_bytes=64 * KIB
    )
    assert opened.policy == nervix_ffi.records.AckPolicy(
        nervix_ffi.enums.AckWindow.PARALLEL, 64, 20 * SECOND, SECOND // 100, SECOND // 25
    )
    assert opened.schema.names == ("id", "note")


@pytest.mark.rule("EC-1", "B-12")
def test_open_refusals(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    def refused(
        name: str = "out", fields: str = FIELDS, domain: str = DOMAIN, **options: Any
    ) -> Any:
        with pytest.raises(nervix_ffi.RejectedError) as caught:
            session.open_consumer(name, fields, domain=domain, timeout=TIMEOUT_S, **options)
        return caught.value.refusal

    assert refused(domain="nowhere") is OpenRefusal.DOMAIN_NOT_FOUND
    assert refused("nothing") is OpenRefusal.ENDPOINT_NOT_FOUND
    assert refused("gated") is OpenRefusal.ENDPOINT_NOT_FOUND, "an ingestor is not an emitter"
    for fields in (
        "id U64",
        "id U64, note STRING",
        "note STRING OPTIONAL, id U64",
        "id U64 SENSITIVE, note STRING OPTIONAL",
    ):
        assert refused(fields=fields) is OpenRefusal.SCHEMA_MISMATCH
    # One batch of the emitter's maximum must fit.
    assert refused(credit_bytes=64 * KIB - 1) is OpenRefusal.INVALID_LIMITS
    execute(node, "STOP;")
    assert refused() is OpenRefusal.DOMAIN_STOPPED
    assert counts(node)["consumers"] == 0


@pytest.mark.rule("EC-1")
def test_session_and_node_credit_limits(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    def refused(owner: nervix_ffi.Session) -> Any:
        with pytest.raises(nervix_ffi.RejectedError) as caught:
            consumer(owner, credit_bytes=64 * KIB)
        return caught.value.refusal

    many = [consumer(session, credit_batches=1, credit_bytes=64 * KIB) for _ in range(32)]
    assert refused(session) is OpenRefusal.TOO_MANY_ENDPOINTS
    for item in many:
        item.close(timeout=TIMEOUT_S)
    big = consumer(session, credit_bytes=32 * MIB)
    assert refused(session) is OpenRefusal.SESSION_CAPACITY_EXHAUSTED
    others = [connect(node) for _ in range(4)]
    more = [consumer(other, credit_bytes=32 * MIB) for other in others[:3]]
    assert refused(others[3]) is OpenRefusal.NODE_CAPACITY_EXHAUSTED
    big.close(timeout=TIMEOUT_S)
    consumer(session, credit_bytes=64 * KIB)
    del more
    for other in others:
        other.close()


@pytest.mark.rule("EC-1", "B-12")
@pytest.mark.parametrize(
    ("name", "refusal"),
    [
        ("NotClientEmitter", OpenRefusal.NOT_CLIENT_ENDPOINT),
        ("EndpointUnavailable", OpenRefusal.ENDPOINT_UNAVAILABLE),
        ("InTransaction", OpenRefusal.IN_TRANSACTION),
    ],
)
def test_injected_open_refusals(
    node: LoopbackNode, session: nervix_ffi.Session, name: str, refusal: OpenRefusal
) -> None:
    override_reply(node, "OpenEmitterRequest", name)
    with pytest.raises(nervix_ffi.RejectedError) as caught:
        consumer(session, retry=False)
    assert caught.value.refusal is refusal
    assert consumer(session).state is EndpointState.ACTIVE


@pytest.mark.rule("EC-1")
@pytest.mark.parametrize("credit", [(0, MIB), (1, 0), (1025, MIB)])
def test_invalid_credit_is_rejected_locally(
    node: LoopbackNode, session: nervix_ffi.Session, credit: tuple[int, int]
) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        consumer(session, credit_batches=credit[0], credit_bytes=credit[1])
    assert count_requests(node, "OpenEmitterRequest") == 0


# ---- reading


@pytest.mark.rule("EC-3", "B-15")
def test_delivery_attributes(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer
) -> None:
    expected: list[dict[str, Any]] = [{"id": 1, "note": "one"}, {"id": 2, "note": None}]
    feed.submit(expected, timeout=TIMEOUT_S)
    delivery = next_delivery(receiver)
    assert (len(delivery.identity), len(delivery.reference)) == (16, 16)
    assert (delivery.source_relay, len(delivery), delivery.branch_fingerprint) == (
        "watched",
        2,
        None,
    )
    assert delivery.execution_now > 1_700_000_000 * SECOND
    assert delivery.rows() == expected == delivery.to_arrow().to_pylist()
    assert delivery.to_arrow().schema.names == ["id", "note"], "metadata is not a column"
    delivery.ack(timeout=TIMEOUT_S)


@pytest.mark.rule("EC-3")
def test_branch_fingerprints(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    execute(
        node,
        "STOP;",
        "CREATE SCHEMA note_key (note STRING);",
        "CREATE SCHEMA noted (id U64, note STRING);",
        "CREATE PARAMETRIZER by_note SCHEMA note_key TTL 5m;",
        "CREATE RELAY branched SCHEMA noted BRANCHED BY by_note;",
        "CREATE CLIENT PRODUCER INGESTOR splitting FROM SCHEMA noted"
        " MODE ACK PARALLEL MAX 8 ACK TIMEOUT 60s RETRY POLICY BACKOFF 10ms"
        " MAX 40ms ON QUIESCE SUSPEND TIMESTAMP NOW TO branched INHERIT ALL"
        " BRANCHED BY by_note SET note = message.note"
        " FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;",
        emitter("split", "branched", schema="noted"),
        "START;",
    )
    fields = "id U64, note STRING"
    feeding = session.open_producer("splitting", fields, timeout=TIMEOUT_S)
    reading = session.open_consumer("split", fields, timeout=TIMEOUT_S)
    submission = feeding.submit(
        [{"id": number, "note": "ab"[number % 2]} for number in range(4)], timeout=TIMEOUT_S
    )
    received: dict[Any, list[Any]] = {}
    for _ in range(2):
        delivery = next_delivery(reading)
        assert delivery.branch_fingerprint is not None
        assert len(delivery.branch_fingerprint) == 32
        assert b"a" not in (delivery.branch_fingerprint, delivery.identity)
        (note,) = {row["note"] for row in delivery.rows()}
        received[note] = [delivery.branch_fingerprint, ids(delivery)]
        delivery.ack(timeout=TIMEOUT_S)
    assert {note: numbers for note, (_, numbers) in received.items()} == {"a": [0, 2], "b": [1, 3]}
    assert received["a"][0] != received["b"][0]
    assert submission.result(timeout=TIMEOUT_S).completed


@pytest.mark.rule("EC-2")
def test_abandoned_read_is_reused(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer
) -> None:
    with timeouts_paused(), pytest.raises(nervix_ffi.DeadlineError):
        receiver.next(timeout=0.05)
    wait(node, parked_reads=1)
    feed.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, frames={"out": {"ReadEmitterBatchOutcome": 1}})
    assert count_requests(node, "ReadEmitterBatchRequest") == 1
    assert ack_ids(next_delivery(receiver)) == [1]
    assert count_requests(node, "CancelRequest") == 0


def test_consumers_compete(
    node: LoopbackNode, session: nervix_ffi.Session, feed: nervix_ffi.Producer
) -> None:
    with connect(node) as another:
        readers = [consumer(session), consumer(another)]
        submissions = [feed.submit(rows(number), timeout=TIMEOUT_S) for number in range(8)]
        received: list[list[Any]] = [[], []]
        for turn in range(8):
            delivery = next_delivery(readers[turn % 2])
            received[turn % 2] += ids(delivery)
            delivery.ack(timeout=TIMEOUT_S)
        assert sorted(received[0] + received[1]) == list(range(8))
        assert [item.result(timeout=TIMEOUT_S).completed for item in submissions] == [True] * 8


# ---- settling


@pytest.mark.rule("EC-4", "EC-5", "B-15")
def test_retry_redelivers_same_batch(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer
) -> None:
    submission = feed.submit(rows(1, 2), timeout=TIMEOUT_S)
    first = next_delivery(receiver)
    assert first.retry(timeout=TIMEOUT_S) is Settlement.CONFIRMED
    second = next_delivery(receiver)
    assert second.identity == first.identity
    assert second.reference != first.reference
    assert bytes(second.batch().ipc) == bytes(first.batch().ipc)
    assert (len(second), second.source_relay, second.execution_now) == (
        len(first),
        first.source_relay,
        first.execution_now,
    )
    with pytest.raises(SettlementFailed) as caught:
        first.ack(timeout=TIMEOUT_S)
    assert caught.value.settlement is Settlement.STALE_REFERENCE
    assert not submission.done()
    assert second.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED
    assert submission.result(timeout=TIMEOUT_S).completed


@pytest.mark.rule("EC-4")
def test_ack_is_idempotent(feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer) -> None:
    submission = feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = next_delivery(receiver)
    assert delivery.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED
    assert delivery.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED
    assert submission.result(timeout=TIMEOUT_S).completed


@pytest.mark.rule("EC-4")
def test_reject_prevents_redelivery(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer
) -> None:
    submission = feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = next_delivery(receiver)
    assert delivery.reject("ü" * 512, timeout=TIMEOUT_S) is Settlement.CONFIRMED
    assert submission.result(timeout=TIMEOUT_S, check=False).failure is ProcessingFailure.REJECTED
    feed.submit(rows(2), timeout=TIMEOUT_S)
    assert ack_ids(next_delivery(receiver)) == [2]


@pytest.mark.rule("EC-4", "B-15")
@pytest.mark.parametrize("reason", ["", "x" * 1025, "ü" * 513, "\ud800"])
def test_invalid_reject_reason_is_not_sent(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer, reason: str
) -> None:
    feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = next_delivery(receiver)
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        delivery.reject(reason, timeout=TIMEOUT_S)
    assert settlements(node) == 0
    assert delivery.settlement is None
    assert delivery.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED


@pytest.mark.rule("EC-4", "B-15")
@pytest.mark.parametrize(
    ("name", "settlement"),
    [
        ("StaleReference", Settlement.STALE_REFERENCE),
        ("WrongConsumer", Settlement.WRONG_CONSUMER),
        ("InvalidReason", Settlement.INVALID_REASON),
        ("ConsumerEnded", Settlement.CONSUMER_ENDED),
    ],
)
def test_settlement_failures(
    node: LoopbackNode,
    feed: nervix_ffi.Producer,
    receiver: nervix_ffi.Consumer,
    name: str,
    settlement: Settlement,
) -> None:
    feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = next_delivery(receiver)
    override_reply(node, "SettleEmitterBatchRequest", name, count=2)
    with pytest.raises(SettlementFailed, match=settlement.name) as caught:
        delivery.reject("no", timeout=TIMEOUT_S)
    assert caught.value.settlement is settlement is delivery.settlement
    assert delivery.ack(timeout=TIMEOUT_S, check=False) is settlement
    assert delivery.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED is delivery.settlement


@pytest.mark.rule("EC-5", "B-15")
def test_redelivery_after_ack_timeout(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer
) -> None:
    node.control("clock", frozen=True)
    feed.submit(rows(1), timeout=TIMEOUT_S)
    first = next_delivery(receiver)
    reading = BackgroundCall(lambda: next_delivery(receiver))
    wait(node, parked_reads=1)
    node.control("clock", advance="19s")
    assert counts(node)["parked_reads"] == 1
    node.control("clock", advance="2s")
    second = reading.result()
    assert (second.identity, bytes(second.batch().ipc)) == (
        first.identity,
        bytes(first.batch().ipc),
    )
    assert second.reference != first.reference
    assert first.ack(timeout=TIMEOUT_S, check=False) is Settlement.STALE_REFERENCE
    assert second.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED


@pytest.mark.rule("EC-6", "EC-5", "B-16")
def test_disconnect_revokes_deliveries(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer
) -> None:
    feed.submit(rows(1), timeout=TIMEOUT_S)
    first = next_delivery(receiver)
    node.control("cut", how="abort")
    wait(node, sessions_ended=1)
    second = next_after_interruption(receiver)
    assert (second.identity, bytes(second.batch().ipc)) == (
        first.identity,
        bytes(first.batch().ipc),
    )
    assert second.reference != first.reference
    settles: list[Callable[[], object]] = [first.ack, first.retry, lambda: first.reject("why")]
    for settle in settles:
        with pytest.raises(nervix_ffi.RejectedError):
            settle()
    assert settlements(node) == 0
    assert second.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED
    assert first.rows() == second.rows(), "a revoked delivery is still readable"


@pytest.mark.rule("EC-3", "EC-5", "B-16")
def test_server_ended_attachment_is_restored(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer
) -> None:
    feed.submit(rows(1), timeout=TIMEOUT_S)
    first = next_delivery(receiver)
    reading = BackgroundCall(lambda: next_delivery(receiver))
    wait(node, parked_reads=1)
    node.control("end_consumer")
    with pytest.raises(nervix_ffi.InterruptedReadError):
        reading.result()
    with pytest.raises(nervix_ffi.RejectedError):
        first.ack(timeout=TIMEOUT_S)
    second = next_delivery(receiver)
    assert second.identity == first.identity
    assert counts(node)["sessions"]["opened"] == 1
    second.ack(timeout=TIMEOUT_S)


@pytest.mark.rule("EC-4")
def test_settlement_reports_consumer_ended(
    node: LoopbackNode, feed: nervix_ffi.Producer, receiver: nervix_ffi.Consumer
) -> None:
    feed.submit(rows(1), timeout=TIMEOUT_S)
    first = next_delivery(receiver)
    # Once the client knows of the end, it no longer sends the settlement.
    node.control("delay", kind="SettleEmitterBatchRequest", when="before")
    settling = BackgroundCall(lambda: first.ack(timeout=TIMEOUT_S, check=False))
    wait(node, held=1)
    node.control("end_consumer")
    node.control("release")
    assert settling.result() is Settlement.CONSUMER_ENDED
    again = next_after_interruption(receiver)
    assert again.identity == first.identity
    again.ack(timeout=TIMEOUT_S)


@pytest.mark.rule("EC-6")
def test_close_releases_unsettled_deliveries(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    feed: nervix_ffi.Producer,
) -> None:
    receiver = consumer(session, credit_batches=2)
    submissions = [feed.submit(rows(number), timeout=TIMEOUT_S) for number in range(3)]
    unsettled = [next_delivery(receiver), next_delivery(receiver)]
    over = nervix_ffi.CancelToken()
    over.trigger()
    with pytest.raises(nervix_ffi.CancelledError):
        receiver.next(cancel=over)
    receiver.close(timeout=TIMEOUT_S)
    assert receiver.state is EndpointState.CLOSED
    with pytest.raises(nervix_ffi.ClosedError):
        receiver.next(timeout=TIMEOUT_S)
    assert list(receiver) == []
    with pytest.raises(nervix_ffi.RejectedError):
        unsettled[0].ack(timeout=TIMEOUT_S)
    assert settlements(node) == 0
    other = consumer(session, credit_batches=3)
    received = [next_delivery(other) for _ in range(3)]
    assert {item.identity for item in unsettled} <= {item.identity for item in received}
    assert sorted(number for item in received for number in ids(item)) == [0, 1, 2]
    for delivery in unsettled:
        delivery.close()
    for delivery in received:
        delivery.ack(timeout=TIMEOUT_S)
    assert [item.result(timeout=TIMEOUT_S).completed for item in submissions] == [True] * 3
    other.close(timeout=TIMEOUT_S)
    assert describe(node, "EMITTER out")["retained batches"] == "0"


@pytest.mark.rule("EC-6")
def test_close_ends_pending_read(node: LoopbackNode, receiver: nervix_ffi.Consumer) -> None:
    reading = BackgroundCall(lambda: next_delivery(receiver))
    looping = BackgroundCall(lambda: list(receiver))
    wait(node, parked_reads=1)
    receiver.close(timeout=TIMEOUT_S)
    with pytest.raises(nervix_ffi.ClosedError):
        reading.result()
    assert looping.result() == []
    wait(node, consumers=0, parked_reads=0)


# ---- restoration


@pytest.mark.rule("EC-5", "B-16")
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("Generation", ReopenReason.GENERATION_CHANGED),
        ("Fields", ReopenReason.SCHEMA_CHANGED),
        ("Contract", ReopenReason.CONTRACT_CHANGED),
    ],
)
def test_changed_contract_requires_reopen(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    receiver: nervix_ffi.Consumer,
    change: str,
    reason: ReopenReason,
) -> None:
    node.control("describe_otherwise", kind="OpenEmitterRequest", change=change)
    node.control("cut")
    wait(node, sessions_ended=1)
    with pytest.raises(nervix_ffi.InterruptedReadError):
        next_delivery(receiver)
    with pytest.raises(nervix_ffi.ReopenRequiredError) as caught:
        next_delivery(receiver)
    assert (caught.value.reason, caught.value.refusal) == (reason, None)
    wait(node, consumers=0)
    assert count_requests(node, "ReadEmitterBatchRequest") == 0
    receiver.close(timeout=TIMEOUT_S)


@pytest.mark.rule("EC-5", "B-16")
@pytest.mark.parametrize(
    ("name", "reason", "refusal"),
    [
        ("EmitterNotFound", ReopenReason.ENDPOINT_REMOVED, None),
        ("DomainStopped", ReopenReason.DOMAIN_STOPPED, None),
        ("SchemaMismatch", ReopenReason.SCHEMA_CHANGED, None),
        ("InvalidLimits", ReopenReason.REFUSED, OpenRefusal.INVALID_LIMITS),
    ],
)
def test_permanent_restoration_refusal_requires_reopen(
    node: LoopbackNode,
    receiver: nervix_ffi.Consumer,
    name: str,
    reason: ReopenReason,
    refusal: OpenRefusal | None,
) -> None:
    override_reply(node, "OpenEmitterRequest", name)
    node.control("cut")
    wait(node, sessions_ended=1)
    with pytest.raises(nervix_ffi.InterruptedReadError):
        next_delivery(receiver)
    with pytest.raises(nervix_ffi.ReopenRequiredError) as caught:
        next_delivery(receiver)
    assert (caught.value.reason, caught.value.refusal) == (reason, refusal)


@pytest.mark.rule("EC-5", "B-16")
@pytest.mark.parametrize(
    ("statements", "reason"),
    [
        (["STOP;"], ReopenReason.DOMAIN_STOPPED),
        (["STOP;", "START;"], ReopenReason.GENERATION_CHANGED),
        (["DROP EMITTER out;"], ReopenReason.ENDPOINT_REMOVED),
    ],
)
def test_graph_change_ends_consumer(
    node: LoopbackNode, receiver: nervix_ffi.Consumer, statements: list[str], reason: ReopenReason
) -> None:
    reading = BackgroundCall(lambda: next_delivery(receiver))
    wait(node, parked_reads=1)
    # The reason depends on the graph at the time of the reopen, so it must wait for the change.
    node.control("delay", kind="OpenEmitterRequest", when="before")
    execute(node, *statements)
    with pytest.raises(nervix_ffi.InterruptedReadError):
        reading.result()
    wait(node, held=1)
    node.control("release")
    with pytest.raises(nervix_ffi.ReopenRequiredError) as caught:
        next_delivery(receiver)
    assert caught.value.reason is reason


@pytest.mark.rule("EC-2", "EC-6")
def test_consumer_outlives_session_object(node: LoopbackNode, feed: nervix_ffi.Producer) -> None:
    session = connect(node)
    reading = consumer(session)
    session.close()
    feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = next_delivery(reading)
    reading.close(timeout=TIMEOUT_S)
    # The delivery keeps the session alive. Its consumer is closed, so it is redelivered.
    assert ids(delivery) == [1]
    delivery.close()
    del reading, delivery
    wait(node, sessions={"exactly": 1}, consumers=0)


# ---- automatic settlement


@pytest.mark.rule("B-15")
def test_auto_settles_on_block_exit(
    node: LoopbackNode, session: nervix_ffi.Session, feed: nervix_ffi.Producer
) -> None:
    submission = feed.submit(rows(1), timeout=TIMEOUT_S)
    with consumer(session) as reading:
        with pytest.raises(KeyError), next_delivery(reading) as first:
            raise KeyError
        with next_delivery(reading) as second:
            assert second.identity == first.identity
    assert second.settlement is Settlement.CONFIRMED
    assert submission.result(timeout=TIMEOUT_S).completed


@pytest.mark.rule("B-15", "EC-5")
@pytest.mark.parametrize("end", [KeyError, KeyboardInterrupt])
def test_auto_retry_continues_in_background(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    feed: nervix_ffi.Producer,
    end: type[BaseException],
) -> None:
    node.control("clock", frozen=True)
    feed.submit(rows(1), timeout=TIMEOUT_S)
    with consumer(session) as reading:
        first = next_delivery(reading)
        node.control("delay", kind="SettleEmitterBatchRequest", when="before")
        begun = time.monotonic()
        with pytest.raises(end), first:
            raise end
        assert time.monotonic() - begun >= 0.9
        assert (settlements(node), count_requests(node, "CancelRequest")) == (1, 0)
        node.control("release")
        wait(node, frames={"out": {"SettleEmitterBatchOutcome": 1}})
        node.control("clock", advance="1s")  # Well below the 20 s ack timeout.
        with next_delivery(reading) as second:
            assert second.identity == first.identity


@pytest.mark.rule("B-15")
def test_delivery_outside_a_block_is_not_settled(
    node: LoopbackNode, session: nervix_ffi.Session, feed: nervix_ffi.Producer
) -> None:
    feed.submit(rows(1), timeout=TIMEOUT_S)
    with consumer(session) as receiver:
        delivery = next_delivery(receiver)
        delivery.rows()
        delivery.close()
        assert settlements(node) == 0


#: Faults injected between a delivery and its acknowledgement.
FAULTS: list[Callable[[LoopbackNode, nervix_ffi.Delivery], object]] = [
    lambda node, _: node.control("cut", how="abort"),
    lambda node, _: node.control("end_consumer"),
    lambda _, delivery: delivery.retry(timeout=TIMEOUT_S, check=False),
    lambda node, _: node.control(
        "cut", direction="in", kind="SettleEmitterBatchRequest", when="before", how="abort"
    ),
]


@pytest.mark.rule("B-15", "B-16")
def test_auto_settling_loop_survives_failed_acks(
    node: LoopbackNode, session: nervix_ffi.Session, feed: nervix_ffi.Producer
) -> None:
    seen: list[int] = []
    for number in range(len(FAULTS)):
        feed.submit(rows(number), timeout=TIMEOUT_S)
    with consumer(session) as receiver:
        for delivery in receiver:
            with delivery:
                (number,) = ids(delivery)
                seen.append(number)
                if seen.count(number) == 1:
                    with suppress(
                        nervix_ffi.RejectedError
                    ):  # An earlier fault may have ended a delivery that was read ahead.
                        FAULTS[number](node, delivery)
            if all(seen.count(number) >= 2 for number in range(len(FAULTS))):
                break  # Every batch was redelivered.
