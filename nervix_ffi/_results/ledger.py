"""The core's account of a producer's batches, shared by the blocking and asyncio APIs.

The core takes every outcome as it arrives and returns its credit (Client manual, B-14). With
another library, ``_adapter/ledger.py`` implements these classes instead.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import asdict
from itertools import count
from typing import TYPE_CHECKING, TypeAlias

from nervix_ffi._data.batch import Batch
from nervix_ffi._native import shutdown
from nervix_ffi._native.atomic import call_atomically
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.log import logger, warn_about_batches
from nervix_ffi._native.marshal import NULL, call_with_outputs, check, read_text
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.wait import wait
from nervix_ffi._results.submission import (
    FailedRows,
    RowCounts,
    SubmissionOutcome,
    batch_error,
    read_submission,
)
from nervix_ffi.errors import DeadlineError, Error

if TYPE_CHECKING:
    from nervix_ffi._data.schema import Schema
    from nervix_ffi._writer.sync_reporter import Reporter


def _submission_owner() -> Owner:
    return Owner("nxx_submission", lib.nxx_submission_free)


class Ticket:
    """The account of one batch, from before it is submitted."""

    __slots__ = ("pointer",)

    def __init__(self, pointer: CData) -> None:
        self.pointer = pointer

    @property
    def wait_function(self) -> Callable[..., CData]:
        """Waits for the outcome."""
        return lib.nxx_submission_wait

    def submit(self, producer: CData, batch: CData, token: CData) -> CData:
        """Submit a native batch. Call it through ``wait``."""
        return lib.nxx_producer_submit(producer, self.pointer, batch, token)

    def submit_ipc(self, producer: CData, stream: CData, size: int, token: CData) -> CData:
        """Submit an Arrow IPC stream. Call it through ``wait``."""
        return lib.nxx_producer_submit_ipc(producer, self.pointer, stream, size, token)

    def identity(self) -> int:
        """Return the batch's number within its producer, or 0 if it was not submitted."""
        return lib.nxx_submission_identity(self.pointer)

    def read(self) -> SubmissionOutcome | None:
        """Return the outcome, or None if it has not arrived."""
        return read_submission(self.pointer)

    def read_rows(self, schema: Schema) -> FailedRows | None:
        """Copy the rows and the outcome of a failed batch, if it is a writer's."""
        content = call_with_outputs(lib.nxx_submission_ipc, self.pointer, out="bytes")
        if content is None or (outcome := self.read()) is None:
            return None
        batch = Owner("nx_batch", lib.nx_batch_release)
        check(lib.nxx_batch_from_ipc(schema._native, content[0], len(content[0]), batch.address))
        return FailedRows(Batch(schema, batch.pointer).rows(), outcome)

    def dismiss(self) -> None:
        """Leave the batch out of the log and of later flushes. No signal handler runs after it."""
        call_atomically(lib.nxx_submission_dismiss, self.pointer)


class Flush:
    """Collects the unreported failures of a ledger or a writer's group, and all that follow."""

    def __init__(self, ledger: CData, group: CData, closes: bool) -> None:
        flush = Owner("nxx_flush", lib.nxx_flush_free)
        check(lib.nxx_ledger_flush(ledger, group, closes, flush.address))
        self.pointer = flush.pointer

    @property
    def wait_function(self) -> Callable[..., CData]:
        """Waits for the batches that were submitted before the flush began."""
        return lib.nxx_flush_wait

    def read(self) -> tuple[SubmissionOutcome, int, list[Ticket]] | None:
        """Return the least certain of the failures, their number, and the first of them."""
        total = ffi.new("uint64_t *")
        example = _submission_owner()
        check(lib.nxx_flush_read(self.pointer, total, example.address))
        if not example or (outcome := read_submission(example.pointer)) is None:
            return None
        listed = []
        for index in count():
            submission = _submission_owner()
            if not lib.nxx_flush_failure(self.pointer, index, submission.address):
                break
            listed.append(Ticket(submission.pointer))
        return outcome, total[0], listed or [Ticket(example.pointer)]

    def acknowledge(self) -> None:
        """Mark the failures that were read as reported. No signal handler runs after it."""
        call_atomically(lib.nxx_flush_acknowledge, self.pointer)

    def raise_failures(
        self, schema: Schema, wrap: Callable[[Ticket], object] | None = None
    ) -> None:
        """Raise one error for all failures. ``wrap`` makes a Submission, unless all are rows."""
        if (failures := self.read()) is None:
            return
        outcome, total, listed = failures
        written = {ticket: ticket.read_rows(schema) for ticket in listed}
        submissions = [wrap(ticket) for ticket in listed if wrap and not written[ticket]]
        error = batch_error(outcome, submissions, total)
        error.failed_rows = tuple(filter(None, written.values()))
        self.acknowledge()
        raise error


#: A flush answers for a whole ledger, or for one of its writers.
Scope: TypeAlias = "Ledger | Reporter"


class Ledger:
    """The batches of one producer (B-14). It stays readable after the producer is closed."""

    def __init__(self, producer: Handle, name: str) -> None:
        self.name = name
        self.pointer = self._open(producer.pointer)
        self.log = producer.log
        #: The open writers, and closed ones with undispatched failures, by ID.
        self.writers: dict[int, Reporter] = {}
        self._pid = os.getpid()

    def _open(self, producer: CData) -> CData:
        ledger = Owner("nxx_ledger", lib.nxx_ledger_free)
        name = self.name.encode()
        check(lib.nxx_producer_ledger(producer, name, len(name), ledger.address))
        return ledger.pointer

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked from the one that submitted the batches."""
        return os.getpid() != self._pid

    def new_ticket(self) -> Ticket:
        """Create a ticket whose failure the ledger reports."""
        submission = _submission_owner()
        check(lib.nxx_ledger_submission(self.pointer, submission.address))
        return Ticket(submission.pointer)

    def new_group(self) -> Group:
        """Create a group, whose failures the ledger does not report."""
        group = Owner("nxx_group", lib.nxx_group_free)
        check(lib.nxx_ledger_group(self.pointer, group.address))
        return Group(self, group.pointer)

    def pending(self) -> Iterator[Ticket]:
        """Yield the batches in flight and the listed failures, ordered by identity."""
        identity = 0
        while lib.nxx_ledger_pending(
            self.pointer, identity, (owner := _submission_owner()).address
        ):
            identity = lib.nxx_submission_identity(owner.pointer)
            yield Ticket(owner.pointer)

    def begin_flush(self, *, closes: bool = False) -> Flush:
        """End the linger time, and create a flush. It ``closes`` writers to all other rows."""
        return Flush(self.pointer, NULL, closes)

    def handle(self, target: Ticket | Group | Flush) -> Handle:
        """Return a handle for ``wait``. Closing the producer does not close it."""
        return Handle("producer", target.pointer, self.log)

    def is_dispatching(self) -> bool:
        """Return whether the caller runs inside a writer's callback or warning."""
        return any(writer.is_dispatching() for writer in self.writers.copy().values())

    def dispatch(self) -> None:
        """Run the callbacks and warnings that are due. Idle writers cost nothing."""
        self._read_log()
        failing = 0
        while self.writers and (failing := lib.nxx_ledger_failing(self.pointer, failing)):
            if (writer := self.writers.get(failing)) is not None:
                writer.dispatch()

    def watch(self) -> None:
        """Have the running event loop, if any, dispatch the writers' failures."""
        for writer in self.writers.copy().values():
            writer.watch()

    def release_writer(self, key: int) -> None:
        """Stop sending a writer's rows and warn about what is left. Never waits."""
        if (writer := self.writers.get(key)) is not None and writer.release():
            self.writers.pop(key, None)

    def finish_at_exit(self) -> None:
        """Flush work that was added after the exit flush. That flush covers its own callbacks."""
        if shutdown.exit_flush.started and not self.is_dispatching():
            shutdown.exit_flush.finish(self)

    def start_flush(self) -> None:
        """Send the writers' rows now."""
        with suppress(Error):
            self.begin_flush()

    def wait(self, deadline: Deadline) -> None:
        """Block until every batch has its outcome, and those that callbacks submit too."""
        for _ in range(2):
            flush = self.begin_flush()
            wait(self.handle(flush), flush.wait_function, deadline, TOKEN, between=self.dispatch)

    def report(self, event: str) -> None:
        """Warn about every row and batch that is not known to be completed, if there is one."""
        with ExitStack() as reports:  # Neither Ctrl-C nor a failing callback skips a report.
            reports.callback(self.report_batches, event)
            for writer in reversed(self.writers.copy().values()):
                reports.callback(writer.report, event)
            if self.writers and shutdown.exit_flush.started:
                try:
                    self.wait(Deadline(0, None))
                except DeadlineError:  # No time is left for the rows that callbacks would write.
                    self.begin_flush(closes=True)

    def report_batches(self, event: str) -> None:
        """Warn about the submitted batches that are not known to be completed."""
        encoded = f"{event} with unfinished batches".encode()
        text = Owner("nxx_text", lib.nxx_text_free)
        try:
            self._read_log()
        finally:
            if lib.nxx_ledger_report(self.pointer, encoded, len(encoded), text.address):
                warn_about_batches(**json.loads(read_text(text)))

    def _read_log(self) -> None:
        if self.log is not None:
            self.log.read()


def count_rows(group: CData) -> list[int]:
    """Return a group's rows, in the order of ``WriterStats``."""
    counts: list[int] = call_with_outputs(lib.nxx_group_rows, group, out=" ".join(["uint64_t"] * 5))
    return counts


class Group:
    """The batches of an ``InFlight``."""

    def __init__(self, ledger: Ledger, pointer: CData) -> None:
        self._ledger = ledger
        self.pointer = pointer
        #: The batches whose outcomes were not returned yet, by key.
        self.tickets: dict[int, Ticket] = {}

    @property
    def wait_function(self) -> Callable[..., CData]:
        """Waits until ``next`` has a key or the group is closed."""
        return lib.nxx_group_wait

    def new_ticket(self, key: int, rows: int) -> Ticket:
        submission = _submission_owner()
        check(lib.nxx_group_submission(self.pointer, key, rows, submission.address))
        return Ticket(submission.pointer)

    def next(self, taken: int) -> int:
        """Forget a key, and return that of the batch that finished first, or 0."""
        return lib.nxx_group_next(self.pointer, taken)

    def counts(self) -> RowCounts:
        """Count the rows of the batches that have an outcome."""
        return RowCounts(*count_rows(self.pointer)[:-1])

    def close(self) -> None:
        """Refuse further batches, and give up on those in flight."""
        check(lib.nxx_group_close(self.pointer))

    def submitted(self) -> list[Ticket]:
        """Return the batches that no longer wait for credit."""
        return [ticket for ticket in self.tickets.copy().values() if ticket.identity()]

    def start_flush(self) -> None:
        """Do nothing: submitted batches are sent without delay."""

    def wait(self, deadline: Deadline) -> None:
        """Block until the batches in flight have their outcomes."""
        for ticket in self.submitted():
            wait(self._ledger.handle(ticket), ticket.wait_function, deadline, TOKEN)

    def report(self, event: str) -> None:
        """Warn about the batches that were not returned and are not known to be completed."""
        outcomes = [ticket.read() for ticket in self.submitted()]
        batches = sum((RowCounts._of(outcome, 1) for outcome in outcomes), RowCounts())
        if batches.not_admitted or batches.failed or batches.unknown:
            logger.warning(
                "an InFlight of producer %s %s with unfinished batches: %s",
                *(self._ledger.name, event, batches),
                extra=asdict(batches),
            )
