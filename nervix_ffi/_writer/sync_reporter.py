"""Dispatch of a writer's failures inside the user's calls. ``aio_reporter.py`` adapts it."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from dataclasses import asdict

from nervix_ffi._data.schema import Schema
from nervix_ffi._native import shutdown
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import NULL, check
from nervix_ffi._native.owner import Owner
from nervix_ffi._results.ledger import Flush, Ledger, Ticket, count_rows
from nervix_ffi._results.submission import FailedRows, WriterStats
from nervix_ffi._util.callbacks import check_finished
from nervix_ffi.errors import Error

#: The shortest time between two warnings about failed batches.
WARNING_INTERVAL_S = 10.0


class FailureReport:
    """One failed batch, from when it is taken until it is settled."""

    def __init__(self, reporter: Reporter) -> None:
        #: None once its callback and its warning have ended.
        self.reporter: Reporter | None = reporter
        self.failure = Owner("nxx_submission", lib.nxx_submission_free)

    def settle(self, *, handled: bool) -> None:
        """Let flushes finish. They raise for the batch unless it was handled."""
        lib.nxx_submission_settle(self.failure.pointer, handled)
        self.reporter = None


#: The reports whose callback or warning the current code belongs to, even through ``gather``.
_REPORTS: ContextVar[tuple[FailureReport, ...]] = ContextVar("reports", default=())


class Reporter:
    """Passes failed batches to ``on_failure`` or to the log.

    The core keeps each failure until a caller takes it, and flushes wait until it is settled.
    Callers take different failures, so none waits for another's callback or log handler.
    """

    def __init__(
        self,
        ledger: Ledger,
        writer: CData,
        schema: Schema,
        on_failure: Callable[[FailedRows], object] | None,
    ) -> None:
        key = ffi.new("uint64_t *")
        group = Owner("nxx_group", lib.nxx_group_free)
        check(lib.nxx_writer_group(writer, key, group.address))
        self.key: int = key[0]
        self.group = group.pointer
        #: The failures that were taken during each pending call of ``Writer.poll``.
        self.polls: dict[object, list[FailedRows]] = {}
        self._name = ledger.name
        self._ledger = ledger.pointer  # A cycle with the Ledger would keep the session connected.
        self._writer = writer
        self._schema = schema
        self._on_failure = on_failure
        self._warned_at = -math.inf
        self._is_released = False

    def begin_flush(self, *, closes: bool = False) -> Flush:
        return Flush(self._ledger, self.group, closes)

    def is_dispatching(self) -> bool:
        """Return whether the caller runs inside this writer's callback or warning."""
        return any(report.reporter is self for report in _REPORTS.get())

    def cause(self) -> CData:
        """Return the producer's failure that the caller is handling, or NULL."""
        for report in reversed(_REPORTS.get()):
            if (reporter := report.reporter) is not None and reporter._ledger == self._ledger:
                return report.failure.pointer
        return NULL

    def dispatch(self) -> None:
        """Dispatch the failures that have arrived, unless the caller is inside a dispatch."""
        untaken, _ = self._count_failures()
        if untaken and not self.is_dispatching():
            was_released = self._is_released
            for _ in range(untaken):
                self._new_context().run(self._dispatch_next)
            if self._is_released and not was_released:  # The callback gave up more rows.
                self.dispatch()

    def watch(self) -> None:
        """Dispatch failures between the user's calls too. Only an event loop can."""

    def stats(self) -> WriterStats:
        """Count the rows in each state. After a fork they are the parent's."""
        with suppress(Error):
            return WriterStats(*count_rows(self.group))
        return WriterStats()

    def give_up(self) -> None:
        """Fail every row that has no outcome, and refuse further ones."""
        with suppress(Error):
            check(lib.nxx_group_close(self.group))

    def release(self) -> bool:
        """Give up, and warn about what is left. Return whether all failures were dispatched."""
        self.give_up()
        if not self._is_released:
            self._is_released = True
            self.report("was closed")
        untaken, _ = self._count_failures()
        return not untaken

    def report(self, event: str) -> None:
        """If rows are pending or have failed unreported, give up and warn."""
        stats = self.stats()
        untaken, _ = self._count_failures()
        if stats.pending or untaken:
            self.give_up()  # A callback must not leave more rows.
        # Before the exit this is a finalizer or a close, which runs no callbacks.
        if shutdown.exit_flush.started:
            self.dispatch()
        _, unreported = self._count_failures()
        if unreported:
            self.give_up()  # A log handler must not leave more rows.
            with suppress(Error):
                message = "writer %s %s with unfinished rows: %s"
                logger.warning(message, self._name, event, stats, extra=asdict(stats))

    def _count_failures(self) -> tuple[int, int]:
        """Count the untaken failures, and the unreported ones."""
        counts = ffi.new("uint64_t[2]")
        lib.nxx_writer_failures(self._writer, counts, counts + 1)
        return counts[0], counts[1]

    def _new_context(self) -> Context:
        return copy_context()

    def _dispatch_next(self) -> None:
        report = FailureReport(self)
        _REPORTS.set((*_REPORTS.get(), report))
        try:
            if lib.nxx_writer_take_failure(self._writer, report.failure.address):
                for failures in self.polls.copy().values():
                    failures.append(self._read(report))
                self._handle(report)
        except BaseException:
            report.settle(handled=False)
            raise

    def _read(self, report: FailureReport) -> FailedRows:
        failed_rows = Ticket(report.failure.pointer).read_rows(self._schema)
        assert failed_rows is not None
        return failed_rows

    def _handle(self, report: FailureReport) -> None:
        if self._on_failure is None:
            self._leave_unhandled(report, None)
            return
        failed_rows = self._read(report)
        try:
            self._finish(report, self._on_failure(failed_rows))
        except Exception as error:
            self._leave_unhandled(report, error)

    def _finish(self, report: FailureReport, result: object) -> None:
        """Settle a failure whose callback has returned ``result``."""
        check_finished(result)
        report.settle(handled=True)

    def _leave_unhandled(self, report: FailureReport, error: BaseException | None) -> None:
        # Settle first: a thread that flushes may hold the lock of a log handler.
        lib.nxx_submission_settle(report.failure.pointer, False)
        # A write that waits meanwhile may be accepted, so a log handler's error must not end it.
        with suppress(Error):
            if error is not None:
                message = "writer %s: on_failure raised; the next flush reports its rows"
                logger.error(message, self._name, exc_info=error)
            if time.monotonic() >= self._warned_at + WARNING_INTERVAL_S:
                self._warned_at = time.monotonic()
                failed = self._read(report)
                message = "writer %s: %d rows were not completed: %s"
                logger.warning(message, self._name, len(failed.rows), failed.outcome)
        report.reporter = None
