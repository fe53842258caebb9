"""Reporting and recovery of unknown outcomes."""

from __future__ import annotations

import re
import signal
from collections.abc import Callable

import pytest

import nervix_ffi
from nervix_ffi._native.marshal import ERROR_CLASSES
from nervix_ffi.enums import (
    ErrorKind,
    EventKind,
    Origin,
    Settlement,
    SubmissionResult,
    SubmissionUncertainty,
)
from nervix_ffi.testing import LoopbackNode
from tests.conformance.wire.writer import encoded, server_frame
from tests.support import (
    REQUEST_TIMEOUT_S,
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    count_requests,
    counts,
    is_gap,
    next_event,
    node_with,
    timeouts_paused,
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
from tests.support.messages import (
    CLAIMS_CERTAINTY,
    MAY_BE_SETTLED,
    MAY_HAVE_EFFECT,
    NO_EFFECT,
    NOT_SENT,
)

pytestmark = [pytest.mark.usefixtures("generated"), pytest.mark.usefixtures("each_api")]

CREATE = "CREATE SCHEMA made (id U32);"

BEFORE, AFTER = 0, 1

node = node_with(COMBINED_GRAPH)

# ---- commands: each scenario interrupts a call and returns its error


def cut_and_refuse(node: LoopbackNode, **cut: str) -> None:
    """Cut the connection at a frame, and refuse reconnects."""
    node.control("cut", how="abort", **cut)
    node.control("accept", mode="refuse")


def capture_error(call: Callable[[], object]) -> nervix_ffi.Error:
    with pytest.raises(nervix_ffi.Error) as caught:
        call()
    return caught.value


def deadline(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control("delay", when="after")
    return capture_error(lambda: execution.run(timeout=0.5))


def deadline_before(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control("delay", when="before")
    return capture_error(lambda: execution.run(timeout=0.5))


def cancel(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control("delay", when="after")
    token = nervix_ffi.CancelToken()
    call = BackgroundCall(lambda: execution.run(cancel=token))
    wait(node, held=1)
    token.trigger()
    return capture_error(call.result)


def lost(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    cut_and_refuse(node, direction="out", when="before", kind="CommandOutcome")
    return capture_error(lambda: execution.run(timeout=TIMEOUT_S))


def lost_before(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    cut_and_refuse(node, direction="in", when="before", kind="CommandRequest")
    return capture_error(lambda: execution.run(timeout=TIMEOUT_S))


def never_answered(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control("drop_reply", kind="CommandRequest", count=1000)
    return capture_error(lambda: execution.run(timeout=TIMEOUT_S))


def silent(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control("delay", when="after")
    call = BackgroundCall(lambda: execution.run(timeout=TIMEOUT_S))
    wait(node, held=1)
    node.control("silence")
    node.control("accept", mode="stall")
    return capture_error(call.result)


def unknown(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control(
        "disposition",
        disposition="OutcomeUnknown",
        execute=True,
        count=1000,
        message="the leader changed",
    )
    return capture_error(lambda: execution.run(timeout=TIMEOUT_S))


def unknown_not_applied(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control(
        "disposition",
        disposition="OutcomeUnknown",
        execute=False,
        count=1000,
        message="the leader changed",
    )
    return capture_error(lambda: execution.run(timeout=TIMEOUT_S))


def too_large(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control("reject", reason="ReplyTooLarge")
    return capture_error(lambda: execution.run(timeout=TIMEOUT_S))


def retry_refused(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    # The first attempt took effect, even though the retry is refused.
    node.control("cut", how="abort", direction="out", when="before", kind="CommandOutcome")
    node.control("reject", reason="InvalidRequest", nth=2)
    return capture_error(lambda: execution.run(timeout=TIMEOUT_S))


def malformed(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    node.control("corrupt", kind="CommandOutcome", what="truncated")
    node.control("accept", mode="refuse")
    return capture_error(lambda: execution.run(timeout=TIMEOUT_S))


def cancelled_by_the_server(
    node: LoopbackNode, execution: nervix_ffi.Execution, stage: int
) -> nervix_ffi.Error:
    node.control("delay", when="after" if stage == AFTER else "before")
    call = BackgroundCall(lambda: execution.run(timeout=TIMEOUT_S))
    wait(node, held=1)
    reply = ("Reply", {"request_id": 1, "body": ("RequestCancelled", {"stage": stage})})
    node.control("inject", frame=encoded(server_frame(reply)))
    return capture_error(call.result)


def cancelled_before(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    return cancelled_by_the_server(node, execution, BEFORE)


def cancelled_after(node: LoopbackNode, execution: nervix_ffi.Execution) -> nervix_ffi.Error:
    return cancelled_by_the_server(node, execution, AFTER)


Scenario = Callable[[LoopbackNode, nervix_ffi.Execution], nervix_ffi.Error]

#: (scenario, error kind, times executed, message pattern)
SCENARIOS: list[tuple[Scenario, ErrorKind, int, str]] = [
    (deadline, ErrorKind.DEADLINE, 1, MAY_HAVE_EFFECT),
    (deadline_before, ErrorKind.DEADLINE, 0, MAY_HAVE_EFFECT),
    (cancel, ErrorKind.CANCELLED, 1, MAY_HAVE_EFFECT),
    (lost, ErrorKind.UNCERTAIN, 1, MAY_HAVE_EFFECT),
    (lost_before, ErrorKind.UNCERTAIN, 0, MAY_HAVE_EFFECT),
    (never_answered, ErrorKind.UNCERTAIN, 1, MAY_HAVE_EFFECT),
    (silent, ErrorKind.UNCERTAIN, 1, MAY_HAVE_EFFECT),
    (unknown, ErrorKind.UNCERTAIN, 1, MAY_HAVE_EFFECT),
    (unknown_not_applied, ErrorKind.UNCERTAIN, 0, MAY_HAVE_EFFECT),
    (too_large, ErrorKind.UNCERTAIN, 0, MAY_HAVE_EFFECT),
    (retry_refused, ErrorKind.UNCERTAIN, 1, MAY_HAVE_EFFECT),
    (malformed, ErrorKind.UNCERTAIN, 1, MAY_HAVE_EFFECT),
    (cancelled_before, ErrorKind.CANCELLED, 0, NO_EFFECT),
    (cancelled_after, ErrorKind.CANCELLED, 1, MAY_HAVE_EFFECT),
]


def clear_faults(node: LoopbackNode) -> None:
    node.control("silence", silent=False)
    node.control("accept", mode="accept")
    node.control("clear")


@pytest.mark.blocking_only
@pytest.mark.rule("B-1", "C-9", "C-10", "D-4", "D-6", "E-3", "E-6", "F-8", "N-3", "N-4")
@pytest.mark.parametrize(
    ("scenario", "kind", "times", "pattern"),
    SCENARIOS,
    ids=[scenario[0].__name__ for scenario in SCENARIOS],
)
def test_uncertain_command_is_reported_and_recovered(
    node: LoopbackNode, scenario: Scenario, kind: ErrorKind, times: int, pattern: str
) -> None:
    with connect(node, request_timeout=REQUEST_TIMEOUT_S, retry_timeout=RETRY_TIMEOUT_S) as session:
        execution = session.prepare(CREATE)
        error = scenario(node, execution)
        is_final = scenario is retry_refused
        assert isinstance(error, ERROR_CLASSES[kind])
        assert isinstance(error, nervix_ffi.UncertainError)
        assert isinstance(error, nervix_ffi.MalformedRequest) == is_final
        assert (error.reference, error.execution) == (execution.reference, execution)
        assert not isinstance(error, nervix_ffi.CommandFailed)
        message = str(error)
        assert re.search(pattern, message)
        assert execution.reference in message
        assert not re.search(CLAIMS_CERTAINTY, message), message
        assert count_executions(node, execution.reference) == times
        clear_faults(node)
        outcome = execution.run(timeout=TIMEOUT_S)
        assert (outcome.completed, outcome.reference) == (True, execution.reference)
        assert count_executions(node, execution.reference) == 1


@pytest.mark.blocking_only
@pytest.mark.rule("B-1", "C-10", "E-3", "N-3")
def test_ctrl_c_leaves_outcome_unknown(node: LoopbackNode) -> None:
    with connect(node) as session:
        execution = session.prepare(CREATE)
        node.control("delay", when="after")

        def interrupt() -> None:
            wait(node, held=1)
            signal.raise_signal(signal.SIGINT)

        interrupting = BackgroundCall(interrupt)
        with pytest.raises(KeyboardInterrupt) as caught:
            execution.run()
        interrupting.result()
        attributes = vars(caught.value)
        assert (attributes["execution"], attributes["reference"]) == (
            execution,
            execution.reference,
        )
        assert count_executions(node, execution.reference) == 1
        node.control("release")
        assert execution.run(timeout=TIMEOUT_S).completed
        assert count_executions(node, execution.reference) == 1


@pytest.mark.rule("B-1", "E-2", "E-3", "N-2", "N-4")
@pytest.mark.parametrize("when", ["before", "after"])
def test_close_during_command_reports_reference(node: LoopbackNode, when: str) -> None:
    session = connect(node)
    execution = session.prepare(CREATE)
    node.control("delay", when=when)
    call = BackgroundCall(lambda: execution.run(timeout=TIMEOUT_S))
    wait(node, held=1)
    session.close()
    error = capture_error(call.result)
    assert isinstance(error, nervix_ffi.ClosedError)
    assert error.reference == execution.reference
    assert re.search(MAY_HAVE_EFFECT, str(error))
    assert execution.reference in str(error)
    assert "prepare(" in str(error)
    assert not re.search(CLAIMS_CERTAINTY, str(error))
    wait(node, sessions={"exactly": 0})
    assert count_executions(node, execution.reference) == (0 if when == "before" else 1)
    node.control("clear")
    with connect(node) as other:
        again = other.prepare(CREATE, reference=error.reference)
        assert again.run(timeout=TIMEOUT_S).completed
    assert count_executions(node, execution.reference) == 1


@pytest.mark.rule("E-3", "E-8", "N-4")
def test_lost_reply_is_recovered_transparently(node: LoopbackNode) -> None:
    node.control("cut", how="abort", direction="out", when="before", kind="CommandOutcome")
    with connect(node) as session:
        outcome = session.execute(CREATE, timeout=TIMEOUT_S)
    assert (outcome.completed, outcome.origin) == (True, Origin.RECOVERED)
    assert count_executions(node, outcome.reference) == 1


@pytest.mark.blocking_only
@pytest.mark.rule("C-10", "D-4")
def test_unsent_command_is_reported_as_unsent(node: LoopbackNode) -> None:
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        readings = session.subscribe("readings")
        node.control("accept", mode="refuse")
        node.control("cut", how="abort")
        # After the gap, the client knows that it is disconnected and sends nothing.
        assert is_gap(next_event(readings), EventKind.INTERRUPTED)
        execution = session.prepare(CREATE)
        with timeouts_paused():
            error = capture_error(lambda: execution.run(timeout=0.1))
        assert isinstance(error, nervix_ffi.DeadlineError)
        assert re.search(NOT_SENT, str(error))
        error = capture_error(lambda: execution.run(timeout=TIMEOUT_S))
        assert not isinstance(error, nervix_ffi.UncertainError)
        assert re.search(NOT_SENT, str(error))
        assert error.reference == execution.reference
        assert count_executions(node, execution.reference) == 0
        node.control("accept", mode="accept")
        assert execution.run(timeout=TIMEOUT_S).completed


# ---- settlements


def delivered(
    node: LoopbackNode, session: nervix_ffi.Session
) -> tuple[nervix_ffi.Consumer, nervix_ffi.Delivery]:
    """A consumer and its first delivery, of row 1."""
    producer(session, "gated").submit(rows(1), timeout=TIMEOUT_S)
    receiver = consumer(session)
    return receiver, receiver.next(timeout=TIMEOUT_S)


def read(receiver: nervix_ffi.Consumer) -> tuple[bytes, list[int]]:
    """Return the next delivery's identity and ids without settling it."""
    with receiver.next(timeout=TIMEOUT_S) as delivery:
        return delivery.identity, ids(delivery)


@pytest.mark.rule("B-15", "EC-4", "EC-6", "N-6")
@pytest.mark.parametrize("scenario", ["deadline", "cancel"])
@pytest.mark.parametrize("when", ["before", "after"])
def test_interrupted_settlement_is_uncertain(node: LoopbackNode, scenario: str, when: str) -> None:
    with connect(node) as session:
        receiver, delivery = delivered(node, session)
        node.control("delay", kind="SettleEmitterBatchRequest", when=when)
        if scenario == "deadline":
            with timeouts_paused(until=lambda: counts(node)["held"]):
                error = capture_error(lambda: delivery.ack(timeout=0.5))
            assert isinstance(error, nervix_ffi.DeadlineError)
        else:
            token = nervix_ffi.CancelToken()
            call = BackgroundCall(lambda: delivery.ack(cancel=token))
            wait(node, held=1)
            token.trigger()
            error = capture_error(call.result)
            assert isinstance(error, nervix_ffi.CancelledError)
        assert re.search(MAY_HAVE_EFFECT, str(error))
        node.control("release")
        # A retry returns the actual result.
        assert delivery.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED
        producer(session, "gated").submit(rows(2), timeout=TIMEOUT_S)
        assert read(receiver)[1] == [2]


@pytest.mark.rule("B-15", "B-16", "EC-4", "EC-6", "N-6")
@pytest.mark.parametrize("when", ["before", "after"])
def test_interrupted_settlement_after_reconnect(node: LoopbackNode, when: str) -> None:
    with connect(node) as session:
        receiver, delivery = delivered(node, session)
        node.control("delay", kind="SettleEmitterBatchRequest", when=when)
        with timeouts_paused(until=lambda: counts(node)["held"]):
            capture_error(lambda: delivery.ack(timeout=0.5))
        node.control("cut", how="abort")
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
        error = capture_error(lambda: delivery.ack(timeout=TIMEOUT_S))
        assert isinstance(error, nervix_ffi.RejectedError)
        # The retry was not sent, and the result of the first attempt is unknown.
        assert re.search(MAY_BE_SETTLED, str(error))
        assert count_requests(node, "SettleEmitterBatchRequest") == 1
        producer(session, "gated").submit(rows(2), timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.InterruptedReadError):
            receiver.next(timeout=TIMEOUT_S)
        seen = [read(receiver)[1]]
        if when == "before":
            seen.append(read(receiver)[1])
        assert sorted(seen) == ([[1], [2]] if when == "before" else [[2]])


@pytest.mark.rule("B-15", "EC-4", "EC-6", "N-6")
@pytest.mark.parametrize("when", ["before", "after"])
def test_disconnect_during_settlement(node: LoopbackNode, when: str) -> None:
    with connect(node) as session:
        receiver, delivery = delivered(node, session)
        node.control(
            "cut", how="abort", direction="in", kind="SettleEmitterBatchRequest", when=when
        )
        error = capture_error(lambda: delivery.ack(timeout=TIMEOUT_S))
        assert isinstance(error, nervix_ffi.UncertainError)
        assert re.search(MAY_HAVE_EFFECT, str(error))
        with pytest.raises(nervix_ffi.InterruptedReadError):
            receiver.next(timeout=TIMEOUT_S)
        if when == "before":
            assert read(receiver)[0] == delivery.identity
        else:
            with pytest.raises(nervix_ffi.DeadlineError):
                receiver.next(timeout=0.5)


@pytest.mark.rule("B-15", "EC-4", "N-6")
def test_stale_settlement_does_not_rule_out_earlier_one(node: LoopbackNode) -> None:
    with connect(node) as session:
        _, delivery = delivered(node, session)
        # Apply the first settlement, but reply as if it had failed.
        node.control(
            "answer",
            **{"kind": "SettleEmitterBatchRequest", "with": "StaleReference", "execute": True},
        )
        error = capture_error(lambda: delivery.ack(timeout=TIMEOUT_S))
        assert isinstance(error, nervix_ffi.SettlementFailed)
        assert error.settlement is Settlement.STALE_REFERENCE
        assert re.search(MAY_BE_SETTLED, str(error))


# ---- submissions


@pytest.mark.rule("B-14", "P-5", "P-8", "N-8")
@pytest.mark.parametrize("done", [False, True])
@pytest.mark.parametrize("cause", ["Interrupted", "OwnerLost", "SessionLost"])
def test_unknown_batch_is_not_resent(node: LoopbackNode, cause: str, done: bool) -> None:
    with connect(node) as session, connect(node) as other:
        if cause == "SessionLost":
            when = "after" if done else "before"
            node.control("cut", how="abort", direction="in", kind="SubmitBatchRequest", when=when)
        else:
            override_reply(node, "SubmitBatchRequest", cause, execute=done)
        receiver = consumer(other)
        sender = producer(session, "gated")
        submission = sender.submit(rows(1), timeout=TIMEOUT_S)
        if done:
            # The injected reply replaces the completion, so complete the batch.
            with receiver.next(timeout=TIMEOUT_S) as delivery:
                assert ids(delivery) == [1]
                delivery.ack(timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.errors.OutcomeUnknown) as caught:
            submission.result(timeout=TIMEOUT_S)
        outcome = caught.value.outcome
        assert outcome.result is SubmissionResult.OUTCOME_UNKNOWN
        names = {
            "Interrupted": "INTERRUPTED",
            "OwnerLost": "OWNER_LOST",
            "SessionLost": "SESSION_LOST",
        }
        assert outcome.uncertainty is SubmissionUncertainty[names[cause]]
        assert re.search(MAY_HAVE_EFFECT, str(caught.value))
        assert count_forbidden_resends(node) == 0


@pytest.mark.rule("B-14", "P-7", "N-3")
def test_submission_stays_in_flight_after_interrupted_wait(node: LoopbackNode) -> None:
    with connect(node) as session:
        receiver = consumer(session)
        sender = producer(session, "gated")
        with timeouts_paused(until=lambda: count_requests(node, "SubmitBatchRequest")):
            error = capture_error(lambda: sender.send(rows(1), timeout=0.5))
        assert isinstance(error, nervix_ffi.DeadlineError)
        assert not re.search(CLAIMS_CERTAINTY, str(error))
        submission = error.submission
        assert submission is not None
        assert sender.pending() == [submission]
        with receiver.next(timeout=TIMEOUT_S) as delivery:
            assert ids(delivery) == [1]
            delivery.ack(timeout=TIMEOUT_S)
        assert submission.result(timeout=TIMEOUT_S).completed
        assert count_forbidden_resends(node) == 0
