"""Producers: opening, credit, outcomes, suspension and restoration."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial
from typing import Any

import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi.enums import (
    Admission,
    BatchDefect,
    EndpointState,
    OpenRefusal,
    ProcessingFailure,
    ReopenReason,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
)
from nervix_ffi.errors import NotAdmitted, OutcomeUnknown, ProcessingFailed
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_requests,
    counts,
    eventually,
    node_with,
    timeouts_paused,
    wait,
)
from tests.support.endpoints import (
    FIELDS,
    GRAPH,
    consumer,
    count_forbidden_resends,
    describe,
    emitter,
    execute,
    ids,
    ingestor,
    override_reply,
    producer,
    rows,
)
from tests.support.messages import (
    MAY_HAVE_EFFECT,
)

pytestmark = pytest.mark.usefixtures("each_api")

MIB = 1 << 20

node = node_with(GRAPH)


@pytest.fixture
def quick(session: nervix_ffi.Session) -> nervix_ffi.Producer:
    """A producer whose batches complete at once."""
    return producer(session)


@pytest.fixture
def gated(session: nervix_ffi.Session) -> nervix_ffi.Producer:
    """A producer whose batches complete only when a consumer settles them."""
    return producer(session, "gated")


def suspend(node: LoopbackNode, name: str = "quick") -> None:
    node.control("suspend", domain=DOMAIN, ingestor=name)


def resume(node: LoopbackNode, name: str = "quick") -> None:
    node.control("resume", domain=DOMAIN, ingestor=name)


def disconnect(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    """Cut the connection and wait for the client to notice, so later calls use a new one."""
    with consumer(session) as watching:
        interruption = BackgroundCall(lambda: watching.next(timeout=TIMEOUT_S))
        wait(node, parked_reads=1)
        node.control("cut")
        with pytest.raises(nervix_ffi.InterruptedReadError):
            interruption.result()


# ---- opening


@pytest.mark.rule("P-1", "B-12")
def test_open_reports_contract(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    opened = producer(session, credit_batches=7, credit_bytes=3 * MIB)
    assert (opened.domain, opened.name, opened.generation) == (DOMAIN, "quick", 1)
    assert opened.grant == nervix_ffi.records.Grant(
        batches=7, bytes=3 * MIB, max_batch_rows=65_536, max_batch_bytes=3 * MIB
    )
    second = 1_000_000_000
    assert opened.policy == nervix_ffi.records.AckPolicy(
        nervix_ffi.enums.AckWindow.PARALLEL, 64, 60 * second, second // 100, second // 25
    )
    assert (opened.state, opened.admission) == (EndpointState.ACTIVE, Admission.OPEN)
    assert [(field.name, field.nullable, field.sensitive) for field in opened.schema.fields] == [
        ("id", False, False),
        ("note", True, False),
    ]
    assert producer(session, credit_bytes=32 * MIB - 3 * MIB).grant.max_batch_bytes == 4 * MIB - 256
    execute(node, "STOP;", ingestor("single", "quiet", window="SEQUENTIAL"), "START;")
    single = producer(session, "single")
    assert (single.policy.window, single.policy.outstanding, single.generation) == (
        nervix_ffi.enums.AckWindow.SEQUENTIAL,
        1,
        2,
    )


@pytest.mark.rule("P-1", "B-12")
def test_open_refusals(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    def refused(
        name: str = "quick", fields: str = FIELDS, domain: str = DOMAIN, **options: Any
    ) -> Any:
        with pytest.raises(nervix_ffi.RejectedError) as caught:
            session.open_producer(name, fields, domain=domain, timeout=TIMEOUT_S, **options)
        assert isinstance(caught.value, nervix_ffi.RejectedError)
        return caught.value.refusal

    assert refused(domain="nowhere") is OpenRefusal.DOMAIN_NOT_FOUND
    assert refused("nothing") is OpenRefusal.ENDPOINT_NOT_FOUND
    for fields in (
        "id U64",
        "id U64, note STRING",
        "id U32, note STRING OPTIONAL",
        "note STRING OPTIONAL, id U64",
        "id U64 SENSITIVE, note STRING OPTIONAL",
        "id U64, memo STRING OPTIONAL",
        "id U64, note STRING OPTIONAL, more BOOL",
        "id U64, note VEC<STRING> OPTIONAL",
    ):
        assert refused(fields=fields) is OpenRefusal.SCHEMA_MISMATCH
    execute(node, "STOP;")
    assert refused() is OpenRefusal.DOMAIN_STOPPED
    assert counts(node)["producers"] == 0


@pytest.mark.rule("P-1", "P-4")
def test_session_and_node_credit_limits(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    def refused(owner: nervix_ffi.Session) -> Any:
        with pytest.raises(nervix_ffi.RejectedError) as caught:
            producer(owner, credit_bytes=1024)
        return caught.value.refusal

    many = [producer(session, credit_batches=1, credit_bytes=1024) for _ in range(32)]
    assert refused(session) is OpenRefusal.TOO_MANY_ENDPOINTS
    for item in many:
        item.close(timeout=TIMEOUT_S)
    big = producer(session, credit_bytes=32 * MIB)
    assert refused(session) is OpenRefusal.SESSION_CAPACITY_EXHAUSTED
    others = [connect(node) for _ in range(4)]
    more = [producer(other, credit_bytes=32 * MIB) for other in others[:3]]
    assert refused(others[3]) is OpenRefusal.NODE_CAPACITY_EXHAUSTED
    # Closing a producer returns its credit.
    big.close(timeout=TIMEOUT_S)
    producer(session, credit_bytes=1024)
    del more
    for other in others:
        other.close()


#: The refusals that a correct client cannot cause here, by their name on the wire.
OTHER_REFUSALS = {
    "NotClientIngestor": OpenRefusal.NOT_CLIENT_ENDPOINT,
    "EndpointUnavailable": OpenRefusal.ENDPOINT_UNAVAILABLE,
    "InvalidLimits": OpenRefusal.INVALID_LIMITS,
    "InTransaction": OpenRefusal.IN_TRANSACTION,
}


@pytest.mark.rule("P-1", "B-12")
@pytest.mark.parametrize(("name", "refusal"), OTHER_REFUSALS.items())
def test_injected_open_refusals(
    node: LoopbackNode, session: nervix_ffi.Session, name: str, refusal: OpenRefusal
) -> None:
    override_reply(node, "OpenIngestorRequest", name)
    with pytest.raises(nervix_ffi.RejectedError) as caught:
        producer(session, retry=False)
    assert caught.value.refusal is refusal
    assert producer(session).send(rows(1), timeout=TIMEOUT_S).completed


@pytest.mark.rule("P-1", "P-4")
@pytest.mark.parametrize("credit", [(0, MIB), (1, 0), (1025, MIB), (2**32 - 1, 1)])
def test_invalid_credit_is_rejected_locally(
    node: LoopbackNode, session: nervix_ffi.Session, credit: tuple[int, int]
) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        producer(session, credit_batches=credit[0], credit_bytes=credit[1])
    assert count_requests(node, "OpenIngestorRequest") == 0


@pytest.mark.rule("P-2")
def test_frames_about_other_producers_are_ignored(
    node: LoopbackNode, session: nervix_ffi.Session, quick: nervix_ffi.Producer
) -> None:
    for frame in (
        {"what": "suspended"},
        {"what": "open"},
        {"what": "ended", "reason": "EndpointRemoved"},
    ):
        node.control("producer_frame", producer=987_654, **frame)
    assert quick.send(rows(1), timeout=TIMEOUT_S).completed
    assert (quick.state, quick.admission) == (EndpointState.ACTIVE, Admission.OPEN)


# ---- outcomes


@pytest.mark.rule("P-5")
def test_batch_completes_after_processing(
    node: LoopbackNode, session: nervix_ffi.Session, gated: nervix_ffi.Producer
) -> None:
    submission = gated.submit(rows(1, 2), timeout=TIMEOUT_S)
    wait(node, outstanding_batches=1)
    assert not submission.done()
    assert submission.outcome is None
    with consumer(session) as receiver:
        delivery = receiver.next(timeout=TIMEOUT_S)
        assert ids(delivery) == [1, 2]
        assert not submission.done(), "delivered is not processed"
        delivery.ack(timeout=TIMEOUT_S)
        outcome = submission.result(timeout=TIMEOUT_S)
    assert outcome == nervix_ffi.SubmissionOutcome(SubmissionResult.COMPLETED)
    assert gated.pending() == []


#: Injected replies and the outcomes expected for them.
OUTCOMES = {
    "MalformedBatch": BatchDefect.MALFORMED,
    "UnexpectedMessage": BatchDefect.UNEXPECTED_MESSAGE,
    "CompressedBatch": BatchDefect.COMPRESSED,
    "SchemaMismatch": BatchDefect.SCHEMA_MISMATCH,
    "NotOneBatch": BatchDefect.NOT_ONE_BATCH,
    "TooManyRows": BatchDefect.TOO_MANY_ROWS,
    "BatchTooLarge": BatchDefect.TOO_LARGE,
    "InvalidData": BatchDefect.INVALID_DATA,
    "Draining": SubmissionRefusal.DRAINING,
    "ProducerEnded": SubmissionRefusal.PRODUCER_ENDED,
    "CreditExceeded": SubmissionRefusal.CREDIT_EXCEEDED,
    "AckTimedOut": ProcessingFailure.ACK_TIMED_OUT,
    "Rejected": ProcessingFailure.REJECTED,
    "Interrupted": SubmissionUncertainty.INTERRUPTED,
    "OwnerLost": SubmissionUncertainty.OWNER_LOST,
}


@pytest.mark.rule("P-5", "B-14")
@pytest.mark.parametrize("name", OUTCOMES)
def test_failed_outcome_is_reported_not_retried(
    node: LoopbackNode, quick: nervix_ffi.Producer, name: str
) -> None:
    override_reply(node, "SubmitBatchRequest", name, message="injected failure")
    expected = OUTCOMES[name]
    submission = quick.submit(rows(1), timeout=TIMEOUT_S)
    kind, field = {
        BatchDefect: (NotAdmitted, "defect"),
        SubmissionRefusal: (NotAdmitted, "refusal"),
        ProcessingFailure: (ProcessingFailed, "failure"),
        SubmissionUncertainty: (OutcomeUnknown, "uncertainty"),
    }[type(expected)]
    with pytest.raises(kind, match="injected failure") as caught:
        submission.result(timeout=TIMEOUT_S)
    outcome = caught.value.outcome
    assert getattr(outcome, field) is expected
    assert outcome.message == "injected failure"
    assert not outcome.completed
    if isinstance(expected, BatchDefect):
        assert outcome.refusal is SubmissionRefusal.INVALID_BATCH
    assert (
        sum(value is not None for value in (outcome.refusal, outcome.failure, outcome.uncertainty))
        == 1
    )
    # The credit is returned and the producer remains usable.
    assert quick.send(rows(2), timeout=TIMEOUT_S).completed
    assert counts(node)["batches"] == {
        "received": 2,
        "resent": 0,
        "forbidden_resends": 0,
        "contents": 2,
    }


def stream(batch: pa.RecordBatch, batches: int = 1, **options: Any) -> bytes:
    """Return an Arrow IPC stream with ``batches`` copies of the batch."""
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema, options=pa.ipc.IpcWriteOptions(**options)) as writer:
        for _ in range(batches):
            writer.write_batch(batch)
    data: bytes = sink.getvalue().to_pybytes()
    return data


SCHEMA = pa.schema([pa.field("id", pa.uint64(), nullable=False), pa.field("note", pa.string())])


def to_batch(count: int) -> pa.RecordBatch:
    return pa.record_batch(
        [pa.array(range(count), pa.uint64()), pa.array(["x"] * count)], schema=SCHEMA
    )


def broken_text() -> bytes:
    """Return a stream containing invalid UTF-8."""
    data = bytearray(
        stream(pa.record_batch([pa.array([1], pa.uint64()), pa.array(["needle"])], schema=SCHEMA))
    )
    at = data.index(b"needle")
    data[at] = 0xFF
    return bytes(data)


def dictionary() -> bytes:
    note = pa.array(["x"]).dictionary_encode()
    fields = [SCHEMA.field("id"), pa.field("note", note.type)]
    return stream(pa.record_batch([pa.array([1], pa.uint64()), note], schema=pa.schema(fields)))


#: Invalid IPC streams and the defect that the server reports for each.
DEFECTS: dict[str, tuple[Callable[[], bytes], BatchDefect]] = {
    "no stream at all": (lambda: b"nothing", BatchDefect.MALFORMED),
    "cut short": (lambda: stream(to_batch(3))[:-9], BatchDefect.MALFORMED),
    "trailing bytes": (lambda: stream(to_batch(3)) + b"\0", BatchDefect.MALFORMED),
    "no batch": (lambda: stream(to_batch(3), 0), BatchDefect.NOT_ONE_BATCH),
    "two batches": (lambda: stream(to_batch(3), 2), BatchDefect.NOT_ONE_BATCH),
    "a dictionary": (dictionary, BatchDefect.UNEXPECTED_MESSAGE),
    "compressed": (lambda: stream(to_batch(2000), compression="lz4"), BatchDefect.COMPRESSED),
    "another type": (
        lambda: stream(
            to_batch(1).cast(
                pa.schema([pa.field("id", pa.int64(), nullable=False), SCHEMA.field("note")])
            )
        ),
        BatchDefect.SCHEMA_MISMATCH,
    ),
    "another name": (
        lambda: stream(to_batch(1).rename_columns(["id", "noted"])),
        BatchDefect.SCHEMA_MISMATCH,
    ),
    "a nullable key": (
        lambda: stream(
            to_batch(1).cast(pa.schema([pa.field("id", pa.uint64()), SCHEMA.field("note")]))
        ),
        BatchDefect.SCHEMA_MISMATCH,
    ),
    "field metadata": (
        lambda: stream(
            pa.RecordBatch.from_arrays(
                to_batch(1).columns,
                schema=pa.schema(
                    [SCHEMA.field("id").with_metadata({"a": "b"}), SCHEMA.field("note")]
                ),
            )
        ),
        BatchDefect.SCHEMA_MISMATCH,
    ),
    "too many rows": (lambda: stream(to_batch(65_537)), BatchDefect.TOO_MANY_ROWS),
    "no text": (broken_text, BatchDefect.INVALID_DATA),
}


@pytest.mark.rule("P-3", "B-13")
@pytest.mark.parametrize("name", DEFECTS)
def test_server_validates_raw_ipc(
    node: LoopbackNode, quick: nervix_ffi.Producer, name: str
) -> None:
    make, defect = DEFECTS[name]
    data = bytearray(make())
    submission = quick.submit(data, timeout=TIMEOUT_S)
    data[:] = bytes(len(data))  # The caller may reuse the buffer.
    outcome = submission.result(timeout=TIMEOUT_S, check=False)
    assert (outcome.refusal, outcome.defect) == (SubmissionRefusal.INVALID_BATCH, defect), outcome
    assert ("a list of dicts" in str(outcome)) == (defect is BatchDefect.MALFORMED)
    again = quick.submit(stream(to_batch(3)), timeout=TIMEOUT_S)
    assert again.result(timeout=TIMEOUT_S).completed


@pytest.mark.rule("P-5", "EC-4")
def test_rejection_fails_batch(
    node: LoopbackNode, session: nervix_ffi.Session, gated: nervix_ffi.Producer
) -> None:
    with consumer(session) as receiver:
        submission = gated.submit(rows(1), timeout=TIMEOUT_S)
        receiver.next(timeout=TIMEOUT_S).reject("not like this", timeout=TIMEOUT_S)
        with pytest.raises(ProcessingFailed) as caught:
            submission.result(timeout=TIMEOUT_S)
    assert caught.value.outcome.failure is ProcessingFailure.REJECTED
    caught.match(MAY_HAVE_EFFECT)


@pytest.mark.rule("P-5")
def test_unacknowledged_batch_times_out(node: LoopbackNode, gated: nervix_ffi.Producer) -> None:
    node.control("clock", frozen=True)
    submission = gated.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, outstanding_batches=1)
    node.control("clock", advance="1h")
    assert counts(node)["outstanding_batches"] == 1
    node.control("ack_timeout", domain=DOMAIN, ingestor="gated")
    assert (
        submission.result(timeout=TIMEOUT_S, check=False).failure is ProcessingFailure.ACK_TIMED_OUT
    )


@pytest.mark.rule("P-5")
def test_full_window_delays_admission(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    execute(node, "STOP;", ingestor("narrow", "watched", window="SEQUENTIAL"), "START;")
    feeding = producer(session, "narrow")
    submissions = [feeding.submit(rows(number), timeout=TIMEOUT_S) for number in range(3)]
    with consumer(session) as receiver:
        for _ in submissions:
            receiver.next(timeout=TIMEOUT_S).ack(timeout=TIMEOUT_S)
    assert [item.result(timeout=TIMEOUT_S).completed for item in submissions] == [True] * 3
    assert count_forbidden_resends(node) == 0


@pytest.mark.rule("C-8", "P-5")
def test_rejected_submission_is_not_admitted(
    node: LoopbackNode, quick: nervix_ffi.Producer
) -> None:
    node.control("reject", kind="SubmitBatchRequest", reason="InvalidRequest")
    with pytest.raises(NotAdmitted):
        quick.send(rows(1), timeout=TIMEOUT_S)
    assert quick.send(rows(2), timeout=TIMEOUT_S).completed
    assert count_requests(node, "SubmitBatchRequest") == 2


@pytest.mark.rule("P-7", "B-14")
def test_outcome_survives_abandoned_wait(node: LoopbackNode, quick: nervix_ffi.Producer) -> None:
    node.control("delay", kind="SubmitBatchRequest", when="after")
    submission = quick.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, held=1)
    with pytest.raises(nervix_ffi.DeadlineError):
        submission.result(timeout=0.05)
    cancel = nervix_ffi.CancelToken()
    cancel.trigger()
    with pytest.raises(nervix_ffi.CancelledError):
        submission.result(cancel=cancel)
    assert quick.pending() == [submission]
    node.control("release")
    assert submission.result(timeout=TIMEOUT_S).completed
    assert counts(node)["frames"]["in"].get("CancelRequest", 0) == 0


@pytest.mark.rule("B-4")
def test_message_keeps_its_nul(session: nervix_ffi.Session, gated: nervix_ffi.Producer) -> None:
    submission = gated.submit(rows(1), timeout=TIMEOUT_S)
    with consumer(session) as receiver:
        receiver.next(timeout=TIMEOUT_S).reject("before\0after", timeout=TIMEOUT_S)
    assert "before\0after" in submission.result(timeout=TIMEOUT_S, check=False).message


# ---- credit


@pytest.mark.rule("P-4", "B-14")
def test_credit_limits_batches_in_flight(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    node.control("delay", kind="SubmitBatchRequest", when="after", count=2)
    narrow = producer(session, credit_batches=2)
    first, second = (
        narrow.submit(rows(1), timeout=TIMEOUT_S),
        narrow.submit(rows(2), timeout=TIMEOUT_S),
    )
    with (
        timeouts_paused(),
        pytest.raises(nervix_ffi.DeadlineError, match=r"consumer.*credit_batches") as caught,
    ):
        narrow.submit(rows(3), timeout=0.05)
    assert caught.value.submission is None
    wait(node, batches={"exactly": 2})
    waiting = BackgroundCall(lambda: narrow.submit(rows(3), timeout=TIMEOUT_S))
    node.control("release")
    assert waiting.result().result(timeout=TIMEOUT_S).completed
    assert first.result().completed
    assert second.result(timeout=TIMEOUT_S).completed
    assert narrow.pending() == []
    assert counts(node)["batches"]["received"] == 3


@pytest.mark.rule("P-4", "B-14")
def test_unobserved_failures_are_reported_at_end(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    with producer(session, credit_batches=4) as narrow:
        for number in range(50):
            narrow.submit(rows(number), timeout=TIMEOUT_S)
    assert (narrow.pending(), counts(node)["batches"]["received"]) == ([], 50)
    override_reply(node, "SubmitBatchRequest", "AckTimedOut")
    with pytest.raises(ProcessingFailed), producer(session) as other:
        submission = other.submit(rows(50), timeout=TIMEOUT_S)
    assert submission.result(check=False).failure is ProcessingFailure.ACK_TIMED_OUT
    override_reply(node, "SubmitBatchRequest", "AckTimedOut", count=200)
    other = producer(session, credit_batches=2)
    sent = [other.submit(rows(number), timeout=TIMEOUT_S) for number in range(51, 251)]
    assert not any(submission.result(check=False).completed for submission in (sent[1], sent[-1]))
    with pytest.raises(ProcessingFailed, match="198") as caught:
        other.close(timeout=TIMEOUT_S)
    assert (caught.value.count, caught.value.submissions[:2]) == (198, (sent[0], sent[2]))
    assert len(caught.value.submissions) <= 100
    assert not sent[0].result(check=False).completed, "the outcome is still available"


@pytest.mark.rule("B-14")
def test_outcome_reaches_all_waiting_threads(session: nervix_ffi.Session) -> None:
    with producer(session) as sender:
        for number in range(30):
            submission = sender.submit(rows(number), timeout=TIMEOUT_S)
            waiting = [
                BackgroundCall(partial(submission.result, timeout=TIMEOUT_S)) for _ in range(4)
            ]
            assert {thread.result().completed for thread in waiting} == {True}


@pytest.mark.rule("P-4", "B-14")
def test_concurrent_submits_share_credit(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    batch = producer(session).batch([{"id": 1, "note": "x" * 4000}])
    with producer(session, credit_batches=10, credit_bytes=2 * len(batch.ipc)) as narrow:

        def submit() -> None:
            for _ in range(20):
                narrow.submit(batch, timeout=TIMEOUT_S)

        for thread in [BackgroundCall(submit) for _ in range(4)]:
            thread.result()


@pytest.mark.rule("P-4", "P-8")
def test_exceeded_credit_ends_producer(
    node: LoopbackNode, session: nervix_ffi.Session, quick: nervix_ffi.Producer
) -> None:
    """The refusal is injected, because a correct client never exceeds its credit."""
    node.control("end_producer", reason="ProtocolViolated")
    eventually(lambda: quick.state is EndpointState.REOPEN_REQUIRED)
    with pytest.raises(nervix_ffi.ReopenRequiredError) as caught:
        quick.send(rows(1), timeout=TIMEOUT_S)
    assert caught.value.reason is ReopenReason.PROTOCOL_VIOLATED


@pytest.mark.rule("P-3", "P-4")
def test_oversized_batch_is_not_sent(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    small = producer(session, credit_bytes=1024)
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="1024"):
        small.submit([{"id": 1, "note": "x" * 2000}])
    for data in (b"", bytes(1025)):
        with pytest.raises(nervix_ffi.InvalidArgumentError):
            small.submit(data)
    roomy = producer(session)
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"65,?536"):
        roomy.submit(to_batch(65_537))
    assert count_requests(node, "SubmitBatchRequest") == 0
    assert roomy.submit(to_batch(65_536)).result(timeout=TIMEOUT_S).completed


ONCE: dict[str, Callable[[pa.RecordBatch], Any]] = {
    "generator": lambda batch: (row for row in batch.to_pylist()),
    "iterator": lambda batch: iter(batch.to_pylist()),
    "reader": lambda batch: pa.Table.from_batches([batch, batch[:0]]).to_reader(),
}


@pytest.mark.rule("P-4", "B-14")
@pytest.mark.parametrize("name", ONCE)
def test_single_use_sources(quick: nervix_ffi.Producer, name: str) -> None:
    data = ONCE[name](to_batch(3))
    batch = quick.batch(data)
    assert batch.column("id").to_list() == [0, 1, 2]
    for call in (quick.submit, quick.send, quick.batch):
        with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"\[\]"):
            call(data)
    for _ in range(2):
        assert quick.send(batch, timeout=TIMEOUT_S).completed
    # An explicitly empty batch is valid.
    for empty in ([], pa.table(to_batch(0)), to_batch(0)):
        assert quick.send(empty, timeout=TIMEOUT_S).completed


# ---- suspension


@pytest.mark.rule("P-6")
def test_suspension_queues_new_batches(
    node: LoopbackNode, session: nervix_ffi.Session, quick: nervix_ffi.Producer
) -> None:
    suspend(node)
    eventually(lambda: quick.admission is Admission.SUSPENDED)
    queued = [quick.submit(rows(number), timeout=TIMEOUT_S) for number in range(3)]
    session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
    assert count_requests(node, "SubmitBatchRequest") == 0
    assert [item.done() for item in queued] == [False] * 3
    resume(node)
    assert [item.result(timeout=TIMEOUT_S).completed for item in queued] == [True] * 3
    assert quick.admission is Admission.OPEN


@pytest.mark.rule("P-6")
def test_outcomes_arrive_during_a_suspension(
    node: LoopbackNode, session: nervix_ffi.Session, gated: nervix_ffi.Producer
) -> None:
    submission = gated.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, outstanding_batches=1)
    suspend(node, "gated")
    with consumer(session) as receiver:
        receiver.next(timeout=TIMEOUT_S).ack(timeout=TIMEOUT_S)
    assert submission.result(timeout=TIMEOUT_S).completed


# ---- ends and restorations


@pytest.mark.rule("T-6")
@pytest.mark.parametrize(("status", "malformed"), [(11, True), (13, True), (14, False)])
def test_outcome_reports_a_malformed_frame(
    node: LoopbackNode, gated: nervix_ffi.Producer, status: int, malformed: bool
) -> None:
    node.control("cut", how="status", code=status, direction="in", kind="SubmitBatchRequest")
    outcome = gated.submit(rows(1), timeout=TIMEOUT_S).result(timeout=TIMEOUT_S, check=False)
    assert outcome.uncertainty is SubmissionUncertainty.SESSION_LOST
    assert outcome.malformed is malformed


@pytest.mark.rule("P-8", "B-14")
def test_disconnect_makes_sent_batches_unknown(
    node: LoopbackNode, session: nervix_ffi.Session, gated: nervix_ffi.Producer
) -> None:
    submission = gated.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, outstanding_batches=1)
    node.control("cut", how="abort")
    outcome = submission.result(timeout=TIMEOUT_S, check=False)
    assert (outcome.result, outcome.uncertainty) == (
        SubmissionResult.OUTCOME_UNKNOWN,
        SubmissionUncertainty.SESSION_LOST,
    )
    assert outcome.message
    again = gated.submit(rows(2), timeout=TIMEOUT_S)
    assert (gated.state, gated.admission) == (EndpointState.ACTIVE, Admission.OPEN)
    with consumer(session) as receiver:
        for expected in ([1], [2]):  # It was processed after all.
            delivery = receiver.next(timeout=TIMEOUT_S)
            assert ids(delivery) == expected
            delivery.ack(timeout=TIMEOUT_S)
    assert again.result(timeout=TIMEOUT_S).completed
    assert (count_forbidden_resends(node), counts(node)["batches"]["received"]) == (0, 2)


@pytest.mark.rule("P-8")
def test_disconnect_makes_queued_batches_not_admitted(
    node: LoopbackNode, session: nervix_ffi.Session, quick: nervix_ffi.Producer
) -> None:
    suspend(node)
    eventually(lambda: quick.admission is Admission.SUSPENDED)
    queued = quick.submit(rows(1), timeout=TIMEOUT_S)
    node.control("cut")
    outcome = queued.result(timeout=TIMEOUT_S, check=False)
    assert (outcome.result, outcome.refusal) == (
        SubmissionResult.NOT_ADMITTED,
        SubmissionRefusal.PRODUCER_ENDED,
    )
    resume(node)
    assert quick.send(rows(1), timeout=TIMEOUT_S).completed
    assert counts(node)["batches"] == {
        "received": 1,
        "resent": 0,
        "forbidden_resends": 0,
        "contents": 1,
    }


@pytest.mark.rule("P-8")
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
    quick: nervix_ffi.Producer,
    change: str,
    reason: ReopenReason,
) -> None:
    node.control("describe_otherwise", kind="OpenIngestorRequest", change=change)
    node.control("cut")
    wait(node, sessions_ended=1)
    eventually(lambda: quick.state is EndpointState.REOPEN_REQUIRED)
    with pytest.raises(nervix_ffi.ReopenRequiredError) as caught:
        quick.send(rows(1), timeout=TIMEOUT_S)
    assert caught.value.reason is reason
    assert (quick.state, caught.value.refusal) == (EndpointState.REOPEN_REQUIRED, None)
    # The mismatched attachment is released.
    wait(node, producers=0)
    assert count_requests(node, "SubmitBatchRequest") == 0
    assert quick.pending() == []
    quick.close(timeout=TIMEOUT_S)
    assert producer(session).send(rows(1), timeout=TIMEOUT_S).completed


@pytest.mark.rule("P-8", "B-16")
@pytest.mark.parametrize(
    ("name", "reason", "refusal"),
    [
        ("IngestorNotFound", ReopenReason.ENDPOINT_REMOVED, None),
        ("DomainNotFound", ReopenReason.ENDPOINT_REMOVED, None),
        ("DomainStopped", ReopenReason.DOMAIN_STOPPED, None),
        ("SchemaMismatch", ReopenReason.SCHEMA_CHANGED, None),
        ("NotClientIngestor", ReopenReason.CONTRACT_CHANGED, None),
        ("InvalidLimits", ReopenReason.REFUSED, OpenRefusal.INVALID_LIMITS),
    ],
)
def test_permanent_restoration_refusal_requires_reopen(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    quick: nervix_ffi.Producer,
    name: str,
    reason: ReopenReason,
    refusal: OpenRefusal | None,
) -> None:
    override_reply(node, "OpenIngestorRequest", name)
    node.control("cut")
    wait(node, sessions_ended=1)
    eventually(lambda: quick.state is EndpointState.REOPEN_REQUIRED)
    with pytest.raises(nervix_ffi.ReopenRequiredError) as caught:
        quick.send(rows(1), timeout=TIMEOUT_S)
    assert (caught.value.reason, caught.value.refusal) == (reason, refusal)


@pytest.mark.rule("P-6", "P-8")
@pytest.mark.parametrize("reason", ["Relocated", "OwnerLost", "ShuttingDown"])
def test_server_ended_producer_is_restored(
    node: LoopbackNode, session: nervix_ffi.Session, gated: nervix_ffi.Producer, reason: str
) -> None:
    submission = gated.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, outstanding_batches=1)
    node.control("end_producer", reason=reason)
    outcome = submission.result(timeout=TIMEOUT_S, check=False)
    assert outcome.result is SubmissionResult.OUTCOME_UNKNOWN
    assert outcome.uncertainty in (
        SubmissionUncertainty.INTERRUPTED,
        SubmissionUncertainty.OWNER_LOST,
    )
    # ProducerEnded follows the outcome (P-6). A batch sent between the two is not admitted.
    wait(node, frames={"in": {"OpenIngestorRequest": 2}})
    second = gated.submit(rows(2), timeout=TIMEOUT_S)
    with consumer(session) as receiver:
        for _ in range(2):
            receiver.next(timeout=TIMEOUT_S).ack(timeout=TIMEOUT_S)
    assert second.result(timeout=TIMEOUT_S).completed
    assert (count_requests(node, "OpenIngestorRequest"), count_forbidden_resends(node)) == (2, 0)
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("P-6", "P-8")
@pytest.mark.parametrize(
    ("statements", "reason"),
    [
        (["STOP;"], ReopenReason.DOMAIN_STOPPED),
        (["STOP;", "START;"], ReopenReason.DOMAIN_STOPPED),
        (["DROP INGESTOR gated;"], ReopenReason.ENDPOINT_REMOVED),
        (
            [f"CREATE SCHEMA later ({FIELDS});", "ALTER RELAY watched SET SCHEMA later;"],
            ReopenReason.CONTRACT_CHANGED,
        ),
    ],
)
def test_graph_change_ends_producer(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    gated: nervix_ffi.Producer,
    statements: list[str],
    reason: ReopenReason,
) -> None:
    submission = gated.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, outstanding_batches=1)
    execute(node, *statements)
    eventually(lambda: gated.state is EndpointState.REOPEN_REQUIRED)
    outcome = submission.result(timeout=TIMEOUT_S, check=False)
    assert outcome.uncertainty is SubmissionUncertainty.INTERRUPTED
    with pytest.raises(nervix_ffi.ReopenRequiredError) as caught:
        gated.submit(rows(2), timeout=TIMEOUT_S)
    assert caught.value.reason is reason
    gated.close(timeout=TIMEOUT_S)
    assert count_requests(node, "SubmitBatchRequest") == 1


@pytest.mark.rule("P-8")
def test_submit_timeout_applies_during_restoration(
    node: LoopbackNode, session: nervix_ffi.Session, quick: nervix_ffi.Producer
) -> None:
    node.control("accept", mode="refuse")
    disconnect(node, session)
    assert quick.state is EndpointState.INTERRUPTED
    with pytest.raises(nervix_ffi.DeadlineError):
        quick.submit(rows(1), timeout=0.1)
    waiting = BackgroundCall(lambda: quick.send(rows(2), timeout=TIMEOUT_S))
    node.control("accept", mode="accept")
    assert waiting.result().completed
    assert counts(node)["batches"] == {
        "received": 1,
        "resent": 0,
        "forbidden_resends": 0,
        "contents": 1,
    }


@pytest.mark.rule("P-8")
def test_close_waits_for_outcomes(
    node: LoopbackNode, session: nervix_ffi.Session, gated: nervix_ffi.Producer
) -> None:
    submission = gated.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, outstanding_batches=1)
    with pytest.raises(nervix_ffi.DeadlineError):
        gated.close(timeout=0.05)
    with pytest.raises(nervix_ffi.ClosedError):
        gated.submit(rows(2), timeout=TIMEOUT_S)
    closing = BackgroundCall(lambda: gated.close(timeout=TIMEOUT_S))
    with consumer(session) as receiver:
        receiver.next(timeout=TIMEOUT_S).ack(timeout=TIMEOUT_S)
    closing.result()
    assert submission.result(timeout=TIMEOUT_S).completed
    assert (
        gated.state,
        count_requests(node, "CloseIngestorRequest"),
        counts(node)["producers"],
    ) == (
        EndpointState.CLOSED,
        1,
        0,
    )
    gated.close(timeout=TIMEOUT_S)


@pytest.mark.rule("P-8", "B-14")
@pytest.mark.parametrize("other_thread_closes", [False, True])
def test_close_waits_for_batches_submitted_meanwhile(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    gated: nervix_ffi.Producer,
    other_thread_closes: bool,
) -> None:
    with consumer(session, credit_batches=2) as receiver:
        gated.submit(rows(1), timeout=TIMEOUT_S)
        first = receiver.next(timeout=TIMEOUT_S)
        closing = BackgroundCall(lambda: gated.close(timeout=TIMEOUT_S))
        assert closing.is_running_after(0.2)
        node.control("delay", kind="SubmitBatchRequest", when="after")
        late = gated.submit(rows(2), timeout=TIMEOUT_S)
        receiver.next(timeout=TIMEOUT_S).ack(timeout=TIMEOUT_S)
        wait(node, held=1)
        if other_thread_closes:
            with pytest.raises(nervix_ffi.DeadlineError):
                gated.close(timeout=0)
        first.ack(timeout=TIMEOUT_S)
        assert closing.is_running_after(0.2)
        node.control("release")
        closing.result()
        assert late.result(timeout=0).completed


@pytest.mark.rule("P-8")
@pytest.mark.parametrize("token", ["none", "over", "triggered"])
def test_abandoned_close_completes(
    node: LoopbackNode, quick: nervix_ffi.Producer, token: str
) -> None:
    if token == "none":
        with pytest.raises(KeyError), quick:
            raise KeyError
    elif token == "over":
        with contextlib.suppress(nervix_ffi.DeadlineError):  # The close may already be done.
            quick.close(timeout=0)
    else:
        cancel = nervix_ffi.CancelToken()
        cancel.trigger()
        with contextlib.suppress(nervix_ffi.CancelledError):
            quick.close(cancel=cancel)
    assert quick.state is EndpointState.CLOSED
    wait(node, producers=0)
    quick.close(timeout=TIMEOUT_S)


@pytest.mark.rule("P-8")
def test_close_during_restoration(
    node: LoopbackNode, session: nervix_ffi.Session, quick: nervix_ffi.Producer
) -> None:
    node.control("delay", kind="OpenIngestorRequest", when="after")
    disconnect(node, session)
    wait(node, held=1)
    assert quick.state is EndpointState.RESTORING
    waiting = BackgroundCall(lambda: quick.submit(rows(1), timeout=TIMEOUT_S))
    quick.close(timeout=TIMEOUT_S)
    with pytest.raises(nervix_ffi.ClosedError):
        waiting.result()
    node.control("release")
    wait(node, producers=0, frames={"in": {"CloseIngestorRequest": 1}})
    assert count_requests(node, "SubmitBatchRequest") == 0


@pytest.mark.rule("P-8")
def test_disconnect_completes_close(node: LoopbackNode, gated: nervix_ffi.Producer) -> None:
    submission = gated.submit(rows(1), timeout=TIMEOUT_S)
    wait(node, outstanding_batches=1)
    with pytest.raises(nervix_ffi.DeadlineError):
        gated.close(timeout=0)
    closing = BackgroundCall(lambda: gated.close(timeout=TIMEOUT_S))
    wait(node, frames={"in": {"CloseIngestorRequest": 1}})
    node.control("cut", how="abort")
    with pytest.raises(OutcomeUnknown):
        closing.result()
    assert (
        submission.result(timeout=TIMEOUT_S, check=False).uncertainty
        is SubmissionUncertainty.SESSION_LOST
    )
    assert gated.state is EndpointState.CLOSED


@pytest.mark.rule("B-2")
def test_producer_outlives_session_object(node: LoopbackNode) -> None:
    session = connect(node)
    opened = producer(session)
    session.close()
    assert opened.send(rows(1), timeout=TIMEOUT_S).completed
    opened.close(timeout=TIMEOUT_S)
    del opened
    wait(node, sessions=0, producers=0)


@pytest.mark.rule("P-4", "P-8", "EC-6")
def test_endpoints_retain_nothing_after_settlement(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    feeding = producer(session, "gated")
    receiver = consumer(session)
    submissions = [feeding.submit(rows(number), timeout=TIMEOUT_S) for number in range(8)]
    wait(node, outstanding_batches=8)
    assert describe(node, "INGESTOR gated")["outstanding batches"] == "8"
    assert describe(node, "EMITTER out")["consumers"] == "1"
    for _ in submissions:
        receiver.next(timeout=TIMEOUT_S).ack(timeout=TIMEOUT_S)
    for item in submissions:
        item.result(timeout=TIMEOUT_S)
    feeding.close(timeout=TIMEOUT_S)
    receiver.close(timeout=TIMEOUT_S)
    description = describe(node, "INGESTOR gated")
    assert (
        description["producers"],
        description["outstanding batches"],
        description["outstanding bytes"],
    ) == (
        "0",
        "0",
        "0",
    )
    description = describe(node, "EMITTER out")
    assert (description["consumers"], description["retained batches"]) == ("0", "0")


def test_detached_emitter_completes_batch_immediately(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    detached = emitter("later", "quiet").replace("TO SCHEMA", "DETACHED TO SCHEMA")
    execute(node, "STOP;", detached, "START;")
    assert producer(session).send(rows(1), timeout=TIMEOUT_S).completed
    with consumer(session, "later") as receiver:
        delivery = receiver.next(timeout=TIMEOUT_S)
        assert ids(delivery) == [1]
        delivery.ack(timeout=TIMEOUT_S)
