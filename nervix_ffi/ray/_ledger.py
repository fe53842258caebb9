"""Which slices of a distributed write may be sent, and the outcome of their rows."""

from __future__ import annotations

from dataclasses import astuple, dataclass, field
from typing import Literal, NamedTuple

from nervix_ffi import DataError, RowCounts

#: Further reasons would only lengthen the error.
_MAX_REASONS = 3


class Attempt(NamedTuple):
    """One run of one task of a write."""

    write: str
    task: int
    id: str


class Claim(NamedTuple):
    """The ledger's answer to a task that asks for a slice."""

    #: An earlier attempt has reported the slice.
    done: bool = False
    #: An earlier attempt may have sent the slice's rows.
    in_doubt: bool = False
    #: An error has ended the write, so nothing may be sent.
    stopped: bool = False
    #: The slices whose records were discarded, and whose saved rows are therefore stale.
    discarded: range = range(0)


class Summary(NamedTuple):
    """The state of a write when it was closed."""

    counts: RowCounts
    #: The error that stopped the write.
    error: BaseException | None
    #: Why rows were not completed, apart from that error.
    reasons: list[str]
    #: The rows that were neither completed nor saved.
    unsaved: int


class Report(NamedTuple):
    """The outcome of a slice."""

    counts: RowCounts
    #: Whether the rows that were not completed are saved.
    saved: bool
    #: The error that must stop the write.
    error: BaseException | None
    reasons: list[str]


class SupersededError(Exception):
    """The write has ended, or Ray has started another attempt of the task."""


@dataclass
class _Slice:
    digest: bytes
    stage: Literal["sending", "saving", "reported"]
    counts: RowCounts
    saved: int = 0


@dataclass
class _Task:
    #: The newest attempt. An older one may still run on a node that Ray has given up on.
    owner: str = ""
    finished: bool = False
    slices: list[_Slice] = field(default_factory=list)
    #: The first slice that differed between attempts. Any later row may have been sent before.
    diverged_at: int | None = None
    #: The rows that were recorded when attempts diverged. A later one may yield fewer.
    min_rows: int = 0
    #: No slice from this one on has files. A claim's removals are certain only once it is reported.
    files_end: int = 0

    def counts(self) -> RowCounts:
        total = sum((part.counts for part in self.slices), RowCounts())
        return total + RowCounts(unknown=max(0, self.min_rows - sum(astuple(total))))


@dataclass
class _Write:
    tasks: dict[int, _Task] = field(default_factory=dict)
    stopped: bool = False
    error: BaseException | None = None
    #: The task and the slice that reported the error.
    error_origin: tuple[int, int] | None = None
    reasons: list[str] = field(default_factory=list)

    def add_reason(self, reason: str) -> None:
        if reason not in self.reasons and len(self.reasons) < _MAX_REASONS:
            self.reasons.append(reason)

    def forget_files(self, task: int, first_slice: int) -> None:
        """Keep the error from naming a file that a retry deletes or replaces."""
        error = self.error
        if isinstance(error, DataError) and self.error_origin is not None:
            error_task, error_slice = self.error_origin
            if error_task == task and error_slice >= first_slice:
                self.error = DataError(error.reason, column=error.column)


def _count_left(counts: RowCounts) -> int:
    return counts.not_admitted + counts.failed + counts.unknown


class SliceLedger:
    """The state of a driver's writes. A task claims a slice here before it sends it (P-5)."""

    def __init__(self) -> None:
        self._writes: dict[str, _Write] = {}

    def open(self, write: str) -> None:
        self._writes[write] = _Write()

    def begin(self, attempt: Attempt) -> RowCounts | None:
        """Take a task over. If an earlier attempt finished it, return its counts instead."""
        task = self._find_write(attempt).tasks.setdefault(attempt.task, _Task())
        if task.finished:
            return task.counts()
        task.owner = attempt.id
        return None

    def claim(self, attempt: Attempt, index: int, digest: bytes, rows: int) -> Claim:
        """Record the task's next slice. Until it is reported, rows that may be sent are unknown."""
        write = self._find_write(attempt)
        task = self._find_task(attempt)
        earlier = task.slices[index] if index < len(task.slices) else None
        if earlier is not None and earlier.digest != digest:
            task.min_rows = sum(astuple(task.counts()))
            task.diverged_at = index if task.diverged_at is None else min(index, task.diverged_at)
            del task.slices[index:]
            write.forget_files(attempt.task, index)
            write.add_reason("Ray retried a task, which then yielded other rows")
        elif earlier is not None and earlier.stage == "reported":
            return Claim(done=True)
        discarded = range(index, task.files_end)
        task.files_end = max(task.files_end, index + 1)
        in_doubt = task.diverged_at is not None and index >= task.diverged_at
        if not in_doubt and earlier is not None and earlier.counts.unknown:
            in_doubt = True
            write.add_reason("a worker died while it was sending")
        unsent = write.stopped and not in_doubt
        counts = RowCounts(not_admitted=rows) if unsent else RowCounts(unknown=rows)
        part = _Slice(digest, "saving" if write.stopped else "sending", counts)
        task.slices[index : index + 1] = [part]
        return Claim(False, in_doubt, write.stopped, discarded)

    def report(self, attempt: Attempt, index: int, report: Report) -> None:
        """Record a claimed slice's outcome and error in one step: the error may name its file."""
        write = self._find_write(attempt)
        task = self._find_task(attempt)
        task.files_end = index + 1
        part = task.slices[index]
        part.stage = "reported"
        part.counts = report.counts
        part.saved = _count_left(report.counts) if report.saved else 0
        for reason in report.reasons:
            write.add_reason(reason)
        if report.error is not None and write.error is None:
            write.error_origin = (attempt.task, index)
            self.stop(attempt.write, report.error)

    def finish(self, attempt: Attempt) -> RowCounts:
        task = self._find_task(attempt)
        task.finished = True
        return task.counts()

    def stop(self, write: str, error: BaseException | None = None) -> None:
        """Let no further slice be sent. The first error is kept."""
        if state := self._writes.get(write):
            state.stopped = True
            state.error = state.error or error

    def is_stopped(self, write: str) -> bool:
        """Return whether nothing more may be sent."""
        return write not in self._writes or self._writes[write].stopped

    def is_sending(self, write: str) -> bool:
        """Return whether a slice that may be sent has not been reported."""
        tasks = self._writes.get(write, _Write()).tasks.values()
        return any(part.stage == "sending" for task in tasks for part in task.slices)

    def close(self, write: str) -> Summary:
        """End a write. Its tasks can claim nothing more."""
        if self.is_sending(write):
            self._writes[write].add_reason("the write ended while a task was sending")
        state = self._writes.pop(write)
        counts = sum((task.counts() for task in state.tasks.values()), RowCounts())
        saved = sum(part.saved for task in state.tasks.values() for part in task.slices)
        return Summary(counts, state.error, state.reasons, _count_left(counts) - saved)

    def _find_write(self, attempt: Attempt) -> _Write:
        if attempt.write not in self._writes:
            raise SupersededError("the write has ended")
        return self._writes[attempt.write]

    def _find_task(self, attempt: Attempt) -> _Task:
        task = self._find_write(attempt).tasks[attempt.task]
        if task.owner != attempt.id:
            raise SupersededError("Ray has started another attempt of this task")
        return task
