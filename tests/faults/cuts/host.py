"""A scripted, single-threaded client that records everything it observes.

It reruns uncertain executions, keeps reading after interruptions and never resubmits a batch.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, TypeVar

import nervix_ffi
from nervix_ffi import ClockChanged, ClockEnded, ClockTick
from nervix_ffi.enums import ClockEventKind, ClockState, EventKind
from nervix_ffi.testing import LoopbackNode
from tests.faults.cuts.sites import Fault, Trace, faults, frames
from tests.support import TIMEOUT_S, is_gap
from tests.support.endpoints import FIELDS, emitter, ingestor

T = TypeVar("T")

#: Call and retry timeout while the node refuses connections.
OUTAGE_TIMEOUT_S = 0.25

#: Timeout for an event that may never arrive.
POLL_TIMEOUT_S = 0.1

#: After the first two errors, the command may have been executed.
RETRYABLE = (
    nervix_ffi.UncertainError,
    nervix_ffi.DeadlineError,
    nervix_ffi.ConnectError,
    nervix_ffi.TransportError,
)

#: Row IDs per batch. Notes differ in length, so that size identifies a batch.
BATCHES = [(1, 2), (3,), (4, 5, 6)]


def graph(domain: str) -> list[str]:
    """Return the statements that create and start a test domain."""
    return [
        f"CREATE PACED DOMAIN {domain} WITH PERIOD 100ms SKEW 10ms;",
        f"CREATE SCHEMA row ({FIELDS});",
        "CREATE RELAY news SCHEMA row UNBRANCHED;",
        "CREATE RELAY watched SCHEMA row UNBRANCHED;",
        ingestor("gated", "watched"),
        emitter("out", "watched"),
        "START;",
    ]


@dataclass
class Command:
    """A command with its retry counts and final outcome."""

    query: str
    references: list[str | None] = field(default_factory=list)
    uncertain: int = 0
    retries: int = 0
    outcome: nervix_ffi.Outcome | None = None


@dataclass(eq=False)
class Resource:
    """A resource that survives reconnects, with the steps that opened and closed it."""

    kind: str
    name: str
    opened: int
    closing: int | None = None
    gaps: int = 0
    #: Gaps reported before the current step.
    before: int = 0

    def is_open_during(self, step: int) -> bool:
        """Return whether the resource is open throughout ``step``."""
        return self.opened < step and (self.closing is None or self.closing > step)


@dataclass
class InjectedFault:
    """A triggered fault, its session (0 if none) and the resources it certainly interrupted."""

    kind: str
    step: int
    session: int
    resources: list[Resource] = field(default_factory=list)


@dataclass
class Attempt:
    """A received delivery and the reported result of its settlement."""

    identity: str
    reference: str
    ids: list[int]
    result: str = "nothing"


@dataclass
class History:
    """The host's observations, for the invariant checks."""

    commands: list[Command] = field(default_factory=list)
    resources: dict[str, Resource] = field(default_factory=dict)
    injected: list[InjectedFault] = field(default_factory=list)
    #: (generation, ID) per subscription, in read order. None marks a gap.
    rows: dict[str, list[tuple[int, int] | None]] = field(default_factory=dict)
    ticks: list[tuple[int, int] | None] = field(default_factory=list)
    attempts: list[Attempt] = field(default_factory=list)
    submissions: dict[int, nervix_ffi.SubmissionOutcome] = field(default_factory=dict)
    #: IDs published to the relay `news`.
    published: list[int] = field(default_factory=list)
    transactions: list[str] = field(default_factory=list)


class Host:
    """One run of the script."""

    def __init__(
        self,
        node: LoopbackNode,
        number: int,
        uris: list[str],
        faults: Sequence[Fault] = (),
        **options: Any,
    ) -> None:
        self.node = node
        self.options = options
        self.domain = f"run{number}"
        #: Row IDs are unique across runs, because the node identifies batches by content.
        self.base = number * 1000
        self.uris = uris
        self.outage = any(fault.outage for fault in faults)
        self.timeout = OUTAGE_TIMEOUT_S if self.outage else TIMEOUT_S
        self.history = History()
        self.trace = Trace(node)
        self.batches_before = len(node.batches())
        #: The current step, and the number of rows published to `news`.
        self.now = 0
        self.news = 0
        #: A delivery that is not yet recorded, and one that is recorded but unsettled.
        self.prefetched: nervix_ffi.Delivery | None = None
        self.unsettled: nervix_ffi.Delivery | None = None
        self.subscriptions: dict[str, nervix_ffi.Subscription] = {}
        self.submitted: dict[int, nervix_ffi.Submission] = {}
        self.cleanups: list[Callable[[], None]] = []

    # ---- the script

    def run(self) -> History:
        script: list[Callable[[], object]] = [
            self.connect,
            self.attach,
            lambda: self.subscribe("news", "BLOCKING"),
            lambda: self.subscribe("watched", "DROPPING"),
            lambda: self.command("CREATE SCHEMA outside (id U32);"),
            self.open_producer,
            self.open_consumer,
            self.publish,
            self.tick,
            self.park,
            lambda: self.submit(0),
            lambda: self.finish(0),
            lambda: self.submit(1),
            lambda: self.finish(1, retries=1),
            lambda: self.submit(2),
            self.take,
            self.begin,
            lambda: self.append("CREATE SCHEMA made (id U32);"),
            lambda: self.append(
                "CREATE RELAY made_rows SCHEMA made UNBRANCHED; "
                "CREATE RELAY more_rows SCHEMA made UNBRANCHED;"
            ),
            lambda: self.command("DESCRIBE TRANSACTION;"),
            self.peek,
            self.publish,
            self.tick,
            self.commit,
            lambda: self.finish(2),
            lambda: self.command("CREATE RELAY after SCHEMA made UNBRANCHED;"),
            self.publish,
            self.read_submitted_rows,
            lambda: self.delete("watched"),
            self.close_producer,
            self.close_consumer,
            lambda: self.set_domain_state("STOP;", ClockState.STOPPED),
            lambda: self.set_domain_state("START;", ClockState.PACED),
            self.tick,
            self.detach,
            lambda: self.delete("news"),
        ]
        try:
            for step in script:
                self.now += 1
                step()
                self.record_faults()
        finally:
            self.end_outage()
            for cleanup in reversed(self.cleanups):
                cleanup()
        self.record_faults()
        return self.history

    # ---- recovery

    def end_outage(self) -> None:
        if self.outage:
            self.node.control("accept", mode="accept")
            self.outage = False
            self.timeout = TIMEOUT_S

    def on_timeout(self, error: Exception) -> None:
        """End the outage. A timeout without an outage is a hang."""
        if not self.outage:
            raise AssertionError(f"step {self.now} hung: {error}") from error
        self.end_outage()

    def retry(self, call: Callable[[], T]) -> T:
        """Retry a call that has no side effects when it fails."""
        while True:
            try:
                return call()
            except (nervix_ffi.ConnectError, nervix_ffi.TransportError, nervix_ffi.UncertainError):
                # Any server-side state ended with the session.
                self.end_outage()
            except nervix_ffi.DeadlineError as error:
                self.on_timeout(error)

    def run_to_outcome(
        self, call: Callable[[], nervix_ffi.Outcome], query: str
    ) -> nervix_ffi.Outcome:
        """Rerun the same execution until its outcome is known."""
        command = Command(query)
        self.history.commands.append(command)
        execution: nervix_ffi.Execution | None = None
        while command.outcome is None:
            try:
                command.outcome = (
                    call() if execution is None else execution.run(timeout=self.timeout)
                )
                command.references.append(command.outcome.reference)
            except RETRYABLE as error:
                execution = error.execution
                command.retries += 1
                command.references += [
                    error.reference,
                    None if execution is None else execution.reference,
                ]
                command.uncertain += isinstance(error, nervix_ffi.UncertainError)
                if isinstance(error, nervix_ffi.DeadlineError):
                    self.on_timeout(error)
                else:
                    self.end_outage()
        return command.outcome

    def record_faults(self) -> None:
        """Record this step's faults and wait for the gaps they cause."""
        new = self.trace.poll()
        for entry in new:
            entry["step"] = self.now
        for entry in self.find_faults(new):
            fault = InjectedFault(entry["what"], self.now, entry["session"])
            self.history.injected.append(fault)
            if fault.kind == "cut":
                if fault.session:
                    self.node.wait(timeout=TIMEOUT_S, session_over=fault.session)
                # After an earlier fault, it is unknown which resources were restored.
                if len(self.history.injected) == 1:
                    fault.resources = [
                        resource
                        for resource in self.history.resources.values()
                        if self.was_interrupted(resource, entry)
                    ]
                    self.await_gaps(fault.resources)
        for resource in self.history.resources.values():
            resource.before = resource.gaps

    def find_faults(self, new: list[dict[str, Any]]) -> list[dict[str, Any]]:
        return list(faults(new))

    def was_interrupted(self, resource: Resource, fault: dict[str, Any]) -> bool:
        """Return whether the resource was certainly open on the lost session."""
        if not resource.is_open_during(self.now) or resource.kind == "transaction":
            return False
        earlier = [
            entry for entry in frames(self.trace.entries) if entry["number"] < fault["number"]
        ]
        # A redirected clock has no gap if it reattaches before the client sees the cut (K-5).
        if resource.kind == "clock" and self.was_redirected(fault["session"], earlier):
            return False
        opens = [entry for entry in earlier if opens_resource(entry, resource, self.domain)]
        # A resource that is moving between sessions may not be attached yet.
        return (
            bool(opens)
            and opens[-1]["session"] == fault["session"]
            and opens[-1]["step"] < self.now
        )

    def was_redirected(self, session: int, earlier: list[dict[str, Any]]) -> bool:
        """Return whether this is the first session, on a follower that has answered a command."""
        return (
            self.uris[0] in self.node.uris[1:]
            and session == earlier[0]["session"]
            and any(entry["kind"] == "CommandOutcome" for entry in earlier)
        )

    def await_gaps(self, resources: list[Resource]) -> None:
        """Read until every resource has reported a gap in this step."""
        for resource in resources:
            while resource.gaps == resource.before:
                if resource.kind == "subscription":
                    self.read(resource.name, TIMEOUT_S)
                elif resource.kind == "clock":
                    self.read_clock(TIMEOUT_S)
                elif resource.kind == "consumer":
                    self.prefetch(TIMEOUT_S)
                else:
                    # A producer has no events; its submissions report the interruption.
                    assert all(submission.done() for submission in self.producer.pending())
                    resource.gaps += 1

    # ---- sessions and commands

    def connect(self) -> None:
        retry = OUTAGE_TIMEOUT_S if self.outage else None

        def connect() -> nervix_ffi.Session:
            return nervix_ffi.connect(
                self.uris,
                domain=self.domain,
                retry_timeout=retry,
                timeout=TIMEOUT_S,
                **self.options,
            )

        self.session = self.retry(connect)
        self.cleanups.append(self.session.close)
        if self.outage:
            self.node.control("accept", mode="refuse")

    def command(self, query: str) -> nervix_ffi.Outcome:
        return self.run_to_outcome(lambda: self.session.execute(query, timeout=self.timeout), query)

    def begin(self) -> None:
        """Begin a transaction. If BEGIN had to be recovered, revert and begin another."""
        while True:
            self.transaction = self.session.transaction()
            begun = self.run_to_outcome(
                lambda: self.transaction.begin(timeout=self.timeout), "BEGIN;"
            )
            assert begun.completed
            assert begun.transaction is not None
            self.history.transactions.append(begun.transaction.id)
            if self.transaction.status is not None:
                break
            self.command("REVERT;")
        self.track("transaction", "transaction")

    def append(self, query: str) -> None:
        self.run_to_outcome(lambda: self.transaction.execute(query, timeout=self.timeout), query)

    def commit(self) -> None:
        self.mark_closing("transaction")
        preview = self.transaction.preview
        assert preview is not None
        self.run_to_outcome(
            lambda: self.transaction.commit(expected=preview, timeout=self.timeout), "COMMIT;"
        )

    def track(self, kind: str, name: str) -> Resource:
        resources = Resource(kind, name, self.now)
        self.history.resources[name] = resources
        return resources

    def mark_closing(self, name: str) -> None:
        self.history.resources[name].closing = self.now

    # ---- subscriptions

    def subscribe(self, relay: str, delivery: Any) -> None:
        self.history.rows[relay] = []
        self.subscriptions[relay] = self.retry(
            lambda: self.session.subscribe(
                relay, name=relay, dropping=delivery == "DROPPING", timeout=self.timeout
            )
        )
        self.track("subscription", relay)

    def read(self, name: str, timeout: float) -> None:
        event = self.subscriptions[name].next(timeout=timeout)
        if isinstance(event, nervix_ffi.Rows):
            self.history.rows[name] += [(event.generation, number) for number in row_ids(event)]
        elif is_gap(event, EventKind.INTERRUPTED):
            self.history.resources[name].gaps += 1
            self.history.rows[name].append(None)
        else:
            raise AssertionError(f"{event} of {name}")

    def publish(self) -> None:
        """Publish a row to `news` and read it. If it falls into a gap, publish another."""
        rows = self.history.rows["news"]
        disturbed = self.history.resources["news"].gaps > 0 or bool(self.history.injected)
        while True:
            self.news += 1
            number = self.base + self.news
            self.node.publish("news", [{"id": number, "note": "news"}], domain=self.domain)
            self.history.published.append(number)
            before = self.history.resources["news"].gaps
            while self.history.resources["news"].gaps == before:
                try:
                    self.read("news", POLL_TIMEOUT_S if disturbed else self.timeout)
                except nervix_ffi.DeadlineError as error:
                    if disturbed:
                        break
                    self.on_timeout(error)
                    disturbed = True
                    break
                if rows and rows[-1] is not None and rows[-1][1] == number:
                    return
            self.end_outage()
            disturbed = True

    def read_submitted_rows(self) -> None:
        """Wait for the rows of `watched`, which replies can overtake, unless a fault lost some."""
        rows, total = self.history.rows["watched"], sum(map(len, BATCHES))
        while len(rows) < total and None not in rows and not self.history.injected:
            with suppress(nervix_ffi.DeadlineError):
                self.read("watched", POLL_TIMEOUT_S)
            self.record_faults()

    def delete(self, name: str) -> None:
        """Drain and delete a subscription."""
        self.mark_closing(name)
        with suppress(nervix_ffi.DeadlineError):
            while True:
                self.read(name, 0)
        del self.subscriptions[name]
        self.retry(
            lambda: self.session.execute(
                f"DELETE SUBSCRIPTION {name};", timeout=self.timeout, check=False
            )
        )

    # ---- the clock

    def attach(self) -> None:
        self.clock = self.retry(lambda: self.session.attach_clock(timeout=self.timeout))
        assert self.clock.read().pacing is not None
        self.track("clock", "clock")
        self.restored = True

    def read_clock(self, timeout: float) -> Any:
        event = self.clock.next(timeout=timeout)
        if isinstance(event, ClockTick):
            assert self.restored, "tick arrived before the clock was restored"
            self.history.ticks.append((event.generation, event.id))
        elif is_gap(event, ClockEventKind.INTERRUPTED):
            self.history.resources["clock"].gaps += 1
            self.history.ticks.append(None)
            self.restored = False
        elif isinstance(event, ClockChanged):
            self.restored = True
        else:
            assert not isinstance(event, ClockEnded)
            raise AssertionError(f"{event}")
        return event

    def read_clock_until(self, predicate: Callable[[Any], bool]) -> None:
        while True:
            try:
                if predicate(self.read_clock(self.timeout)):
                    return
            except nervix_ffi.DeadlineError as error:
                self.on_timeout(error)

    def tick(self) -> None:
        """Advance the clock by one period and wait for the tick."""
        newest = max((tick for tick in self.history.ticks if tick is not None), default=(0, 0))
        self.node.control("clock", advance="100ms")
        self.read_clock_until(
            lambda event: isinstance(event, ClockTick) and (event.generation, event.id) > newest
        )
        read = self.clock.read()
        if read.tick is None:
            # The session was lost after the tick, and the gap is still unread.
            assert is_gap(self.read_clock(self.timeout), ClockEventKind.INTERRUPTED)
        else:
            assert (read.generation, read.tick.id) >= newest

    def set_domain_state(self, query: str, state: ClockState) -> None:
        """Stop or start the domain and wait for the clock to change."""
        self.command(query)
        while self.clock.read().state != state:
            self.read_clock_until(lambda event: isinstance(event, ClockChanged))

    def detach(self) -> None:
        self.mark_closing("clock")
        self.retry(lambda: self.clock.close(timeout=self.timeout))
        assert self.session.domain_clock() is None

    # ---- producers and consumers

    def open_producer(self) -> None:
        self.producer = self.retry(
            lambda: self.session.open_producer("gated", FIELDS, timeout=self.timeout)
        )
        self.cleanups.append(self.producer._handle.close)
        self.track("producer", "gated")

    def open_consumer(self) -> None:
        self.consumer = self.retry(
            lambda: self.session.open_consumer("out", FIELDS, timeout=self.timeout)
        )
        self.cleanups.append(self.consumer._handle.close)
        self.track("consumer", "out")

    def ids(self, batch: int) -> list[int]:
        return [self.base + number for number in BATCHES[batch]]

    def submit(self, batch: int) -> None:
        rows = [{"id": number, "note": "x" * 300 * 4**batch} for number in self.ids(batch)]
        self.submitted[batch] = self.retry(lambda: self.producer.submit(rows, timeout=self.timeout))

    def prefetch(self, timeout: float) -> None:
        try:
            self.prefetched = self.consumer.next(timeout=timeout)
        except nervix_ffi.InterruptedReadError:
            self.history.resources["out"].gaps += 1

    def park(self) -> None:
        """Time out a read, leaving it parked on the node."""
        self.peek()
        assert self.prefetched is None

    def peek(self) -> None:
        """Poll for a delivery. A detached consumer does not reattach inside a transaction."""
        with suppress(nervix_ffi.DeadlineError):
            self.prefetch(0.02)

    def retained(self) -> int:
        """Return the emitter's number of unsettled batches."""
        description: str = self.node.control(
            "execute", domain=self.domain, statement="DESCRIBE EMITTER out;"
        )["message"]
        return int(
            dict(line.split(": ", 1) for line in description.splitlines())["retained batches"]
        )

    def idle(self) -> bool:
        """Return whether no further delivery is possible."""
        return (
            all(submission.done() for submission in self.submitted.values())
            and self.retained() == 0
        )

    def next(self) -> nervix_ffi.Delivery | None:
        """Return the next delivery, or None once idle."""
        while True:
            if self.prefetched is None:
                if self.idle():
                    return None
                try:
                    self.prefetch(self.timeout)
                except nervix_ffi.DeadlineError as error:
                    self.on_timeout(error)
            if (delivery := self.prefetched) is not None:
                self.prefetched = None
                attempt = Attempt(
                    delivery.identity.hex(), delivery.reference.hex(), row_ids(delivery.batch())
                )
                self.history.attempts.append(attempt)
                return delivery

    def take(self) -> None:
        """Receive a delivery and leave it unsettled."""
        self.unsettled = self.next()

    def settle(self, delivery: nervix_ffi.Delivery, retry: bool) -> bool:
        """Settle a delivery and return whether an acknowledgement was confirmed."""
        attempt = next(
            candidate
            for candidate in self.history.attempts
            if candidate.reference == delivery.reference.hex()
        )
        with delivery:
            while True:
                try:
                    (delivery.retry if retry else delivery.ack)(timeout=self.timeout)
                    attempt.result = "retried" if retry else "acknowledged"
                except nervix_ffi.UncertainError:
                    attempt.result = "perhaps retried" if retry else "perhaps acknowledged"
                except nervix_ffi.RejectedError:
                    attempt.result = "revoked"
                except nervix_ffi.DeadlineError as error:
                    self.on_timeout(error)
                    continue
                break
        if retry:
            # Skip the emitter's backoff.
            self.node.control("clock", advance="50ms")
        return attempt.result == "acknowledged"

    def finish(self, batch: int, retries: int = 0) -> None:
        """Settle all deliveries, retrying the first ``retries``, and record the outcome."""
        unsettled, self.unsettled = self.unsettled, None
        while (delivery := unsettled or self.next()) is not None:
            unsettled = None
            if self.settle(delivery, retries > 0):
                # Wait for the source batch's outcome, so that idle() is accurate.
                ids = self.history.attempts[-1].ids
                for number, submission in self.submitted.items():
                    if self.ids(number) == ids:
                        submission.result(timeout=TIMEOUT_S, check=False)
            retries -= 1
        self.history.submissions[batch] = self.submitted[batch].result(
            timeout=TIMEOUT_S, check=False
        )

    def close_producer(self) -> None:
        self.mark_closing("gated")
        self.retry(lambda: self.producer.close(timeout=self.timeout))

    def close_consumer(self) -> None:
        self.mark_closing("out")
        self.retry(lambda: self.consumer.close(timeout=self.timeout))
        assert self.prefetched is None
        if not self.outage:
            # The session on the former leader closes with its last endpoint.
            self.node.wait(timeout=TIMEOUT_S, sessions={"exactly": 1})


def row_ids(rows: nervix_ffi.Rows | nervix_ffi.Batch) -> list[int]:
    return [number for number in rows.column("id").to_list() if isinstance(number, int)]


def opens_resource(entry: dict[str, Any], resource: Resource, domain: str) -> bool:
    """Return whether a traced request opens the resource."""
    kind, name = entry["kind"], entry.get("name", "")
    if resource.kind == "subscription":
        return bool(kind == "SubscribeRequest" and f"SUBSCRIPTION {resource.name} " in name)
    wanted = {
        "clock": ("AttachDomainClockRequest", domain),
        "producer": ("OpenIngestorRequest", resource.name),
        "consumer": ("OpenEmitterRequest", resource.name),
        "transaction": ("AttachTransactionRequest", name),
    }
    return (kind, name) == wanted[resource.kind]
