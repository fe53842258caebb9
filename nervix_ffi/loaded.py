"""What ``Producer.load`` reports."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import TypeAlias

from nervix_ffi.arrow import ArrowArrayExporter, ArrowStreamExporter
from nervix_ffi.enums import SubmissionResult
from nervix_ffi.submission import SubmissionOutcome

#: What can be loaded: the name of a file, Arrow data of any library, rows as dicts, or several such tables one by one.
LoadSource: TypeAlias = (
    str
    | os.PathLike[str]
    | ArrowArrayExporter
    | ArrowStreamExporter
    | Iterable[Mapping[str, object] | ArrowArrayExporter | ArrowStreamExporter]
)


@dataclass(frozen=True)
class LoadedPart:
    """Rows of a source that were sent together and not processed: ``count`` of them, from number ``first`` on, counted from 0.

    ``outcome`` says why. It is None if nobody waited for it.
    """

    first: int
    count: int
    outcome: SubmissionOutcome | None

    def __str__(self) -> str:
        return f"rows {self.first} to {self.first + self.count - 1}: {self.outcome or 'nobody waited for the outcome'}"


@dataclass
class Loaded:
    """What became of the rows of a source. ``rows`` is how many were processed, and ``skipped`` how many were left out before them.

    The parts in ``failed`` were not processed as a whole. Those in ``unknown`` may have been. Both may have had effects: look for
    them before you send the rows again.
    """

    rows: int = 0
    failed: list[LoadedPart] = field(default_factory=list)
    unknown: list[LoadedPart] = field(default_factory=list)
    skipped: int = 0

    @property
    def done(self) -> int:
        """How many rows at the beginning of the source are done, if ``completed``: the ``skip`` of the next ``load``."""
        return self.skipped + self.rows

    @property
    def completed(self) -> bool:
        """Whether every row that was sent was processed."""
        return not self.failed and not self.unknown

    def add(self, first: int, count: int, outcome: SubmissionOutcome | None) -> None:
        """Notes what became of one batch."""
        if outcome is not None and outcome.completed:
            self.rows += count
        elif outcome is None or outcome.result == SubmissionResult.OUTCOME_UNKNOWN:
            self.unknown.append(LoadedPart(first, count, outcome))
        else:
            self.failed.append(LoadedPart(first, count, outcome))

    def __str__(self) -> str:
        lines = [f"{self.rows} rows were processed"]
        for parts, what in ((self.failed, "failed"), (self.unknown, "may have been processed")):
            if parts:
                lines.append(
                    f"{sum(part.count for part in parts)} rows {what}, the first of them {parts[0]}"
                )
        return "\n".join(lines)
