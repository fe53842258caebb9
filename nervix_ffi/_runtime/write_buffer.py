"""The rows of a buffered writer and their accounting, shared by the blocking and asyncio APIs."""

from __future__ import annotations

import math
import os
import threading
import time
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any
from weakref import WeakSet

from nervix_ffi._native.log import logger
from nervix_ffi._results.submission import SubmissionOutcome, to_exception
from nervix_ffi.enums import SubmissionResult
from nervix_ffi.errors import ClosedError, Error

MAX_LISTED = 100
LOG_INTERVAL_S = 10.0


@dataclass(frozen=True)
class FailedRows:
    """The rows of a writer's batch that was not completed (guide: "Single events").

    >>> failures: list[nervix_ffi.FailedRows] = []
    >>> with session.open_producer("till") as producer:
    ...     writer = producer.writer(on_failure=failures.append)
    ...     receipt = writer.write({"item": "lamp", "cents": 4200})
    >>> [row for failure in failures for row in failure.rows]
    []

    Attributes:
        rows: One dict per row, with the values as they were converted for sending.
        outcome: Whether the rows were not admitted, failed in the graph, or are unknown.
    """

    rows: list[dict[str, Any]] = field(repr=False)  # They may hold SENSITIVE values.
    outcome: SubmissionOutcome


@dataclass(frozen=True)
class WriterStats:
    """Row counts of a writer. Every row that ``write`` accepted is in exactly one of them.

    >>> with session.open_producer("till") as producer:
    ...     producer.writer().stats()
    WriterStats(pending=0, completed=0, not_admitted=0, failed=0, unknown=0)

    Attributes:
        pending: Rows that are buffered or in flight.
        completed: Rows that the graph processed.
        not_admitted: Rows that were refused or never sent. They had no effect.
        failed: Rows whose batch failed in the graph, possibly after some effects.
        unknown: Rows that were sent and may have been processed.
    """

    pending: int = 0
    completed: int = 0
    not_admitted: int = 0
    failed: int = 0
    unknown: int = 0


class Waiters(set[Callable[[], object]]):
    """The functions that wake the threads or tasks that wait for a change."""

    def wake(self) -> None:
        """Wake all of them."""
        for wake in self.copy():
            wake()


class Chunk:
    """The rows of one batch."""

    __slots__ = ("due", "outcome", "refused", "rows", "size", "ticket", "waiters")

    def __init__(self, row: Any, size: int, due: float) -> None:
        #: Emptied once the outcome has been reported.
        self.rows = [row]
        self.size = size
        #: The monotonic time at which to send the batch.
        self.due = due
        self.ticket: Any = None
        self.refused: SubmissionOutcome | None = None
        self.outcome: SubmissionOutcome | None = None
        self.waiters = Waiters()


class WriteBuffer:
    """The batches of a writer. Each moves from ``unsent`` to ``sent`` to the counts."""

    def __init__(self, name: str) -> None:
        self._name = name
        #: Why no more rows are accepted.
        self.error: Error | None = None
        self._reset()
        _BUFFERS.add(self)

    def _reset(self) -> None:
        self.lock = threading.RLock()
        self.unsent: deque[Chunk] = deque()
        self.sent: deque[Chunk] = deque()
        #: The last unsent batch, while it still accepts rows.
        self.open: Chunk | None = None
        self.waiters = Waiters()
        self._counts: Counter[int] = Counter()
        self._failures: list[FailedRows] = []
        self._failure_count = 0
        self._logged_at = -math.inf

    def seal(self) -> None:
        """End the linger time of the open batch. The caller holds the lock."""
        if self.open is not None:
            self.open.due, self.open = 0, None
            self.waiters.wake()

    def refuse_writes(self, error: Error) -> None:
        """Make every later write raise the error."""
        with self.lock:
            self.error = error
            self.seal()
        self.waiters.wake()

    def finish(self, chunk: Chunk, result: int, unreported: FailedRows | None) -> None:
        """Count a batch and release its rows, keeping a failure that no callback has handled."""
        if unreported and time.monotonic() >= self._logged_at + LOG_INTERVAL_S:
            self._logged_at = time.monotonic()
            message = "writer %s: %d rows were not completed: %s"
            logger.warning(message, self._name, len(chunk.rows), unreported.outcome)
        with self.lock:
            if unreported:
                self._failure_count += 1
                if len(self._failures) < MAX_LISTED:
                    self._failures.append(unreported)
            self._counts[result] += len(chunk.rows)
            self.sent.remove(chunk)
            chunk.rows = []
        chunk.waiters.wake()
        self.waiters.wake()

    def stats(self) -> WriterStats:
        """Count the rows in each state."""
        with self.lock:
            counts = self._counts.copy()
            pending = sum(len(chunk.rows) for chunk in (*self.sent, *self.unsent))
        return WriterStats(
            pending=pending,
            completed=counts.pop(SubmissionResult.COMPLETED, 0),
            not_admitted=counts.pop(SubmissionResult.NOT_ADMITTED, 0),
            failed=counts.pop(SubmissionResult.PROCESSING_FAILED, 0),
            unknown=counts.total(),
        )

    def take_failures(self) -> tuple[list[FailedRows], int]:
        """Return the failures that were kept since the last call, and how many there were."""
        with self.lock:
            failures, self._failures = self._failures, []
            count, self._failure_count = self._failure_count, 0
        return failures, count

    def raise_failures(self) -> None:
        """Raise BatchFailed for the failures that were kept since the last call."""
        failures, count = self.take_failures()
        if failures:
            error = to_exception(failures[0].outcome, count=count)
            error.failed_rows = tuple(failures)
            raise error

    def log_unfinished(self, event: str) -> None:
        """Warn if rows are pending, or have failed without being reported."""
        stats = self.stats()
        if stats.pending or self._failures:
            message = "writer %s %s with unfinished rows: %s"
            logger.warning(message, self._name, event, stats, extra=asdict(stats))


_BUFFERS: WeakSet[WriteBuffer] = WeakSet()


def _close_inherited() -> None:
    """Leave buffered rows to the parent process. The child has no workers to send them."""
    message = "the writer belongs to the parent process; open a new session"
    for buffer in _BUFFERS:
        for chunk in (*buffer.sent, *buffer.unsent):
            chunk.outcome = SubmissionOutcome(SubmissionResult.OUTCOME_UNKNOWN, message)
        buffer._reset()
        buffer.error = ClosedError(message)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited)
