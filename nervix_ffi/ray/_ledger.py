"""Which tasks of a distributed write may send, and the outcome of their rows.

This module does not import Ray, so that the actor that holds the ledger starts quickly.
"""

from __future__ import annotations

from dataclasses import astuple, dataclass, field
from typing import Literal, NamedTuple

from nervix_ffi.errors import Error


@dataclass(frozen=True)
class WriteResult:
    """The row counts of a distributed write (guide: "Scaling out"). Results can be added.

    Attributes:
        processed: Rows that the graph processed.
        not_admitted: Rows that were refused or never sent. They had no effect.
        failed: Rows whose batch failed in the graph. They may have had effects.
        unknown: Rows that may or may not have been processed.
    """

    processed: int = 0
    not_admitted: int = 0
    failed: int = 0
    unknown: int = 0

    def __add__(self, other: WriteResult) -> WriteResult:
        return WriteResult(*map(sum, zip(astuple(self), astuple(other))))

    def __str__(self) -> str:
        return (
            f"{self.processed} rows processed, {self.not_admitted} not admitted, "
            f"{self.failed} failed, {self.unknown} unknown"
        )


class Attempt(NamedTuple):
    """One run of one task of a write."""

    write: str
    task: int
    id: str


@dataclass
class _Task:
    #: The newest attempt. An older one may still run on a node that Ray has given up on.
    owner: str = ""
    finished: bool = False
    #: Until the task finishes, the rows that it claimed are unknown.
    result: WriteResult = field(default_factory=WriteResult)


@dataclass
class _Write:
    tasks: dict[int, _Task] = field(default_factory=dict)
    #: The first error. No task may send after it.
    error: Error | None = None


class Ledger:
    """The state of a driver's writes. A task claims rows here before it sends them (P-5)."""

    def __init__(self) -> None:
        self._writes: dict[str, _Write] = {}

    def open(self, write: str) -> None:
        """Start a write."""
        self._writes[write] = _Write()

    def begin(self, attempt: Attempt) -> Literal["new", "lost", "finished"]:
        """Take a task over. It is "lost" if an earlier attempt may have sent rows."""
        task = self._writes[attempt.write].tasks.setdefault(attempt.task, _Task())
        if task.finished:
            return "finished"
        task.owner = attempt.id
        return "lost" if task.result.unknown else "new"

    def claim(self, attempt: Attempt, rows: int) -> bool:
        """Return whether the attempt may send the first ``rows`` rows of its task."""
        write = self._writes[attempt.write]
        task = write.tasks[attempt.task]
        if write.error is not None or task.owner != attempt.id:
            return False
        task.result = WriteResult(unknown=max(rows, task.result.unknown))
        return True

    def stop(self, attempt: Attempt, error: Error) -> None:
        """Refuse all further claims of the write."""
        write = self._writes[attempt.write]
        if write.error is None and write.tasks[attempt.task].owner == attempt.id:
            write.error = error

    def finish(self, attempt: Attempt, result: WriteResult) -> None:
        """Record the outcome of every row of a task."""
        task = self._writes[attempt.write].tasks[attempt.task]
        if task.owner == attempt.id:
            # A task that is not deterministic can yield fewer rows than a lost attempt sent.
            missing = max(0, task.result.unknown - sum(astuple(result)))
            task.finished, task.result = True, result + WriteResult(unknown=missing)

    def close(self, write: str) -> tuple[WriteResult, Error | None, bool]:
        """End a write, and return its total, its first error and whether every task finished.

        Later claims raise KeyError.
        """
        state = self._writes.pop(write)
        total = sum((task.result for task in state.tasks.values()), WriteResult())
        return total, state.error, all(task.finished for task in state.tasks.values())
