"""Producers and consumers: opening, outcomes and settlement."""

from __future__ import annotations

import pickle
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from nervix_ffi import CancelToken, Consumer, Delivery, Producer, Session, errors
from nervix_ffi._native.marshal import ERROR_CLASSES
from nervix_ffi._sync.endpoint import AckPolicy, Grant
from nervix_ffi.enums import (
    AckWindow,
    BatchDefect,
    EndpointState,
    ErrorKind,
    OpenRefusal,
    ProcessingFailure,
    ReopenReason,
    Settlement,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
)
from tests.abi.fake.support import (
    FIELDS,
    ROWS,
    answer_settlements,
    deliver,
    fake,
    resolve,
    signal_when_blocked,
    wait_until_blocked,
)
from tests.support import eventually


@pytest.mark.rule("B-12")
def test_endpoint_attributes(session: Session, producer: Producer) -> None:
    for endpoint in (producer, session.open_consumer("out", FIELDS, domain="lab")):
        assert (endpoint.domain, endpoint.generation) == ("lab", 1)
        assert endpoint.state is EndpointState.ACTIVE
        assert endpoint.grant == Grant(2, 8192, 16, 4096)
        assert endpoint.policy == AckPolicy(AckWindow.PARALLEL, 8, 60, 1, 2)
        assert endpoint.schema.names == ("id", "name", "secret")
        endpoint.close()
        assert endpoint.state is EndpointState.CLOSED
        assert "CLOSED" in repr(endpoint)


@pytest.mark.rule("B-12")
def test_open_errors(session: Session) -> None:
    for open_endpoint in (session.open_producer, session.open_consumer):
        with pytest.raises(errors.RejectedError) as caught:
            open_endpoint("refused", FIELDS)
        assert caught.value.refusal is OpenRefusal.DOMAIN_STOPPED
        for credit in ({"credit_batches": 0}, {"credit_bytes": 0}):
            with pytest.raises(errors.InvalidArgumentError):
                open_endpoint("x", FIELDS, **credit)
        with pytest.raises(errors.DeadlineError):
            open_endpoint("x", FIELDS, timeout=0)
        with pytest.raises(errors.InvalidArgumentError, match="U99"):
            open_endpoint("x", "id U99")
        with pytest.raises(errors.InvalidArgumentError):
            open_endpoint("x", "id " + "VEC<" * 40 + "U8" + ">" * 40)


@pytest.mark.rule("B-14")
@pytest.mark.parametrize(
    ("result", "error_class", "attribute", "causes"),
    [
        (SubmissionResult.NOT_ADMITTED, errors.NotAdmitted, "refusal", SubmissionRefusal),
        (SubmissionResult.NOT_ADMITTED, errors.NotAdmitted, "defect", BatchDefect),
        (SubmissionResult.PROCESSING_FAILED, errors.ProcessingFailed, "failure", ProcessingFailure),
        (
            SubmissionResult.OUTCOME_UNKNOWN,
            errors.OutcomeUnknown,
            "uncertainty",
            SubmissionUncertainty,
        ),
    ],
)
def test_failed_outcomes(
    session: Session,
    producer: Producer,
    result: SubmissionResult,
    error_class: type,
    attribute: str,
    causes: Any,
) -> None:
    for cause in causes:
        if cause is SubmissionRefusal.INVALID_BATCH:
            continue  # Covered by the defects.
        expected = {attribute: cause}
        if attribute == "defect":
            expected["refusal"] = SubmissionRefusal.INVALID_BATCH
        submission = producer.submit(ROWS)
        assert not submission.done()
        assert submission.outcome is None
        with pytest.raises(errors.DeadlineError):
            submission.result(timeout=0)

        resolve(session, submission.identity, cause)
        assert submission.done()
        with pytest.raises(error_class, match=cause.name) as caught:
            submission.result()
        assert isinstance(caught.value, errors.BatchFailed)
        outcome = submission.result(check=False)
        assert outcome is submission.outcome is caught.value.outcome
        assert not outcome.completed
        assert (outcome.result, outcome.message) == (result, "injected failure")
        for name in ("refusal", "defect", "failure", "uncertainty"):
            assert getattr(outcome, name) is expected.get(name)


@pytest.mark.rule("B-14")
def test_submission_holds_credit_until_collected(session: Session, producer: Producer) -> None:
    with pytest.raises(errors.InvalidArgumentError):
        producer.submit(b"")
    first, second = producer.submit(ROWS), producer.submit(b"a stream")
    with pytest.raises(errors.DeadlineError, match="credit"):
        producer.submit(ROWS, timeout=0.05)
    assert producer.pending() == [first, second]
    resolve(session, second.identity)
    assert second.result().completed
    assert second.result() is second.result()
    producer.submit(ROWS, timeout=5)
    del first, second
    assert [submission.identity for submission in producer.pending()] == [1, 3]
    resolve(session, identity=1)
    assert producer.submit(ROWS, timeout=5).identity == 4, "submit collects the oldest outcome"


def test_send_waits_for_outcome(session: Session, producer: Producer) -> None:
    def resolve_once_sent(identity: int, cause: SubmissionRefusal | None = None) -> None:
        eventually(producer.pending)
        resolve(session, identity, cause)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(resolve_once_sent, 1)
        assert producer.send(ROWS).completed
        pool.submit(resolve_once_sent, 2, SubmissionRefusal.BUSY)
        assert producer.send(producer.batch(ROWS), check=False).refusal is SubmissionRefusal.BUSY
    with pytest.raises(errors.DeadlineError) as caught:
        producer.send(ROWS, timeout=0.05)
    assert producer.pending() == [caught.value.submission]


@pytest.mark.rule("B-14")
def test_error_has_submission_only_if_sent(session: Session, producer: Producer) -> None:
    cancel = CancelToken()
    cancel.trigger()
    with pytest.raises(errors.InvalidArgumentError) as caught:
        producer.send([{"id": -1}])
    assert caught.value.submission is None
    with pytest.raises(errors.CancelledError) as caught:
        producer.send(ROWS, cancel=cancel)
    assert caught.value.submission is None
    with pytest.raises(errors.DeadlineError) as caught:
        producer.send(ROWS, timeout=0.05)
    assert (caught.value.submission.producer, caught.value.submission.identity) == (producer, 1)
    with pytest.raises(KeyboardInterrupt), signal_when_blocked():
        producer.send(ROWS)

    # Credit is exhausted, so these calls submit nothing.
    for call, data in ((producer.send, ROWS), (producer.submit, ROWS), (producer.submit, b"x")):
        with pytest.raises(errors.DeadlineError) as caught:
            call(data, timeout=0.05)
        assert caught.value.submission is None
    with pytest.raises(KeyboardInterrupt), signal_when_blocked():
        producer.send(ROWS)

    first, second = producer.pending()
    with pytest.raises(errors.DeadlineError) as caught:
        first.result(timeout=0.05)
    assert caught.value.submission is first
    assert pickle.loads(pickle.dumps(caught.value)).submission is None
    with pytest.raises(KeyboardInterrupt), signal_when_blocked():
        second.result()
    resolve(session, first.identity, SubmissionRefusal.BUSY)
    resolve(session, second.identity)
    with pytest.raises(errors.NotAdmitted) as caught:
        first.result()
    assert caught.value.submission is first
    assert second.result().completed


def test_invalid_data_is_not_sent(producer: Producer) -> None:
    for data in ("text", 7, {"id": 1}):
        with pytest.raises(TypeError, match=type(data).__name__):
            producer.submit(data)
    with pytest.raises(TypeError, match="row 0"):
        producer.submit([7])
    for rows, location in (
        ([{"id": 1, "secret": b""}, {"id": 2}], (1, "secret")),
        ([{"id": 1, "secret": b"", "nmae": "x"}], (0, "nmae")),
        ([{"id": 2**32, "secret": b""}], (0, "id")),
    ):
        with pytest.raises(errors.DataError) as caught:
            producer.submit(rows)
        assert (caught.value.row, caught.value.column) == location
    assert producer.pending() == []


@pytest.mark.rule("B-16")
@pytest.mark.parametrize("reason", list(ReopenReason))
def test_reopen_reason(
    session: Session, producer: Producer, consumer: Consumer, reason: ReopenReason
) -> None:
    session.execute(f"reopen {reason.value}")
    refusal = OpenRefusal.SCHEMA_MISMATCH if reason is ReopenReason.REFUSED else None
    for call in (lambda: producer.submit(ROWS), consumer.next, lambda: list(consumer)):
        with pytest.raises(errors.ReopenRequiredError) as caught:
            call()
        assert caught.value.reason is reason
        assert caught.value.refusal == refusal
    assert producer.state is consumer.state is EndpointState.REOPEN_REQUIRED


def test_producer_exit_raises_for_failed_batch(session: Session, producer: Producer) -> None:
    for cause in (None, ProcessingFailure.ACK_TIMED_OUT):
        resolve(session, producer.submit(ROWS).identity, cause)
    with pytest.raises(errors.ProcessingFailed), producer:
        pass
    assert producer.state is EndpointState.CLOSED
    assert producer.pending() == []
    with pytest.raises(errors.ClosedError):
        producer.submit(ROWS)


def test_producer_closes_on_exception(producer: Producer) -> None:
    with pytest.raises(KeyError), producer:
        raise KeyError
    assert producer.state is EndpointState.CLOSED


@pytest.mark.rule("B-15")
def test_batch_outlives_delivery(session: Session, consumer: Consumer, stream: bytes) -> None:
    delivery = deliver(session, consumer)
    assert delivery.identity == delivery.reference == bytes(15) + b"\x01"
    assert (delivery.source_relay, delivery.execution_now) == ("relay", -1)
    assert delivery.branch_fingerprint == bytes(32)
    batch = delivery.batch()
    view = batch.ipc
    assert view.readonly
    assert delivery.batch() is batch
    assert len(delivery) == len(batch) == 2
    assert delivery.rows() == batch.rows() == ROWS
    assert delivery.ack() is Settlement.CONFIRMED is delivery.settlement
    delivery.close()
    with pytest.raises(errors.ClosedError):
        delivery.ack()
    assert bytes(view) == bytes(batch.ipc) == stream


@pytest.mark.rule("B-15", "N-6")
def test_dropped_delivery_warns_without_settling(session: Session, consumer: Consumer) -> None:
    delivery = deliver(session, consumer)
    calls = fake.fake_executed()
    with pytest.warns(ResourceWarning, match=r"ack\(\)") as caught:
        del delivery
    assert len(caught) == 1
    assert fake.fake_executed() == calls


@pytest.mark.rule("B-15", "N-6")
@pytest.mark.filterwarnings("error")
def test_handled_delivery_does_not_warn(session: Session, consumer: Consumer) -> None:
    deliver(session, consumer).close()
    deliver(session, consumer).ack()
    deliver(session, consumer).retry()
    deliver(session, consumer).reject("invalid")
    with deliver(session, consumer) as delivery:
        delivery.rows()


@pytest.mark.rule("B-15", "EC-4")
@pytest.mark.parametrize("settlement", list(Settlement))
def test_unconfirmed_settlement_raises(
    session: Session, consumer: Consumer, settlement: Settlement
) -> None:
    answer_settlements(session, settlement)
    for settle in (Delivery.ack, Delivery.retry, partial(Delivery.reject, reason="invalid")):
        assert settle(deliver(session, consumer), check=False) is settlement
        if settlement is not Settlement.CONFIRMED:
            with pytest.raises(errors.SettlementFailed, match=settlement.name) as caught:
                settle(deliver(session, consumer))
            assert caught.value.settlement is settlement


@pytest.mark.rule("B-15", "EC-4")
def test_settlement_errors(session: Session, consumer: Consumer) -> None:
    delivery = deliver(session, consumer)
    for reason in ("", "x" * 1025, "\ud800"):
        with pytest.raises(errors.InvalidArgumentError):
            delivery.reject(reason)
    with pytest.raises(TypeError):
        delivery.reject(b"x")
    with pytest.raises(errors.DeadlineError):
        delivery.ack(timeout=0)
    assert delivery.settlement is None
    for kind in (ErrorKind.UNCERTAIN, ErrorKind.REJECTED):
        answer_settlements(session, kind)
        with pytest.raises(ERROR_CLASSES[kind]):
            delivery.ack()


@pytest.mark.rule("B-15")
def test_auto_settlement(session: Session) -> None:
    consumer = session.open_consumer("out", FIELDS)
    for settlement in (Settlement.CONFIRMED, Settlement.STALE_REFERENCE):
        answer_settlements(session, settlement)
        with deliver(session, consumer) as delivery:
            pass
        assert delivery.settlement is settlement

    # A failed retry must not mask the block's exception.
    with pytest.raises(KeyError), deliver(session, consumer) as delivery:
        raise KeyError
    assert delivery.settlement is Settlement.STALE_REFERENCE
    answer_settlements(session, ErrorKind.REJECTED)
    with pytest.raises(KeyError), deliver(session, consumer):
        raise KeyError


@pytest.mark.rule("B-15")
def test_auto_settlement_skips_handled_delivery(session: Session) -> None:
    consumer = session.open_consumer("out", FIELDS)
    with deliver(session, consumer) as delivery:
        calls = fake.fake_executed()
        delivery.reject("invalid")
    assert fake.fake_executed() == calls + 1
    with deliver(session, consumer) as delivery:
        delivery.close()
    assert delivery.settlement is None


@pytest.mark.rule("B-16")
def test_iteration_survives_interruption(session: Session, consumer: Consumer) -> None:
    session.execute("deliver 1")
    session.execute("interrupt")
    with pytest.raises(errors.InterruptedReadError):
        consumer.next()
    session.execute("interrupt")
    settlements = []

    def read() -> None:
        for delivery in consumer:
            settlements.append(delivery.ack())

    with ThreadPoolExecutor(1) as pool, consumer:
        reader = pool.submit(read)
        session.execute("deliver 1")
        eventually(lambda: len(settlements) == 2)
        wait_until_blocked()
        consumer.close()
        reader.result()
    with pytest.raises(errors.ClosedError):
        consumer.next()
