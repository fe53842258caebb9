"""The core's account of a producer's batches, shared by the blocking and asyncio APIs.

The core takes every outcome as it arrives and returns its credit (Client manual, B-14).
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import asdict
from itertools import count
from typing import TYPE_CHECKING, Protocol

from nervix_ffi._data.batch import Batch
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import ffi, lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import NULL, call_with_outputs, check
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.wait import wait
from nervix_ffi._results.submission import (
    FailedRows,
    RowCounts,
    SubmissionOutcome,
    read_submission,
)
from nervix_ffi.errors import Error

if TYPE_CHECKING:
    from nervix_ffi._data.schema import Schema
    from nervix_ffi._ffi import CData


def _submission_owner() -> Owner:
    return Owner("nxx_submission", lib.nxx_submission_free)


class Scope(Protocol):
    """What a flush answers for: a whole ledger, or one of its writers."""

    def begin_flush(self, *, closes: bool = False) -> CData:
        """End the linger time, and create a flush. It ``closes`` writers to all other rows."""

    def is_delivering(self) -> bool:
        """Return whether the caller runs inside a writer's callback or warning."""

    def deliver(self) -> None:
        """Run the callbacks and warnings that are due."""

    def watch(self) -> None:
        """Deliver between the user's calls too. Only an event loop can."""


class WriterScope(Scope, Protocol):
    """The part of a writer that its ledger keeps."""

    def give_up(self) -> None:
        """Fail every row that has no outcome, and refuse further ones."""

    def release(self) -> bool:
        """Give up, and warn about what is left. Return whether all failures were delivered."""

    def report(self, event: str) -> None:
        """If rows are pending or have failed unreported, give up and warn."""


class Ledger:
    """The batches of one producer (B-14). It stays readable after the producer is closed."""

    def __init__(self, producer: Handle, name: str) -> None:
        self.name = name
        #: The session's log, until the producer is closed.
        self.log = producer.log
        ledger = Owner("nxx_ledger", lib.nxx_ledger_free)
        encoded = name.encode()
        check(lib.nxx_producer_ledger(producer.pointer, encoded, len(encoded), ledger.address))
        self.pointer = ledger.pointer
        #: The open writers, and closed ones with undelivered failures, by ID.
        self.writers: dict[int, WriterScope] = {}
        self._pid = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked from the one that submitted the batches."""
        return os.getpid() != self._pid

    def new_submission(self) -> CData:
        """Create a submission whose failure the ledger reports."""
        submission = _submission_owner()
        check(lib.nxx_ledger_submission(self.pointer, submission.address))
        return submission.pointer

    def pending(self) -> Iterator[CData]:
        """Yield the batches in flight and the listed failures, ordered by identity."""
        identity = 0
        while lib.nxx_ledger_pending(
            self.pointer, identity, (owner := _submission_owner()).address
        ):
            identity = lib.nxx_submission_identity(owner.pointer)
            yield owner.pointer

    def begin_flush(self, *, closes: bool = False) -> CData:
        """Create a flush of all batches and writers."""
        return begin_flush(self.pointer, NULL, closes)

    def handle(self, pointer: CData) -> Handle:
        """Return a handle for waiting on a submission, a group or a flush."""
        return Handle("producer", pointer, self.log)

    def is_delivering(self) -> bool:
        """Return whether the caller runs inside a writer's callback or warning."""
        return any(writer.is_delivering() for writer in self.writers.copy().values())

    def deliver(self) -> None:
        """Run the callbacks and warnings that are due. Idle writers cost nothing."""
        self._read_log()
        failing = 0
        while self.writers and (failing := lib.nxx_ledger_failing(self.pointer, failing)):
            if (writer := self.writers.get(failing)) is not None:
                writer.deliver()

    def watch(self) -> None:
        """Have the running event loop, if any, deliver the writers' failures."""
        for writer in self.writers.copy().values():
            writer.watch()

    def release_writer(self, key: int) -> None:
        """Stop sending a writer's rows and warn about what is left. Never waits."""
        if (writer := self.writers.get(key)) is not None and writer.release():
            self.writers.pop(key, None)

    def start_flush(self) -> None:
        """Send the writers' rows now."""
        with suppress(Error):
            self.begin_flush()

    def wait(self, deadline: Deadline) -> None:
        """Block until every batch has its outcome, and those that callbacks submit too."""
        for _ in range(2):
            flush = self.handle(self.begin_flush())
            wait(flush, lib.nxx_flush_wait, deadline, TOKEN, between=self.deliver)

    def report(self, event: str) -> None:
        """Warn about every row and batch that is not known to be completed, if there is one."""
        with ExitStack() as reports:  # Neither Ctrl-C nor a failing callback skips a report.
            reports.callback(self.report_batches, event)
            for writer in reversed(self.writers.copy().values()):
                reports.callback(writer.report, event)

    def report_batches(self, event: str) -> None:
        """Warn about the submitted batches that are not known to be completed."""
        encoded = f"{event} with unfinished batches".encode()
        with suppress(Error):  # After a fork, the batches belong to the parent.
            check(lib.nxx_ledger_report(self.pointer, encoded, len(encoded)))
        self._read_log()

    def _read_log(self) -> None:
        if (log := self.log) is not None:
            log.read()


def begin_flush(ledger: CData, group: CData, closes: bool) -> CData:
    """Create a flush, which collects the unreported failures and all that follow."""
    flush = Owner("nxx_flush", lib.nxx_flush_free)
    check(lib.nxx_ledger_flush(ledger, group, closes, flush.address))
    return flush.pointer


def read_failures(flush: CData) -> tuple[SubmissionOutcome, int, list[CData]] | None:
    """Return the least certain of a flush's failures, their number, and the first of them."""
    total = ffi.new("uint64_t *")
    example = _submission_owner()
    check(lib.nxx_flush_read(flush, total, example.address))
    if not example or (outcome := read_submission(example.pointer)) is None:
        return None
    listed = []
    for index in count():
        submission = _submission_owner()
        if not lib.nxx_flush_failure(flush, index, submission.address):
            break
        listed.append(submission.pointer)
    return outcome, total[0], listed or [example.pointer]


def read_failed_rows(schema: Schema, submission: CData) -> FailedRows | None:
    """Copy the rows and the outcome of a failed batch, if it is a writer's."""
    content = call_with_outputs(lib.nxx_submission_ipc, submission, out="bytes")
    if content is None or (outcome := read_submission(submission)) is None:
        return None
    batch = Owner("nx_batch", lib.nx_batch_release)
    check(lib.nxx_batch_from_ipc(schema._native, content[0], len(content[0]), batch.address))
    return FailedRows(Batch(schema, batch.pointer).rows(), outcome)


def count_rows(group: CData) -> list[int]:
    """Return a group's rows, in the order of ``WriterStats``."""
    counts: list[int] = call_with_outputs(lib.nxx_group_rows, group, out=" ".join(["uint64_t"] * 5))
    return counts


class Group:
    """The native side of an ``InFlight``."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        group = Owner("nxx_group", lib.nxx_group_free)
        check(lib.nxx_ledger_group(ledger.pointer, group.address))
        self.pointer = group.pointer
        #: The batches whose outcomes were not returned yet, by key.
        self.submissions: dict[int, CData] = {}

    def new_submission(self, key: int, rows: int) -> CData:
        """Create a submission in the group."""
        submission = _submission_owner()
        check(lib.nxx_group_submission(self.pointer, key, rows, submission.address))
        return submission.pointer

    def submitted(self) -> list[CData]:
        """Return the batches that no longer wait for credit."""
        return list(filter(lib.nxx_submission_identity, self.submissions.copy().values()))

    def start_flush(self) -> None:
        """Do nothing: submitted batches are sent without delay."""

    def wait(self, deadline: Deadline) -> None:
        """Block until the batches in flight have their outcomes."""
        for submission in self.submitted():
            wait(self._ledger.handle(submission), lib.nxx_submission_wait, deadline, TOKEN)

    def report(self, event: str) -> None:
        """Warn about the batches that were not returned and are not known to be completed."""
        outcomes = map(read_submission, self.submitted())
        batches = sum((RowCounts._of(outcome, 1) for outcome in outcomes), RowCounts())
        if batches.not_admitted or batches.failed or batches.unknown:
            logger.warning(
                "an InFlight of producer %s %s with unfinished batches: %s",
                *(self._ledger.name, event, batches),
                extra=asdict(batches),
            )
