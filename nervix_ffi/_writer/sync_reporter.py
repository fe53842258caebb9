"""Delivery of a writer's failures inside the user's calls. ``aio_reporter.py`` adapts it."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from dataclasses import asdict
from typing import TYPE_CHECKING

from nervix_ffi._data.batch import Batch
from nervix_ffi._data.schema import Schema
from nervix_ffi._native import shutdown
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import ffi, lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import check
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.wait import wait
from nervix_ffi._results.submission import read_submission_outcome
from nervix_ffi._util.callbacks import check_finished
from nervix_ffi._writer.results import FailedRows, WriterStats
from nervix_ffi.errors import Error

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData
    from nervix_ffi._native.deadline import Deadline

#: The shortest time between two warnings about failed batches.
WARNING_INTERVAL_S = 10.0


class FailureReport:
    """One failed batch, from when it is taken until it is settled."""

    def __init__(self, reporter: Reporter) -> None:
        #: None once its callback and its warning have ended.
        self.reporter: Reporter | None = reporter
        self.failure = Owner("nxx_writer_failure", lib.nxx_writer_failure_free)

    def settle(self, *, handled: bool) -> None:
        """Let flushes finish. They raise for the batch unless it was handled."""
        lib.nxx_writer_failure_settle(self.failure.pointer, handled)
        self.reporter = None


#: The deliveries whose callback or warning the current code belongs to, even through ``gather``.
_DELIVERIES: ContextVar[tuple[FailureReport, ...]] = ContextVar("deliveries", default=())


class Reporter:
    """Passes failed batches to ``on_failure`` or to the log. It does not refer to the Writer.

    The core keeps each failure until a caller takes it, and flushes wait until it is settled.
    Callers take different failures, so none waits for another's callback or log handler.
    """

    def __init__(
        self,
        name: str,
        pointer: CData,
        schema: Schema,
        on_failure: Callable[[FailedRows], object] | None,
    ) -> None:
        self._name = name
        self._pointer = pointer
        self._schema = schema
        self._on_failure = on_failure
        self._warned_at = -math.inf
        #: The number of failures that were taken so far.
        self.delivered = 0

    def is_delivering(self) -> bool:
        """Return whether the caller runs inside this writer's callback or warning."""
        return any(delivery.reporter is self for delivery in _DELIVERIES.get())

    def deliver(self) -> None:
        """Deliver the failures that have arrived, unless the caller is inside a delivery."""
        untaken = lib.nxx_writer_untaken(self._pointer)
        if untaken and not self.is_delivering():
            for _ in range(untaken):
                self._new_context().run(self._deliver_next)

    def watch(self) -> None:
        """Deliver failures between the user's calls too. Only an event loop can."""

    def stats(self) -> WriterStats:
        """Count the rows in each state."""
        counts = ffi.new("uint64_t[5]")
        lib.nxx_writer_rows(self._pointer, *(counts + index for index in range(5)))
        return WriterStats(
            pending=counts[0],
            completed=counts[1],
            not_admitted=counts[2],
            failed=counts[3],
            unknown=counts[4],
        )

    def read_failure(self, failure: CData) -> FailedRows:
        """Copy the rows and the outcome of a native failure."""
        batch = Owner("nx_batch", lib.nx_batch_release)
        check(lib.nxx_writer_failure_rows(failure, batch.address))
        outcome = Owner("nx_submission_outcome", lib.nx_submission_outcome_free)
        check(lib.nxx_writer_failure_outcome(failure, outcome.address))
        rows = Batch(self._schema, batch.pointer).rows()
        return FailedRows(rows, read_submission_outcome(outcome.pointer))

    def start_flush(self) -> Flush:
        """End the linger time, and return a flush of the rows so far."""
        return Flush(self, self._pointer)

    def wait(self, deadline: Deadline) -> None:
        """Block until every row so far has an outcome, and those that its callback writes too."""
        for _ in range(2):
            self.deliver()
            handle = Handle("writer", self.start_flush().pointer)
            wait(handle, lib.nxx_writer_flush_wait, deadline, False, TOKEN, between=self.deliver)

    def report(self, event: str) -> None:
        """If rows are pending or have failed unreported, close the writer and warn."""
        stats = self.stats()
        if stats.pending or lib.nxx_writer_untaken(self._pointer):
            lib.nxx_writer_abort(self._pointer)  # A callback must not leave more rows.
        if (
            shutdown.exit_flush.started
        ):  # At any other time this is a finalizer, which runs no callbacks.
            self.deliver()
        if lib.nxx_writer_unreported(self._pointer):
            lib.nxx_writer_abort(self._pointer)  # A log handler must not leave more rows.
            with suppress(Error):
                message = "writer %s %s with unfinished rows: %s"
                logger.warning(message, self._name, event, stats, extra=asdict(stats))

    def _new_context(self) -> Context:
        return copy_context()

    def _deliver_next(self) -> None:
        delivery = FailureReport(self)
        _DELIVERIES.set((*_DELIVERIES.get(), delivery))
        try:
            if lib.nxx_writer_take_failure(self._pointer, delivery.failure.address):
                self.delivered += 1
                self._handle(delivery)
        except BaseException:
            delivery.settle(handled=False)
            raise

    def _handle(self, delivery: FailureReport) -> None:
        if self._on_failure is None:
            self._leave_unhandled(delivery, None)
            return
        failed_rows = self.read_failure(delivery.failure.pointer)
        try:
            self._finish(delivery, self._on_failure(failed_rows))
        except Exception as error:
            self._leave_unhandled(delivery, error)

    def _finish(self, delivery: FailureReport, result: object) -> None:
        """Settle a failure whose callback has returned ``result``."""
        check_finished(result)
        delivery.settle(handled=True)

    def _leave_unhandled(self, delivery: FailureReport, error: BaseException | None) -> None:
        # Settle first: a thread that flushes may hold the lock of a log handler.
        lib.nxx_writer_failure_settle(delivery.failure.pointer, False)
        # A write that waits meanwhile may be accepted, so a log handler's error must not end it.
        with suppress(Error):
            if error is not None:
                message = "writer %s: on_failure raised; the next flush reports its rows"
                logger.error(message, self._name, exc_info=error)
            if time.monotonic() >= self._warned_at + WARNING_INTERVAL_S:
                self._warned_at = time.monotonic()
                failed = self.read_failure(delivery.failure.pointer)
                message = "writer %s: %d rows were not completed: %s"
                logger.warning(message, self._name, len(failed.rows), failed.outcome)
        delivery.reporter = None


class Flush:
    """The rows that one flush answers for. Abandoning it loses no failure."""

    def __init__(self, reporter: Reporter, writer: CData) -> None:
        self._reporter = reporter
        flush = Owner("nxx_writer_flush", lib.nxx_writer_flush_free)
        check(lib.nxx_writer_flush_new(writer, flush.address))
        self.pointer = flush.pointer

    def failed_rows(self) -> list[FailedRows]:
        """Return the first 100 unhandled failures."""
        failed_rows: list[FailedRows] = []
        while True:
            failure = Owner("nxx_writer_failure", lib.nxx_writer_failure_free)
            index = len(failed_rows)
            if not lib.nxx_writer_flush_failure(self.pointer, index, failure.address):
                return failed_rows
            failed_rows.append(self._reporter.read_failure(failure.pointer))


def take_failures(flushes: Sequence[Flush]) -> tuple[tuple[FailedRows, ...], int]:
    """Return the listed failures of finished flushes and the number of all, to be raised."""
    count = sum(lib.nxx_writer_flush_failure_count(flush.pointer) for flush in flushes)
    if not count:
        return (), 0
    failed_rows = tuple(rows for flush in flushes for rows in flush.failed_rows())
    for flush in flushes:
        lib.nxx_writer_flush_acknowledge(flush.pointer)
    return failed_rows, count
