"""The worker threads of the soak test."""

from __future__ import annotations

import itertools
import os
import random
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any, ClassVar

import pyarrow

import nervix_ffi
from nervix_ffi import ClockChanged, ClockGap, ClockTick, Error, Rows
from nervix_ffi.enums import (
    ClockEventKind,
    Disposition,
    Settlement,
    SubmissionResult,
    TransactionState,
)
from tests.stress.soak.calls import REFUSED, RETRY_LIMIT_S, RETRYABLE, TIMEOUT_S, UNCERTAIN, Calls
from tests.stress.soak.graph import BEAT, DOMAIN, EMITTER, FIELDS, INGESTOR, RELAY, note

if TYPE_CHECKING:
    from tests.stress.soak.run import Soak

#: Maximum pause between steps, to limit CPU use.
MAX_PAUSE_S = 0.04


class Worker:
    """A thread that repeats ``step`` until the run ends."""

    name: ClassVar[str]

    def __init__(self, soak: Soak) -> None:
        self.soak = soak
        self.node = soak.node
        self.ledger = soak.ledger
        self.rng = random.Random(f"{self.name} {soak.seed}")
        self.calls = Calls(soak.ledger, self.rng, soak.canceller)
        self.last = time.monotonic()
        self.thread = threading.Thread(target=self._run, name=self.name, daemon=True)

    def _run(self) -> None:
        try:
            self.begin()
            while not self.soak.ending.is_set():
                self.step()
                self.last = time.monotonic()
                self.soak.ending.wait(self.rng.uniform(0, MAX_PAUSE_S))
            self.end()
        except BaseException:
            self.ledger.fail(f"{self.name} ended:\n{traceback.format_exc()}")
            self.soak.failed.set()
            self.soak.fed.set()

    def begin(self) -> None:
        """Set up before the first step."""

    def step(self) -> None:
        """Perform one operation."""
        raise NotImplementedError

    def end(self) -> None:
        """Clean up after fault injection has stopped."""

    def retry(self, call: Callable[[], Any]) -> Any:
        """Retry a call after transient errors."""
        since = time.monotonic()
        while True:
            try:
                return call()
            except Error as error:
                if not isinstance(error, RETRYABLE):
                    raise
                if time.monotonic() - since > RETRY_LIMIT_S:
                    raise
                self.ledger.count(f"tried again: {type(error).__name__}")
                time.sleep(0.02)


class CommandWorker(Worker):
    """Creates and drops schemas, checking that each command executes once."""

    name = "commander"

    def begin(self) -> None:
        self._numbers = itertools.count(1)
        self._alive: deque[str] = deque()

    def command(self, statement: str) -> nervix_ffi.Outcome:
        outcome = self.calls.outcome(self.retry(lambda: self.soak.shared.prepare(statement)))
        self.ledger.count("command")
        return outcome

    def change(self, statement: str) -> None:
        outcome = self.command(statement)
        if not outcome.completed or outcome.already_existed:
            self.ledger.fail(f"{statement} did not execute exactly once: {outcome}")
        self.ledger.expect_executed(outcome.reference)

    def step(self) -> None:
        if len(self._alive) < 20 and self.rng.random() < 0.6:
            name = f"c{next(self._numbers)}"
            self.change(f"CREATE SCHEMA {name} (id U32);")
            self._alive.append(name)
            self.check_exists(name)
        elif self._alive:
            name = self._alive.popleft()
            self.change(f"DROP SCHEMA {name};")
            if self.soak.exists(name):
                self.ledger.fail(f"schema {name} is there after it was dropped")

    def check_exists(self, name: str) -> None:
        shown = self.command(f"SHOW CREATE SCHEMA {name};")
        if not shown.completed or name not in shown.message:
            self.ledger.fail(f"schema {name} was made and is not shown: {shown}")

    def end(self) -> None:
        for name in self._alive:
            self.check_exists(name)
            self.change(f"DROP SCHEMA {name};")


class Undo(Exception):
    """Ends the block of a transaction without a commit."""


class TransactionWorker(Worker):
    """Begins transactions, and commits, reverts or abandons them."""

    name = "transactor"

    def begin(self) -> None:
        self._session = self.soak.connect()
        self._numbers = itertools.count(1)

    def step(self) -> None:
        number = next(self._numbers)
        names = [f"t{number}_{index}" for index in range(self.rng.randint(1, 4))]
        appended: list[str] = []
        plan = self.rng.choice(["block", "block", "commit", "preview", "revert", "raise"])
        committed = False
        try:
            with self._session.transaction(timeout=TIMEOUT_S) as tx:
                for name in names:
                    appended.append(self.append(tx, f"CREATE SCHEMA {name} (id U32);"))
                self.forbidden()
                if plan == "raise":
                    raise Undo
                if plan == "revert":
                    self.decided(lambda: tx.revert(**self.calls.limits()))
                elif plan != "block":
                    preview = tx.preview if plan == "preview" else None
                    committed = self.decided(
                        lambda: tx.commit(expected=preview, **self.calls.limits())
                    )
                if plan != "block" and not committed and not tx.finished:
                    raise Undo
            committed = committed or plan == "block"
        except Undo:
            self.ledger.count("transaction reverted")
        except nervix_ffi.TransactionError as error:
            self.ledger.count(f"transaction lost: {type(error).__name__}")
            if error.status is not None and error.status.state == TransactionState.COMMITTED:
                self.ledger.fail(f"COMMITTED reported without a commit outcome: {error}")
        except nervix_ffi.CommandFailed as error:
            # Reattaching the transaction was refused after a reconnect.
            if not any(
                phrase in str(error) for phrase in ("holds no transaction", "no longer held")
            ):
                raise
            self.ledger.count("transaction not attached again")
        except Error as error:
            outcome = self.calls.recover(error)
            query = "" if error.execution is None else error.execution.query
            committed = outcome is not None and outcome.completed and query.startswith("COMMIT")
            if outcome is not None and outcome.completed and query.startswith("BEGIN"):
                # BEGIN took effect, but the block was never entered.
                self.retry(lambda: self._session.execute("REVERT;", timeout=TIMEOUT_S, check=False))
                self.ledger.count("transaction begun too late")
        if committed:
            self.ledger.count("transaction committed")
        self.check(names, appended, committed)

    def append(self, tx: nervix_ffi.Transaction, statement: str) -> str:
        try:
            outcome = tx.execute(statement, **self.calls.limits())
        except nervix_ffi.CommandFailed:
            raise
        except Error as error:
            result = self.calls.completed(error)
            if result is None:
                raise Undo from None
            outcome = result
        assert outcome.reference is not None
        if outcome.preview is None:
            self.ledger.fail(f"an append was completed and not admitted: {outcome}")
        self.ledger.count("append")
        return outcome.reference

    def decided(self, call: Callable[[], nervix_ffi.Outcome]) -> bool:
        """Return whether a commit or revert completed, recovering its outcome if needed."""
        try:
            return call().completed
        except nervix_ffi.CommandFailed:
            raise
        except Error as error:
            return self.calls.completed(error) is not None

    def forbidden(self) -> None:
        if self.rng.random() < 0.3:
            statement = self.rng.choice(
                ["ATTACH DOMAIN CLOCK;", f"CREATE SUBSCRIPTION no TO {RELAY};", f"USE {BEAT};"]
            )
            outcome = self._session.execute(statement, timeout=TIMEOUT_S, check=False)
            if outcome.disposition != Disposition.FAILED:
                self.ledger.fail(
                    f"{statement} went through while a transaction was gated: {outcome}"
                )

    def check(self, names: list[str], appended: list[str], committed: bool) -> None:
        for reference in appended:
            self.ledger.expect_executed(reference)
            self.ledger.expect_applied(reference, int(committed))
        for name in names:
            if self.soak.exists(name) != committed:
                self.ledger.fail(f"schema {name} exists={not committed}, but committed={committed}")
            if committed:
                self.soak.execute(f"DROP SCHEMA {name};")

    def end(self) -> None:
        self._session.close()


class Subscriber(Worker):
    """Checks that rows are consecutive unless a gap is reported."""

    name = "subscriber"

    def step(self) -> None:
        try:
            subscription = self.soak.shared.subscribe(
                RELAY, dropping=self.rng.random() < 1 / 3, **self.calls.limits()
            )
        except nervix_ffi.CommandFailed:
            self.ledger.count("subscription refused")
            return
        except Error as error:
            outcome = self.calls.recover(error)
            if outcome is not None and outcome.subscription is not None:
                name = outcome.subscription.name
                self.delete(
                    lambda: self.soak.shared.execute(
                        f"DELETE SUBSCRIPTION {name};", timeout=TIMEOUT_S
                    )
                )
            return
        self.ledger.count("subscription")
        self.read(subscription, until=time.monotonic() + self.rng.uniform(0.5, 6.0))
        if self.rng.random() < 0.5:
            self.delete(
                lambda: self.soak.shared.execute(
                    f"DELETE SUBSCRIPTION {subscription.name};", timeout=TIMEOUT_S
                )
            )
        subscription.close()

    def delete(self, call: Callable[[], object]) -> None:
        with suppress(nervix_ffi.CommandFailed):
            try:
                call()
            except nervix_ffi.CommandFailed:
                raise
            except Error as error:
                if self.calls.recover(error) is None:
                    self.retry(call)

    def read(self, subscription: nervix_ffi.Subscription, until: float) -> None:
        last: int | None = None
        gap = True
        while time.monotonic() < until and not self.soak.ending.is_set():
            try:
                event = subscription.next(timeout=0.5)
            except nervix_ffi.DeadlineError:
                continue
            self.last = time.monotonic()
            if not isinstance(event, Rows):
                self.ledger.gap(type(event).__name__)
                if isinstance(event, nervix_ffi.SubscriptionEnded):
                    self.ledger.fail(f"a subscription ended by itself: {event!r}")
                    return
                gap = True
                continue
            for number in self.numbers(event):
                if last is not None and (number <= last or (not gap and number != last + 1)):
                    self.ledger.fail(f"row {number} follows row {last} in {event!r}, gap: {gap}")
                last = number
                gap = False

    def numbers(self, event: Rows) -> list[int]:
        way = self.rng.randrange(3)
        self.ledger.count("rows read", len(event))
        if way == 0:
            batch = event.to_arrow()
            rows = batch.to_pylist()
        elif way == 1:
            rows = pyarrow.record_batch(event).to_pylist()
        else:
            rows = event.rows()
        for row in rows:
            if row["note"] != f"row {row['id']}" or row["value"] != (
                None if row["id"] % 2 else row["id"]
            ):
                self.ledger.fail(f"a row is not what was published: {row}")
        return [row["id"] for row in rows]


class ClockWorker(Worker):
    """Follows a paced clock, reads its ticks and sleeps by it."""

    name = "clockwork"

    def step(self) -> None:
        try:
            clock = self.soak.shared.attach_clock(BEAT, **self.calls.limits())
        except nervix_ffi.RejectedError:
            self.ledger.count("clock refused")
            return
        except Error as error:
            if not isinstance(error, (*UNCERTAIN, *REFUSED)):
                raise
            return
        self.ledger.count("clock attached")
        until = time.monotonic() + self.rng.uniform(0.5, 5.0)
        if self.rng.random() < 0.5:
            self.ticks(clock, until)
        else:
            self.sleeps(clock, until)
        while True:
            try:
                clock.close(**self.calls.limits())
                return
            except nervix_ffi.CommandFailed:
                self.ledger.count("clock detach refused")
            except Error as error:
                if self.calls.recover(error) is not None:
                    return

    def ticks(self, clock: nervix_ffi.Clock, until: float) -> None:
        generation = newest = 0
        while time.monotonic() < until and not self.soak.ending.is_set():
            try:
                event = clock.next(timeout=0.5)
            except nervix_ffi.DeadlineError:
                continue
            if isinstance(event, ClockGap) and event.kind == ClockEventKind.INTERRUPTED:
                self.ledger.gap("ClockInterrupted")
                newest = 0
            elif isinstance(event, ClockChanged):
                if event.generation < generation:
                    self.ledger.fail(f"the clock went back from generation {generation}: {event}")
                if event.generation != generation or event.pacing is None:
                    newest = 0
                generation = event.generation
            elif isinstance(event, ClockTick):
                if event.generation < generation or (
                    event.generation == generation and event.id <= newest
                ):
                    self.ledger.fail(f"after tick {newest} of generation {generation} came {event}")
                generation, newest = event.generation, event.id
                self.ledger.count("tick")

    def sleeps(self, clock: nervix_ffi.Clock, until: float) -> None:
        while time.monotonic() < until and not self.soak.ending.is_set():
            try:
                now = clock.read()
            except nervix_ffi.ClosedError:
                self.ledger.fail("the clock detached unexpectedly")
                return
            if now.pacing is None:
                self.soak.ending.wait(0.05)
                continue
            center = now.logical_time_at() + self.rng.randrange(0, 300_000_000)
            try:
                reached = now.sleep_until(center, timeout=self.rng.choice([TIMEOUT_S, 0.05]))
            except nervix_ffi.DeadlineError:
                continue
            self.ledger.count("sleep" if reached else "sleep interrupted")
            if reached and now.logical_time_at() < center:
                self.ledger.fail(f"a sleep ended {center - now.logical_time_at()} ns too early")


class ProducerWorker(Worker):
    """Submits batches of unique rows and records their outcomes."""

    name = "feeder"

    def begin(self) -> None:
        self._in_flight: deque[tuple[nervix_ffi.Submission, tuple[int, ...]]] = deque()
        self._producer = self.open()

    def open(self) -> nervix_ffi.Producer:
        opened: nervix_ffi.Producer = self.retry(
            lambda: self.soak.traffic.open_producer(
                INGESTOR,
                FIELDS,
                domain=DOMAIN,
                credit_batches=self.rng.randint(2, 16),
                **self.calls.limits(),
            )
        )
        self.ledger.count("producer")
        return opened

    def step(self) -> None:
        rows = tuple(itertools.islice(self.soak.rows, self.rng.randint(1, 24)))
        try:
            submission = self._producer.submit(self.data(rows), **self.calls.limits())
        except (nervix_ffi.DeadlineError, nervix_ffi.CancelledError, nervix_ffi.TransportError):
            self.ledger.expect_undelivered(rows, "it was not submitted in time")
            self.ledger.count("batch not submitted")
        except nervix_ffi.ReopenRequiredError as error:
            self.ledger.expect_undelivered(rows, f"the producer has to be reopened: {error}")
            self.reopen()
        else:
            self._in_flight.append((submission, rows))
            self.ledger.count("batch")
        while self._in_flight and (
            self._in_flight[0][0].done() or len(self._in_flight) >= self._producer.grant.batches
        ):
            if not self.take(*self._in_flight[0]):
                break
            self._in_flight.popleft()
        if self.rng.random() < 0.005:
            self.reopen()

    def data(self, rows: tuple[int, ...]) -> Any:
        values = [{"id": row, "note": note(row)} for row in rows]
        if self.rng.random() < 0.5:
            return values
        schema = pyarrow.schema(
            [pyarrow.field("id", pyarrow.uint64(), nullable=False), ("note", pyarrow.string())]
        )
        return pyarrow.RecordBatch.from_pylist(values, schema)

    def take(self, submission: nervix_ffi.Submission, rows: tuple[int, ...]) -> bool:
        """Record the outcome, or return False if it is still pending."""
        try:
            outcome = submission.result(check=False, **self.calls.limits())
        except (nervix_ffi.DeadlineError, nervix_ffi.CancelledError):
            return False
        result = outcome.result
        self.ledger.count(f"batch {getattr(result, 'name', result)}")
        if result == SubmissionResult.COMPLETED:
            self.ledger.completed(rows)
        elif result == SubmissionResult.NOT_ADMITTED:
            self.ledger.expect_undelivered(rows, f"not admitted: {outcome}")
        elif "may have" not in str(outcome):
            self.ledger.fail(f"the message does not mention the uncertainty: {outcome}")
        return True

    def reopen(self) -> None:
        """Collect the pending outcomes and replace the producer."""
        old = self._producer
        while self._in_flight:
            if self.take(*self._in_flight[0]):
                self._in_flight.popleft()
        with suppress(
            nervix_ffi.DeadlineError, nervix_ffi.CancelledError, nervix_ffi.ReopenRequiredError
        ):
            old.close(**self.calls.limits())
        if old.pending():
            self.ledger.fail(f"submissions are pending whose outcomes were taken: {old.pending()}")
        self._producer = self.open()

    def end(self) -> None:
        self.reopen()
        self._producer.close(timeout=TIMEOUT_S)
        self.soak.fed.set()


class ConsumerWorker(Worker):
    """Acknowledges, retries, rejects or abandons deliveries."""

    name = "taker"

    def begin(self) -> None:
        self._consumer = self.open()

    def session(self) -> nervix_ffi.Session:
        return self.soak.traffic

    def open(self) -> nervix_ffi.Consumer:
        opened: nervix_ffi.Consumer = self.retry(
            lambda: self.session().open_consumer(
                EMITTER,
                FIELDS,
                domain=DOMAIN,
                credit_batches=self.rng.randint(1, 8),
                **self.calls.limits(),
            )
        )
        self.ledger.count("consumer")
        return opened

    def step(self) -> None:
        if self.rng.random() < 0.003:
            self.reopen()
        self.take(0.5)

    def take(self, seconds: float) -> bool:
        """Process one delivery. Return False on timeout."""
        try:
            delivery = self._consumer.next(timeout=seconds)
        except nervix_ffi.DeadlineError:
            return False
        except nervix_ffi.InterruptedReadError:
            self.ledger.gap("InterruptedReadError")
            return True
        except nervix_ffi.ReopenRequiredError:
            self.reopen()
            return True
        with closing(delivery):
            stale = self.ledger.delivered(delivery.identity, self.rows(delivery))
            self.decide(delivery, stale)
        return True

    def rows(self, delivery: nervix_ffi.Delivery) -> tuple[int, ...]:
        ways: list[Callable[[], list[dict[str, Any]]]] = [
            delivery.rows,
            lambda: delivery.to_arrow().to_pylist(),
            lambda: pyarrow.record_batch(delivery).to_pylist(),
        ]
        rows = self.rng.choice(ways)()
        for row in rows:
            if row["note"] != note(row["id"]):
                self.ledger.fail(f"a row is not what was submitted: {row}")
        return tuple(row["id"] for row in rows)

    def decide(self, delivery: nervix_ffi.Delivery, stale: bool) -> None:
        # Always acknowledge a stale attempt, to check that it is not confirmed.
        roll = 0.0 if stale or self.soak.ending.is_set() else self.rng.random()
        if roll < 0.8:
            self.settle(
                delivery, "acknowledged", lambda **limits: delivery.ack(check=False, **limits)
            )
        elif roll < 0.9:
            with suppress(
                nervix_ffi.UncertainError,
                nervix_ffi.RejectedError,
                nervix_ffi.DeadlineError,
                nervix_ffi.CancelledError,
            ):
                self.ledger.count("delivery retried")
                delivery.retry(check=False, **self.calls.limits())
        elif roll < 0.93:
            self.settle(
                delivery,
                "rejected",
                lambda **limits: delivery.reject("no good", check=False, **limits),
            )
        else:
            self.ledger.count("delivery left")

    def settle(
        self, delivery: nervix_ffi.Delivery, how: str, call: Callable[..., Settlement | int]
    ) -> None:
        before = self.ledger.settling(delivery.identity)
        sent = False
        while True:
            try:
                settlement = call(**self.calls.limits())
            except (nervix_ffi.DeadlineError, nervix_ffi.CancelledError) as error:
                self.ledger.count(f"settlement given up: {type(error).__name__}")
                sent = True
                continue
            except nervix_ffi.UncertainError as error:
                self.ledger.count("settlement uncertain")
                if "may" not in str(error):
                    self.ledger.fail(f"an uncertain settlement's error does not say so: {error}")
                return
            except nervix_ffi.RejectedError:
                self.ledger.count("settlement too late")
                if not sent and not before:
                    self.ledger.not_settled(delivery.identity)
                return
            if settlement == Settlement.CONFIRMED:
                self.ledger.count(f"delivery {how}")
                self.ledger.settled(delivery.identity, delivery.reference)
            else:
                self.ledger.count(f"settlement {getattr(settlement, 'name', settlement)}")
            return

    def reopen(self) -> None:
        with suppress(
            nervix_ffi.DeadlineError, nervix_ffi.CancelledError, nervix_ffi.ReopenRequiredError
        ):
            self._consumer.close(**self.calls.limits())
        self._consumer = self.open()

    def end(self) -> None:
        # Drain until the producer has finished and abandoned batches were redelivered.
        while not self.ledger.problems and (not self.soak.fed.is_set() or self.take(4.0)):
            self.take(0.2)
            self.last = time.monotonic()
        self._consumer.close(timeout=TIMEOUT_S)


class ReconnectingConsumerWorker(ConsumerWorker):
    """Consumes on its own session, which it occasionally replaces."""

    name = "other taker"

    def begin(self) -> None:
        self._session = self.soak.connect()
        super().begin()

    def session(self) -> nervix_ffi.Session:
        return self._session

    def step(self) -> None:
        if self.rng.random() < 0.005:
            self._session.close()
            self._session = self.soak.connect()
            self._consumer = self.open()
            self.ledger.count("session replaced")
        self.take(0.5)

    def end(self) -> None:
        super().end()
        self._session.close()


class ShortSessionWorker(Worker):
    """Opens a session for one operation, then closes or drops it."""

    name = "visitor"

    def step(self) -> None:
        if self.rng.random() < 0.04:
            self.fork()
            return
        session = self.soak.connect()
        self.ledger.count("session")
        visit = self.rng.choice(
            [
                self.show,
                self.suggest,
                self.subscribe,
                self.follow,
                self.produce,
                self.consume,
                self.transact,
            ]
        )
        try:
            visit(session)
        except Error as error:
            if not isinstance(error, (*RETRYABLE, nervix_ffi.CommandFailed)):
                raise
            self.ledger.count(f"visit interrupted: {type(error).__name__}")
        if self.rng.random() < 0.7:
            session.close()

    def show(self, session: nervix_ffi.Session) -> None:
        execution = session.prepare("LIST DOMAINS;")
        if DOMAIN not in self.calls.outcome(execution).message:
            self.ledger.fail(f"LIST DOMAINS does not list {DOMAIN}")

    def suggest(self, session: nervix_ffi.Session) -> None:
        session.suggest("CREATE RE", **self.calls.limits())

    def subscribe(self, session: nervix_ffi.Session) -> None:
        subscription = session.subscribe(RELAY, dropping=True, **self.calls.limits())
        with suppress(nervix_ffi.DeadlineError):
            subscription.next(timeout=1.0)
        if self.rng.random() < 0.5:
            subscription.close()

    def follow(self, session: nervix_ffi.Session) -> None:
        clock = session.attach_clock(BEAT, **self.calls.limits())
        with suppress(nervix_ffi.DeadlineError):
            clock.next(timeout=0.3)

    def produce(self, session: nervix_ffi.Session) -> None:
        producer = session.open_producer(INGESTOR, FIELDS, domain=DOMAIN, **self.calls.limits())
        if self.rng.random() < 0.5:
            producer.close(**self.calls.limits())

    def consume(self, session: nervix_ffi.Session) -> None:
        consumer = session.open_consumer(EMITTER, FIELDS, domain=DOMAIN, **self.calls.limits())
        if self.rng.random() < 0.5:
            consumer.close(**self.calls.limits())

    def transact(self, session: nervix_ffi.Session) -> None:
        with suppress(Undo), session.transaction(**self.calls.limits()):
            raise Undo

    def fork(self) -> None:
        """Check that a forked child cannot use inherited sessions but can open its own."""
        self.ledger.count("fork")
        child = os.fork()
        if child == 0:
            os._exit(self.in_child())
        deadline = time.monotonic() + 3 * TIMEOUT_S
        while time.monotonic() < deadline:
            ended, status = os.waitpid(child, os.WNOHANG)
            if ended:
                if status != 0:
                    self.ledger.fail(f"a forked child ended with status {status}")
                return
            time.sleep(0.02)
        os.kill(child, 9)
        os.waitpid(child, 0)
        self.ledger.fail("a forked child did not exit")

    def in_child(self) -> int:
        try:
            self.soak.shared.execute("LIST DOMAINS;", timeout=TIMEOUT_S)
            return 3
        except nervix_ffi.ClosedError:
            pass
        except BaseException:
            return 4
        try:
            with self.soak.connect_once(timeout=5.0) as session:
                session.execute("LIST DOMAINS;", timeout=5.0)
        except Error as error:
            return 0 if isinstance(error, RETRYABLE) else 5
        except BaseException:
            return 6
        return 0


WORKERS: list[type[Worker]] = [
    CommandWorker,
    TransactionWorker,
    Subscriber,
    ClockWorker,
    ProducerWorker,
    ConsumerWorker,
    ReconnectingConsumerWorker,
    ShortSessionWorker,
]
