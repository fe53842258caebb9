"""Clocks, producers and consumers under corrupt frames, signals and process exit."""

from __future__ import annotations

import signal
from collections.abc import Callable

import pytest

import nervix_ffi
from nervix_ffi import ClockChanged
from nervix_ffi.enums import ClockEventKind, SubmissionUncertainty
from nervix_ffi.testing import LoopbackNode
from tests.faults.processes import interrupt
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    connect,
    count_requests,
    counts,
    expect_line,
    finish,
    is_gap,
    node_with,
    wait,
)
from tests.support.endpoints import GRAPH, consumer, ids, producer, rows
from tests.support.programs import program, start_python

#: Both malformed frames and schema violations.
CORRUPTIONS = ["identifier", "inner_offset", "truncated", "union_tag", "required"]

node = node_with(GRAPH)

# ---- corrupt frames


@pytest.mark.rule("F-8", "P-5", "P-8")
@pytest.mark.parametrize("what", CORRUPTIONS)
def test_corrupt_outcome_is_unknown(
    node: LoopbackNode, session: nervix_ffi.Session, what: str
) -> None:
    feed = producer(session)
    node.control("corrupt", what=what, kind="SubmissionOutcome")
    outcome = feed.submit(rows(1), timeout=TIMEOUT_S).result(timeout=TIMEOUT_S, check=False)
    assert outcome.uncertainty is SubmissionUncertainty.SESSION_LOST
    assert feed.send(rows(2), timeout=TIMEOUT_S).completed
    assert counts(node)["batches"] == {
        "received": 2,
        "resent": 0,
        "forbidden_resends": 0,
        "contents": 2,
    }


@pytest.mark.rule("F-8", "EC-5", "B-16")
@pytest.mark.parametrize("what", CORRUPTIONS)
def test_corrupt_delivery_is_redelivered(
    node: LoopbackNode, session: nervix_ffi.Session, what: str
) -> None:
    with connect(node) as other:
        feed, reader = producer(other, "gated"), consumer(session)
        node.control("corrupt", what=what, kind="ReadEmitterBatchOutcome")
        submission = feed.submit(rows(1), timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.InterruptedReadError):
            reader.next(timeout=TIMEOUT_S)
        with reader.next(timeout=TIMEOUT_S) as delivery:
            assert ids(delivery) == [1]
            delivery.ack(timeout=TIMEOUT_S)
        assert submission.result(timeout=TIMEOUT_S).completed


@pytest.mark.rule("F-8", "EC-6", "B-15")
def test_corrupt_settlement_is_uncertain(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    feed, reader = producer(session, "gated"), consumer(session)
    feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = reader.next(timeout=TIMEOUT_S)
    node.control("corrupt", what="enum", kind="SettleEmitterBatchOutcome")
    with pytest.raises(nervix_ffi.UncertainError):
        delivery.ack(timeout=TIMEOUT_S)
    with pytest.raises(nervix_ffi.InterruptedReadError):
        reader.next(timeout=TIMEOUT_S)


@pytest.mark.rule("F-8", "P-1", "EC-1")
@pytest.mark.parametrize("what", CORRUPTIONS)
def test_corrupt_open_reply_leaks_no_endpoint(
    node: LoopbackNode, session: nervix_ffi.Session, what: str
) -> None:
    for kind, call in (("OpenIngestorOutcome", producer), ("OpenEmitterOutcome", consumer)):
        node.control("corrupt", what=what, kind=kind)
        with pytest.raises(nervix_ffi.errors.ProtocolError):
            call(session)
    feed = producer(session)
    assert feed.send(rows(1), timeout=TIMEOUT_S).completed
    wait(node, producers={"exactly": 1}, consumers=0)


@pytest.mark.rule("F-8", "K-5", "B-9")
@pytest.mark.parametrize("what", CORRUPTIONS)
def test_corrupt_clock_frame_causes_gap(
    node: LoopbackNode, session: nervix_ffi.Session, what: str
) -> None:
    clock = session.attach_clock(timeout=TIMEOUT_S)
    node.control("corrupt", what=what, kind="DomainClockObserved")
    node.control("execute", domain=DOMAIN, statement="STOP;")
    assert is_gap(clock.next(timeout=TIMEOUT_S), ClockEventKind.INTERRUPTED)
    restored = clock.next(timeout=TIMEOUT_S)
    assert isinstance(restored, ClockChanged)
    assert restored.state is nervix_ffi.enums.ClockState.STOPPED


# ---- signals


@pytest.mark.timing
@pytest.mark.rule("B-11", "B-14", "B-15", "P-7", "EC-2")
@pytest.mark.parametrize(
    "name", ["submit", "result", "close", "next", "iteration", "clock", "sleep"]
)
def test_interrupt_in_every_wait(node: LoopbackNode, name: str) -> None:
    process = start_python(program("faults/interrupt_endpoint"), node.uri, name)
    interrupt(process, name)
    expect_line(process, "True")
    assert finish(process) == ("", "")


@pytest.mark.unix
@pytest.mark.rule("EC-2", "B-15")
def test_handled_signal_loses_no_delivery(node: LoopbackNode) -> None:
    process = start_python(program("faults/consume_with_signals"), node.uri)
    with connect(node) as session:
        feed = producer(session, "gated", credit_batches=32)
        expect_line(process, "WAITING")
        submissions = []
        for number in range(20):
            process.send_signal(signal.SIGUSR1)
            submissions.append(feed.submit(rows(number), timeout=TIMEOUT_S))
        expect_line(process, "True")
        assert finish(process) == ("", "")
        # A settlement that lost its reply to a signal would have raised.
        assert [submission.result(timeout=TIMEOUT_S).completed for submission in submissions] == [
            True
        ] * 20


# ---- process exit


@pytest.mark.unix
@pytest.mark.rule("P-8", "EC-6", "X-7")
@pytest.mark.parametrize("how", ["ends", "exits", "is killed"])
def test_exit_with_open_endpoints(node: LoopbackNode, how: str) -> None:
    """The process exits quietly, and its unsettled batch is redelivered."""
    process = start_python(program("faults/exit_with_endpoints"), node.uri, how)
    expect_line(process, "HOLDING")
    if how == "is killed":
        process.kill()
    output, errors = finish(process)
    assert (output, errors) == ("", "")
    assert process.returncode == {"ends": 0, "exits": 3, "is killed": -signal.SIGKILL}[how]
    wait(node, sessions=0, producers=0, consumers=0, clocks=0)
    assert counts(node)["sessions"]["ended"]["end_stream"] == 0
    with connect(node) as session, consumer(session) as reader:
        delivery = reader.next(timeout=TIMEOUT_S)
        assert ids(delivery) == [1]
        delivery.ack(timeout=TIMEOUT_S)
    assert count_requests(node, "SubmitBatchRequest") == 1


@pytest.mark.rule("P-8", "EC-5")
def test_no_call_hangs_after_node_stops(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    feed, reader = producer(session, "gated"), consumer(session)
    submission = feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = reader.next(timeout=TIMEOUT_S)
    node.stop()
    assert (
        submission.result(timeout=TIMEOUT_S, check=False).uncertainty
        is SubmissionUncertainty.SESSION_LOST
    )
    with pytest.raises(nervix_ffi.InterruptedReadError):
        reader.next(timeout=TIMEOUT_S)
    with pytest.raises(nervix_ffi.RejectedError):
        delivery.ack(timeout=TIMEOUT_S)
    calls: list[Callable[[], object]] = [
        lambda: feed.submit(rows(2), timeout=0.1),
        lambda: reader.next(timeout=0.1),
        lambda: session.open_producer("quick", "id U64", timeout=0.1),
    ]
    for call in calls:
        with pytest.raises(nervix_ffi.DeadlineError):
            call()
    feed.close(timeout=TIMEOUT_S)
    reader.close(timeout=TIMEOUT_S)
