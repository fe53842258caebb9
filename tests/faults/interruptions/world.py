"""The objects that a case uses, and what must hold for each after an interruption."""

from __future__ import annotations

import gc
import signal
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from types import SimpleNamespace
from typing import Any

import nervix_ffi
from nervix_ffi import ClosedError, CommandFailed, Delivery, Session
from nervix_ffi.testing import LoopbackError, LoopbackNode
from tests.support import DOMAIN, connect, eventually, publish
from tests.support.endpoints import COMBINED_GRAPH, consumer, override_reply, producer, rows

GRAPH = f"""
CREATE PACED DOMAIN paced WITH PERIOD 1h SKEW 1h; USE paced; START;
{COMBINED_GRAPH.replace("START;", "")}
CREATE RELAY latest SCHEMA row UNBRANCHED WITH MATERIALIZED STATE LAST BY TIMESTAMP;
START;
"""

#: Only a failing check waits this long. It is shorter than the emitter's ACK TIMEOUT, after which
#: a lost delivery would come back.
TIMEOUT_S = 15.0

IS_BUNDLED = nervix_ffi.library().bundled

_numbers = count(1)


class Witness:
    """A session of its own, which feeds the emitter and sees every row that producers send."""

    def __init__(self, node: LoopbackNode) -> None:
        self.node = node
        self._session = connect(node)
        self._sent = self._session.subscribe("quiet")
        self._markers = producer(self._session)
        self._seen: set[int] = set()
        self.feeder = producer(self._session, "gated")

    def check_rows(self) -> None:
        """Assert that no row has arrived twice."""
        marker = next(_numbers)
        self._markers.send(rows(marker), timeout=TIMEOUT_S)
        while marker not in self._seen:
            for number in ids_of(self._sent.next(timeout=TIMEOUT_S)):
                assert number not in self._seen, "a row was sent twice"
                self._seen.add(number)

    def check_commands(self) -> None:
        """Assert that no command has run twice."""
        counts = self.node.counts()
        assert set(counts["executed"].values()) <= {1}, "a command ran twice"
        assert not counts["violations"]

    def wait_until_alone(self, *, sessions: bool) -> None:
        """Assert that the server holds nothing but the witness's own resources."""
        own = {"producers": 2, "consumers": 0, "subscriptions": 1}
        own |= {"sessions": 1} if sessions else {}
        exactly = {name: {"exactly": number} for name, number in own.items()}
        with suppress(LoopbackError):
            self.node.wait(timeout=TIMEOUT_S, references=[], **exactly)
            return
        counts = self.node.counts()
        counts["sessions"] = counts["sessions"]["open"]
        assert {name: counts[name] for name in own} == own, {name: counts[name] for name in own}


def ids_of(result: Any) -> list[int]:
    """Return the IDs in whatever a read returned: a row, an event, a delivery or a table."""
    if isinstance(result, (dict, tuple)):
        return [result["id"] if isinstance(result, dict) else result.id]
    if isinstance(result, (nervix_ffi.Rows, Delivery)):
        return [row["id"] for row in result.rows()]
    if hasattr(result, "shape"):
        return [int(str(number)) for number in result["id"]]
    return []


class World:
    """Fresh objects for one run of a case.

    Each generator below yields one attribute, on first use. After the run it continues, checks
    that the object still works, and closes it. ClosedError passes that check.
    """

    def __init__(self, witness: Witness) -> None:
        self.node = witness.node
        self._witness = witness
        self._checks: list[Iterator[Any]] = []
        #: The attributes that have been made, in order.
        self.used: list[str] = []
        #: The results of the case's runs.
        self.results: list[Any] = []
        #: Whether the interruption came in the last instructions of a call.
        self.may_lose_result = False

    def __getattr__(self, name: str) -> Any:
        steps = getattr(World, f"_make_{name}")(self)
        setattr(self, name, next(steps))
        self._checks.append(steps)
        self.used.append(name)
        return getattr(self, name)

    def rows(self) -> list[dict[str, Any]]:
        """Return rows that have never been sent."""
        return rows(next(_numbers), next(_numbers))

    def create(self) -> str:
        """Return a statement that can only succeed once."""
        return f"CREATE SCHEMA s{next(_numbers)} (a I64);"

    def check(self) -> None:
        """Check and close every object, the newest first."""
        while self._checks:
            with suppress(ClosedError):
                next(self._checks.pop(), None)
        self._forget()
        self._witness.wait_until_alone(sessions=True)
        self._witness.check_rows()

    def _forget(self) -> None:
        for name in self.used:
            vars(self).pop(name, None)
        self.results.clear()
        gc.collect()

    def _flat_results(self) -> list[Any]:
        """Return the items that the case took, one or a list at a time."""
        lists = [result if isinstance(result, list) else [result] for result in self.results]
        return [item for items in lists for item in items if item is not None]

    def _check_reads(self, read: Callable[..., Any], expected: list[int]) -> None:
        """Assert that the runs of the case and further reads return each row once, in order."""
        received = [number for result in self.results for number in ids_of(result)]
        while received[-1:] != expected[-1:]:
            received += ids_of(read(timeout=TIMEOUT_S))
        if self.may_lose_result:
            expected = expected[-len(received) :]
        assert received == expected, f"read {received} instead of {expected}"

    def _publish(self, session: Session) -> list[int]:
        """Publish more events than two runs of a case read, and wait until they have arrived."""
        for first in (0, 2, 4):
            publish(self.node, first, first + 1)
        session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
        return list(range(6))

    def _make_session(self) -> Iterator[Session]:
        with connect(self.node) as session:
            yield session
            self._forget()
            self._witness.wait_until_alone(sessions=False)
            session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)

    def _make_paced_session(self) -> Iterator[Session]:
        self.session.use("paced")
        yield self.session

    def _make_execution(self) -> Iterator[Any]:
        execution = self.session.prepare(self.create())
        yield execution
        assert execution.run(timeout=TIMEOUT_S).completed

    def _make_idle_selector(self) -> Iterator[Any]:
        execution = self.execution
        with nervix_ffi.Selector() as selector:
            yield selector
            selector.add(execution)
            while execution not in selector.wait(timeout=TIMEOUT_S):
                pass
            assert selector.outcome(execution).completed

    def _make_selector(self) -> Iterator[Any]:
        self.idle_selector.add(self.execution)
        yield self.idle_selector

    def _make_new_transaction(self) -> Iterator[Any]:
        transaction = self.session.transaction()
        yield transaction
        with suppress(nervix_ffi.InvalidArgumentError, CommandFailed):  # Not begun, or finished.
            transaction.revert(timeout=TIMEOUT_S)
        with self.session.transaction(timeout=TIMEOUT_S):
            pass

    def _make_transaction(self) -> Iterator[Any]:
        self.new_transaction.begin()
        self.new_transaction.execute(self.create())
        yield self.new_transaction

    def _make_plan(self) -> Iterator[Any]:
        with self.session.plan(self.create()) as plan:
            yield plan

    def _make_session_with_notices(self) -> Iterator[Session]:
        session = self.session
        expected = ["first", "second", "third"]
        for message in expected:
            self.node.control("notice", level="Warning", message=message)
        yield session
        messages = [notice.message for notice in self._flat_results()]
        while messages[-1:] != expected[-1:] and not self.may_lose_result:
            messages.append(session.next_notice(timeout=TIMEOUT_S).message)
        assert messages == expected or self.may_lose_result, f"read {messages}"

    def _make_subscription(self) -> Iterator[Any]:
        with self.session.subscribe("readings") as subscription:
            expected = self._publish(self.session)
            yield subscription
            self._check_reads(subscription.next, expected)

    def _make_idle_subscription(self) -> Iterator[Any]:
        with self.session.subscribe("readings") as subscription:
            yield subscription
            self._check_reads(subscription.next, self._publish(self.session))

    def _make_subscribed(self) -> Iterator[Any]:
        """The outcome of a statement that subscribed, and whose events go to the session."""
        name = f"s{next(_numbers)}"
        yield self.session.execute(f"CREATE SUBSCRIPTION {name} TO readings;")
        self.session.execute(f"DELETE SUBSCRIPTION {name};", timeout=TIMEOUT_S, check=False)

    def _make_session_with_events(self) -> Iterator[Session]:
        assert self.subscribed
        expected = self._publish(self.session)
        yield self.session
        self._check_reads(self.session.next_event, expected)

    def _make_event(self) -> Iterator[Any]:
        with self.session.subscribe("sites") as sites:
            row = {"id": 1, "site": "north", "secret": "x"}
            self.node.publish("sites", [row], domain=DOMAIN)
            event = sites.next(timeout=TIMEOUT_S)
        yield event
        assert ids_of(event) == [1]
        assert not IS_BUNDLED or event.to_arrow().num_rows == 1

    def _make_gap(self) -> Iterator[Any]:
        kind = nervix_ffi.enums.EventKind.INTERRUPTED
        yield nervix_ffi.Gap("readings", 1, kind, _schema=self.batch.schema)

    def _make_clock(self) -> Iterator[Any]:
        with self.paced_session.attach_clock() as clock:
            yield clock
            self._check_first_clock_event(clock.next)

    def _make_session_with_clock(self) -> Iterator[Session]:
        self.paced_session.execute("ATTACH DOMAIN CLOCK;")
        yield self.session
        self._check_first_clock_event(self.session.next_clock_event)

    def _check_first_clock_event(self, read: Callable[..., Any]) -> None:
        """Assert that the only event of the next hour was not lost."""
        events = [event for event in self.results if isinstance(event, nervix_ffi.ClockEvent)]
        if not self.may_lose_result:
            assert events or read(timeout=TIMEOUT_S)

    def _make_reading(self) -> Iterator[Any]:
        reading = self.clock.read()
        yield reading
        assert reading.logical_time_at()

    def _make_batch(self) -> Iterator[Any]:
        original = self.rows()
        batch = nervix_ffi.Batch.from_data(self._witness.feeder.schema, original)
        yield batch
        assert batch.rows() == batch.to_arrow().to_pylist() == original

    def _make_producer(self) -> Iterator[Any]:
        with producer(self.session, credit_batches=2) as sender:
            yield sender
            for _ in range(3):  # More than its credit, so none of that may be lost.
                sender.submit(self.rows(), timeout=TIMEOUT_S)
            sender.flush(timeout=TIMEOUT_S)
            assert not sender.pending()

    def _make_submission(self) -> Iterator[Any]:
        submission = self.producer.submit(self.rows())
        yield submission
        assert submission.result(timeout=TIMEOUT_S).completed

    def _make_failed_submission(self) -> Iterator[Any]:
        override_reply(self.node, "SubmitBatchRequest", "Rejected")
        with producer(self.session) as sender:
            submission = sender.submit(self.rows())
            eventually(submission.done)
            yield submission
            assert self.may_lose_result or submission.outcome in self.results, "it went unreported"

    def _make_load(self) -> Iterator[Any]:
        source = [self.producer.batch(self.rows()) for _ in range(3)]
        yield SimpleNamespace(source=source, result=self.producer.load(source[:1]))

    def _make_in_flight(self) -> Iterator[Any]:
        flight = nervix_ffi.InFlight[int](self.producer)
        for tag in range(3):
            flight.submit(self.rows(), tag)
        self.producer.flush()
        yield flight
        self.results.append(flight.close(TIMEOUT_S))
        pairs = [result for result in self._flat_results() if isinstance(result, tuple)]
        tags = sorted(tag for tag, _ in pairs if tag is not None)
        assert self.may_lose_result or tags == [0, 1, 2], f"returned the tags {tags}"

    def _make_writer(self) -> Iterator[Any]:
        with self.producer.writer() as writer:
            writer.write(self.rows()[0])
            yield writer
            writer.write(self.rows()[0])
            writer.flush(timeout=TIMEOUT_S)

    def _make_failed_writer(self) -> Iterator[Any]:
        """A writer with a failure to deliver. Its callback or a flush must report that."""
        failures: list[nervix_ffi.FailedRows] = []
        writer = self.producer.writer(on_failure=failures.append)
        override_reply(self.node, "SubmitBatchRequest", "Draining")
        row = self.rows()[0]
        eventually(writer.write(row).done)
        yield writer
        try:
            writer.close(timeout=TIMEOUT_S)
        except nervix_ffi.NotAdmitted as error:
            failures = list(error.failed_rows)
        assert [failure.rows for failure in failures] == [[row]]

    def _make_signalled_writer(self) -> Iterator[Any]:
        """A writer that the signal handler writes to, before it raises KeyboardInterrupt."""

        def write_and_interrupt(*_: object) -> None:
            receipts.append(writer.write(self.rows()[0], timeout=TIMEOUT_S))
            raise KeyboardInterrupt

        writer = self.producer.writer(batch_rows=1, buffer_batches=1, ordered=True)
        receipts = [writer.write(row) for row in self.rows()]
        signal.signal(signal.SIGINT, write_and_interrupt)
        yield writer
        signal.signal(signal.SIGINT, signal.default_int_handler)
        writer.close(timeout=TIMEOUT_S)
        assert all(receipt.outcome.completed for receipt in receipts)

    def _make_receipt(self) -> Iterator[Any]:
        receipt = self.writer.write(self.rows()[0])
        yield receipt
        self.writer.flush(timeout=TIMEOUT_S)
        assert receipt.result(timeout=TIMEOUT_S).completed

    def _make_consumer(self) -> Iterator[Any]:
        self._fed = [next(_numbers) for _ in range(3)]
        submissions = [self._witness.feeder.submit(rows(number)) for number in self._fed]
        with suppress(ClosedError), consumer(self.session, credit_batches=4) as receiver:
            yield receiver
        with consumer(self.session, credit_batches=4) as cleaner:
            while not all(submission.done() for submission in submissions):
                with suppress(nervix_ffi.DeadlineError):
                    cleaner.next(timeout=0.005).ack()
        for submission in submissions:
            submission.result(check=False)

    def _make_reader(self) -> Iterator[Any]:
        """A consumer whose case returns every delivery that it reads."""
        yield self.consumer
        self._check_reads(self.consumer.next, self._fed)

    def _make_delivery(self) -> Iterator[Any]:
        delivery = self.consumer.next(timeout=TIMEOUT_S)
        yield delivery
        assert ids_of(delivery) == self._fed[:1]
        delivery.ack(timeout=TIMEOUT_S, check=False)
