"""Model-based tests of the producer and consumer under random faults.

The node's time is frozen, so its timeouts only expire when a rule advances the clock.
"""

from __future__ import annotations

import contextlib
import itertools
from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    Bundle,
    RuleBasedStateMachine,
    consumes,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

import nervix_ffi
from nervix_ffi._sync.producer import SubmissionOutcome
from nervix_ffi.enums import (
    EndpointState,
    ProcessingFailure,
    Settlement,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
)
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S, connect, counts, wait
from tests.support.endpoints import (
    GRAPH,
    consumer,
    describe,
    ids,
    ingestor,
    override_reply,
    producer,
    rows,
)

#: Timeout for calls that are expected to block.
SHORT_TIMEOUT_S = 0.03


class Machine(RuleBasedStateMachine):
    """A node with frozen time, a stable session and a session that suffers the faults."""

    def __init__(self, graph: str) -> None:
        super().__init__()
        self.node = LoopbackNode(load=graph, options=["--frozen-time"])
        self.stable = connect(self.node)
        self.faulty = connect(self.node)
        self.numbers = itertools.count(1)

    def cut(self) -> None:
        """Cut the faulty session and wait for it to reconnect."""
        for session in counts(self.node)["sessions"]["list"][1:]:
            if session["ended"] is None:
                self.node.control("cut", session=session["id"], how="abort")
        self.await_reconnect()

    def await_reconnect(self) -> None:
        assert self.faulty.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed

    def stop(self) -> None:
        self.faulty.close()
        self.stable.close()
        self.node.stop()


# ---- producers

CREDIT = 3


@dataclass
class Submitted:
    """The model of a submission."""

    handle: nervix_ffi.Submission
    ids: list[int]
    producer: nervix_ffi.Producer
    outcome: SubmissionOutcome | None = None


#: Outcomes that the node can return without processing the batch.
FORCED = ["InvalidData", "AckTimedOut", "Rejected", "Interrupted", "OwnerLost"]


class ProducerMachine(Machine):
    """A producer of an ingestor that takes two batches at a time, under credit for three."""

    submissions = Bundle("submissions")

    def __init__(self) -> None:
        super().__init__(
            GRAPH.replace(
                ingestor("gated", "watched"), ingestor("gated", "watched", window="PARALLEL MAX 2")
            )
        )
        self.consumer = consumer(self.stable)
        self.producer = producer(self.faulty, "gated", credit_batches=CREDIT)
        self.all: list[Submitted] = []
        #: The delivery identity of each row ID that the consumer saw.
        self.seen: dict[int, bytes] = {}
        self.acknowledged: set[int] = set()
        self.rejected: set[int] = set()
        self.cuts = self.ends = self.advances = 0
        self.forced: set[str] = set()
        self.closed = False
        self.suspended = False

    def outstanding(self) -> list[Submitted]:
        """Return the submissions that are in flight or have an unobserved failure."""
        pending = self.producer.pending()
        return [entry for entry in self.all if entry.handle in pending]

    def try_submit(self, size: int) -> Submitted | None:
        chosen = [next(self.numbers) for _ in range(size)]
        outstanding = self.outstanding()
        full = len(outstanding) >= CREDIT
        try:
            handle = self.producer.submit(
                rows(*chosen), timeout=SHORT_TIMEOUT_S if full else TIMEOUT_S
            )
        except nervix_ffi.DeadlineError:
            assert full, "credit leaked"
            return None
        except nervix_ffi.BatchFailed as error:
            assert full, "failure raised while credit was available"
            self.record_outcome(
                next(entry for entry in outstanding if entry.handle.outcome is error.outcome),
                error.outcome,
            )
            return None
        assert not full or any(entry.handle.outcome for entry in outstanding), (
            "batches in flight exceed the grant"
        )
        submission = Submitted(handle, chosen, self.producer)
        self.all.append(submission)
        return submission

    @precondition(lambda self: not self.closed)
    @rule(target=submissions, size=st.integers(1, 3))
    def submit(self, size: int) -> Any:
        submission = self.try_submit(size)
        return submission if submission is not None else self.all[-1]

    @precondition(lambda self: self.closed)
    @rule()
    def submit_after_close(self) -> None:
        with pytest.raises(nervix_ffi.ClosedError):
            self.producer.submit(rows(next(self.numbers)), timeout=TIMEOUT_S)

    @rule(entry=submissions)
    def take(self, entry: Submitted) -> None:
        # A pending outcome may arrive during the call.
        timeout = TIMEOUT_S if entry.handle.done() else 0
        try:
            outcome = entry.handle.result(timeout=timeout, check=False)
        except nervix_ffi.DeadlineError:
            assert timeout == 0, "result() timed out although done() was true"
        else:
            self.record_outcome(entry, outcome)

    def record_outcome(self, entry: Submitted, outcome: SubmissionOutcome) -> None:
        """Record an outcome and check that it is stable and consistent with the model."""
        if entry.outcome is not None:
            assert outcome is entry.outcome
            return
        entry.outcome = outcome
        seen = [number for number in entry.ids if number in self.seen]
        if outcome.result == SubmissionResult.NOT_ADMITTED:
            assert not seen, "a refused batch was processed"
            assert outcome.refusal in (
                SubmissionRefusal.INVALID_BATCH,
                SubmissionRefusal.PRODUCER_ENDED,
                SubmissionRefusal.DRAINING,
            )
            assert (
                outcome.refusal != SubmissionRefusal.INVALID_BATCH or "InvalidData" in self.forced
            )
        elif outcome.result == SubmissionResult.COMPLETED:
            assert self.acknowledged.issuperset(entry.ids), "a completed batch was not processed"
        elif outcome.failure == ProcessingFailure.REJECTED:
            assert self.rejected & set(entry.ids) or "Rejected" in self.forced
        elif outcome.failure == ProcessingFailure.ACK_TIMED_OUT:
            assert self.advances or "AckTimedOut" in self.forced
        elif outcome.uncertainty == SubmissionUncertainty.SESSION_LOST:
            assert self.cuts
        else:
            assert self.ends or self.forced & {"Interrupted", "OwnerLost"}

    @rule(count=st.integers(1, 3))
    def be_busy(self, count: int) -> None:
        override_reply(
            self.node, "SubmitBatchRequest", "Busy", count=count, domain=DOMAIN, ingestor="gated"
        )

    @rule(reply=st.sampled_from(FORCED))
    def force_outcome(self, reply: str) -> None:
        self.forced.add(reply)
        override_reply(self.node, "SubmitBatchRequest", reply, domain=DOMAIN, ingestor="gated")

    @rule(suspend=st.booleans())
    def admit(self, suspend: bool) -> None:
        self.suspended = suspend
        self.node.control("suspend" if suspend else "resume", domain=DOMAIN, ingestor="gated")

    @rule()
    def delay_outcomes(self) -> None:
        self.node.control("delay", kind="SubmitBatchRequest", when="after", count=2)

    @rule()
    def release_outcomes(self) -> None:
        self.node.control("release")

    @rule()
    def lose_the_session(self) -> None:
        self.cuts += 1
        self.cut()
        if not self.closed:
            assert self.producer.state in (
                EndpointState.INTERRUPTED,
                EndpointState.RESTORING,
                EndpointState.ACTIVE,
            )
        for entry in self.outstanding():
            assert entry.handle.done(), "its outcome is known: unknown, or not admitted"

    @rule(when=st.sampled_from(["before", "after"]))
    def lose_the_session_at_a_batch(self, when: str) -> None:
        self.cuts += 1
        self.node.control("cut", direction="in", kind="SubmitBatchRequest", when=when, how="abort")

    @rule(reason=st.sampled_from(["Relocated", "OwnerLost", "ShuttingDown"]))
    def end_the_attachment(self, reason: str) -> None:
        self.ends += 1
        self.node.control("end_producer", reason=reason)

    @rule()
    def let_time_pass(self) -> None:
        self.advances += 1
        self.node.control("clock", advance="61s")

    @rule(accept=st.booleans(), most=st.integers(1, 3))
    def process(self, accept: bool, most: int) -> None:
        for _ in range(most):
            try:
                delivery = self.consumer.next(timeout=SHORT_TIMEOUT_S)
            except nervix_ffi.DeadlineError:
                return
            self.processed(delivery, accept)

    def processed(self, delivery: nervix_ffi.Delivery, accept: bool) -> None:
        for number in ids(delivery):
            assert self.seen.setdefault(number, delivery.identity) == delivery.identity, (
                "it was sent twice"
            )
        settled = self.acknowledged if accept else self.rejected
        # Record first, because the outcome may arrive immediately.
        settled |= set(ids(delivery))
        delivery.ack(timeout=TIMEOUT_S, check=False) if accept else delivery.reject(
            "no", timeout=TIMEOUT_S, check=False
        )

    @precondition(lambda self: not self.closed)
    @rule(wait_for_it=st.booleans())
    def close(self, wait_for_it: bool) -> None:
        self.ends += 1
        self.closed = True
        with contextlib.suppress(nervix_ffi.DeadlineError, nervix_ffi.BatchFailed):
            self.producer.close(timeout=SHORT_TIMEOUT_S if wait_for_it else 0)
        assert self.producer.state is EndpointState.CLOSED

    @precondition(lambda self: self.closed)
    @rule()
    def open_another(self) -> None:
        self.producer = producer(self.faulty, "gated", credit_batches=CREDIT)
        self.closed = False

    @invariant()
    def no_forbidden_resends(self) -> None:
        assert counts(self.node)["batches"]["forbidden_resends"] == 0

    @invariant()
    def pending_matches_model(self) -> None:
        # Outcomes arrive at any time, so read the list first, and each outcome after it.
        listed = self.producer.pending()
        mine = [entry.handle for entry in self.all if entry.producer is self.producer]
        assert listed == [handle for handle in mine if handle in listed]
        assert all(handle in listed or handle.done() for handle in mine)

    def teardown(self) -> None:
        try:
            self.node.control("clear")
            self.node.control("resume", domain=DOMAIN, ingestor="gated")
            self.await_reconnect()
            while not all(entry.handle.done() for entry in self.all):
                self.process(True, 8)
            for entry in self.all:
                self.record_outcome(entry, entry.handle.result(timeout=TIMEOUT_S, check=False))
                assert entry.handle.result(timeout=TIMEOUT_S, check=False) is entry.outcome
            # All credit is back: as many batches as were granted fit at once.
            if not self.closed:
                last = [
                    self.producer.submit(rows(next(self.numbers)), timeout=TIMEOUT_S)
                    for _ in range(CREDIT)
                ]
                while not all(entry.done() for entry in last):
                    self.process(True, 8)
                for entry in last:
                    assert entry.result(timeout=TIMEOUT_S).completed
            assert self.producer.pending() == []
            self.no_forbidden_resends()
            self.producer.close(timeout=TIMEOUT_S)
            wait(self.node, producers=0, outstanding_batches=0)
        finally:
            self.stop()


@pytest.mark.rule("SM-5", "P-4", "P-5", "P-6", "P-7", "P-8", "B-14", "N-7")
@pytest.mark.hypothesis
def test_producer_model() -> None:
    run_state_machine_as_test(
        ProducerMachine,
        settings=settings(
            max_examples=25,
            stateful_step_count=25,
            # Shrinking is too slow: every attempt starts a node.
            phases=[Phase.reuse, Phase.generate],
            suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
        ),
    )


# ---- consumers


@dataclass
class BatchModel:
    """The model of a single-row batch and its latest attempt."""

    number: int
    identity: bytes | None = None
    stream: bytes = b""
    references: set[bytes] = field(default_factory=set)
    #: The attempt that can be settled, None when it waits to be delivered.
    attempt: nervix_ffi.Delivery | None = None
    in_backoff: bool = False
    settled: bool = False


class ConsumerMachine(Machine):
    """A consumer that may have three batches unsettled, each of one row."""

    deliveries = Bundle("deliveries")

    def __init__(self) -> None:
        super().__init__(GRAPH.replace("MAX MESSAGES 16", "MAX MESSAGES 1"))
        self.feed = producer(self.stable, "gated", credit_batches=1024)
        self.consumer = consumer(self.faulty, credit_batches=CREDIT)
        self.batches: dict[int, BatchModel] = {}
        #: No read has reported the detachment yet. ``undetected``: the client is unaware too.
        self.interrupted = self.undetected = False
        #: Attempts that expired unread may precede the live ones.
        self.aged = False
        self.retried: list[nervix_ffi.Delivery] = []
        self.stale: list[nervix_ffi.Delivery] = []
        #: Deliveries from ended attachments.
        self.revoked: list[nervix_ffi.Delivery] = []
        self.released: list[nervix_ffi.Delivery] = []

    def unsettled(self) -> list[BatchModel]:
        return [entry for entry in self.batches.values() if entry.attempt is not None]

    def available(self) -> list[BatchModel]:
        return [
            entry
            for entry in self.batches.values()
            if not entry.settled and entry.attempt is None and not entry.in_backoff
        ]

    def lost(self) -> None:
        """Model a detachment: unsettled batches will be redelivered."""
        self.interrupted = True
        self.revoked += self.stale
        self.stale.clear()
        for entry in self.unsettled():
            assert entry.attempt is not None
            self.revoked.append(entry.attempt)
            entry.attempt = None

    @rule(count=st.integers(1, 3))
    def feed_some(self, count: int) -> None:
        for _ in range(count):
            number = next(self.numbers)
            received = counts(self.node)["batches"]["received"]
            self.feed.submit(rows(number), timeout=TIMEOUT_S)
            wait(self.node, batches=received + 1)
            self.batches[number] = BatchModel(number)

    @rule(target=deliveries)
    def read(self) -> Any:
        delivery = self.read_one()
        return (
            delivery
            if delivery is not None
            else (
                self.stale + self.revoked + [entry.attempt for entry in self.unsettled()] or [None]
            )[-1]
        )

    def read_one(self) -> nervix_ffi.Delivery | None:
        # The read after an interruption needs time to reattach.
        moment = 0.5 if self.interrupted else SHORT_TIMEOUT_S
        if self.interrupted:
            # Until the client learns of the detachment, it returns what it has read ahead.
            read_ahead = CREDIT if self.undetected else 0
            with contextlib.suppress(nervix_ffi.InterruptedReadError):
                for _ in range(read_ahead + 1):
                    self.revoked.append(self.consumer.next(timeout=TIMEOUT_S))
                pytest.fail("a delivery came before the interruption was reported")
            self.interrupted = self.undetected = False
        possible = bool(self.available()) and len(self.unsettled()) < CREDIT
        try:
            delivery = self.consumer.next(timeout=TIMEOUT_S if possible else moment)
        except nervix_ffi.DeadlineError:
            assert not possible
            return None
        assert len(self.unsettled()) < CREDIT, "more is unsettled than was granted"
        (number,) = ids(delivery)
        entry = self.batches[number]
        assert not entry.settled, "a settled batch was redelivered"
        assert entry.attempt is None, "it was delivered twice at once"
        assert entry.identity in (None, delivery.identity)
        assert entry.stream in (b"", bytes(delivery.batch().ipc))
        assert delivery.reference not in entry.references
        assert all(
            other.identity != delivery.identity
            for other in self.batches.values()
            if other is not entry
        )
        entry.identity, entry.stream, entry.attempt, entry.in_backoff = (
            delivery.identity,
            bytes(delivery.batch().ipc),
            delivery,
            False,
        )
        entry.references.add(delivery.reference)
        if self.aged:
            # Only settling tells an expired attempt from a live one.
            settlement = delivery.retry(timeout=TIMEOUT_S, check=False)
            self.aged = settlement is not Settlement.CONFIRMED
            entry.attempt = None
            self.stale.append(delivery)
            if not self.aged:
                entry.in_backoff = True
                self.retried.append(delivery)
        return delivery

    @rule(delivery=deliveries, how=st.sampled_from(["ack", "ack", "retry", "reject"]))
    def settle(self, delivery: nervix_ffi.Delivery | None, how: str) -> None:
        if delivery is None or delivery in self.released:
            return
        entry = self.batches[ids(delivery)[0]]
        before = counts(self.node)["frames"]["in"].get("SettleEmitterBatchRequest", 0)
        arguments = ["because"] if how == "reject" else []
        try:
            settlement = getattr(delivery, how)(*arguments, timeout=TIMEOUT_S, check=False)
        except nervix_ffi.RejectedError:
            assert delivery in self.revoked
            assert (
                counts(self.node)["frames"]["in"].get("SettleEmitterBatchRequest", 0) == before
            ), "nothing is sent"
            return
        if delivery is entry.attempt:
            assert settlement is Settlement.CONFIRMED
            entry.attempt = None
            entry.settled, entry.in_backoff = how != "retry", how == "retry"
            self.stale.append(delivery)
            if how == "retry":
                self.retried.append(delivery)
        elif delivery in self.revoked:
            assert self.undetected
            assert settlement is Settlement.CONSUMER_ENDED
        else:
            # Repeating what was confirmed may be confirmed; nothing else is.
            assert settlement in (Settlement.STALE_REFERENCE, Settlement.CONFIRMED)
            repeated = delivery in self.retried if how == "retry" else entry.settled
            assert settlement is Settlement.STALE_REFERENCE or repeated

    @rule(delivery=deliveries, when=st.sampled_from(["before", "after"]))
    def settle_and_lose_the_answer(self, delivery: nervix_ffi.Delivery | None, when: str) -> None:
        if delivery is None or delivery in self.released or self.undetected:
            return
        entry = self.batches[ids(delivery)[0]]
        if delivery is not entry.attempt:
            return
        self.node.control(
            "cut", direction="in", kind="SettleEmitterBatchRequest", when=when, how="abort"
        )
        with pytest.raises(nervix_ffi.UncertainError):
            delivery.ack(timeout=TIMEOUT_S)
        self.await_reconnect()
        if when == "after":
            entry.attempt, entry.settled = None, True
            self.revoked.append(delivery)
        self.lost()

    @rule()
    def lose_the_session(self) -> None:
        self.cut()
        self.undetected = False
        self.lost()

    @rule()
    def end_the_attachment(self) -> None:
        # Not a precondition: Hypothesis requires those to be the same when it repeats steps.
        if self.interrupted or not counts(self.node)["consumers"]:
            return  # The consumer has yet to reattach.
        self.node.control("end_consumer")
        self.undetected = True
        self.lost()

    @rule()
    def let_backoffs_pass(self) -> None:
        self.node.control("clock", advance="100ms")
        for entry in self.batches.values():
            entry.in_backoff = False

    @rule()
    def let_attempts_time_out(self) -> None:
        self.node.control("clock", advance="21s")
        self.aged = True
        for entry in self.batches.values():
            entry.in_backoff = False
            if entry.attempt is not None:
                self.stale.append(entry.attempt)
                entry.attempt = None

    @rule()
    def close_and_open_another(self) -> None:
        self.consumer.close(timeout=TIMEOUT_S)
        assert self.consumer.state is EndpointState.CLOSED
        with pytest.raises(nervix_ffi.ClosedError):
            self.consumer.next(timeout=TIMEOUT_S)
        self.lost()
        self.interrupted = self.undetected = False
        self.consumer = consumer(self.faulty, credit_batches=CREDIT)

    @rule(delivery=consumes(deliveries))
    def release(self, delivery: nervix_ffi.Delivery | None) -> None:
        """Releasing does not settle; the attempt remains until it times out."""
        if delivery is None:
            return
        self.released.append(delivery)
        delivery.close()
        with pytest.raises(nervix_ffi.ClosedError):
            delivery.ack(timeout=TIMEOUT_S)

    @invariant()
    def consumer_is_usable(self) -> None:
        assert self.consumer.state in (
            EndpointState.ACTIVE,
            EndpointState.INTERRUPTED,
            EndpointState.RESTORING,
        )

    def teardown(self) -> None:
        """Check that every unsettled batch is redelivered with the same identity."""
        try:
            self.node.control("clear")
            self.let_attempts_time_out()
            while not all(entry.settled for entry in self.batches.values()):
                delivery = self.read_one()
                if delivery is not None and delivery not in self.stale:
                    assert delivery.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED
                    entry = self.batches[ids(delivery)[0]]
                    entry.attempt = None
                    entry.settled = True
                self.let_backoffs_pass()
            assert self.read_one() is None
            assert describe(self.node, "EMITTER out")["retained batches"] == "0"
            self.consumer.close(timeout=TIMEOUT_S)
            wait(self.node, consumers=0, parked_reads=0)
        finally:
            for entry in self.unsettled():
                assert entry.attempt is not None
                entry.attempt.close()
            for delivery in self.stale + self.revoked:
                delivery.close()
            self.stop()


@pytest.mark.rule("EC-2", "EC-4", "EC-5", "EC-6", "B-15", "B-16", "N-6")
@pytest.mark.hypothesis
def test_consumer_model() -> None:
    run_state_machine_as_test(
        ConsumerMachine,
        settings=settings(
            max_examples=25,
            stateful_step_count=25,
            # Shrinking is too slow: every attempt starts a node.
            phases=[Phase.reuse, Phase.generate],
            suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
        ),
    )
