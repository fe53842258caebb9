"""The result of ``Producer.load``, and the rows that a resumed load must skip."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import TYPE_CHECKING, BinaryIO, Literal, Protocol, TypeAlias

from nervix_ffi._data.arrow import ArrowArrayExporter, ArrowStreamExporter
from nervix_ffi._data.models import RowLike
from nervix_ffi._results.submission import SubmissionOutcome
from nervix_ffi.enums import SubmissionResult
from nervix_ffi.errors import InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._runtime.tracker import Ticket

#: One item of an iterable source: a row or a table.
LoadItem: TypeAlias = RowLike | ArrowArrayExporter | ArrowStreamExporter


class _LazyFrame(Protocol):
    def collect_schema(self) -> object: ...


class _Dataset(Protocol):
    def to_batches(self) -> object: ...


#: A path, folder, glob, URL or binary file; Arrow data of any library, a polars LazyFrame or a
#: pyarrow Dataset; or an iterable of rows, tables or paths.
LoadSource: TypeAlias = (
    str
    | os.PathLike[str]
    | BinaryIO
    | ArrowArrayExporter
    | ArrowStreamExporter
    | _LazyFrame
    | _Dataset
    | Iterable[LoadItem | str | os.PathLike[str]]
)

Resend: TypeAlias = Collection[Literal["failed", "unknown"]]

_NOT_SENT = SubmissionOutcome(SubmissionResult.NOT_ADMITTED, "the load ended before it was sent")
_STATUSES: dict[int, str] = {
    SubmissionResult.COMPLETED: "processed",
    SubmissionResult.NOT_ADMITTED: "not_admitted",
    SubmissionResult.PROCESSING_FAILED: "failed",
}


@dataclass(frozen=True)
class RowRange:
    """Consecutive rows of a source that share an outcome.

    >>> rows = nervix_ffi.RowRange(first=2, count=3, outcome=None)
    >>> "abcdefg"[rows.first : rows.stop]
    'cde'

    Attributes:
        first: The number of the first row, counted from 0.
        count: The number of rows.
        outcome: The outcome of their batch, or None if it has not arrived.
    """

    first: int
    count: int
    outcome: SubmissionOutcome | None

    @property
    def stop(self) -> int:
        """The number of the row after the last, as in ``source[rows.first : rows.stop]``."""
        return self.first + self.count

    @property
    def _status(self) -> str:
        return _STATUSES.get(self.outcome.result, "unknown") if self.outcome else "unknown"

    def __str__(self) -> str:
        return f"rows {self.first} to {self.stop - 1}: {self.outcome or 'no outcome has arrived'}"


class LoadResult:
    """The outcome of every row that a load took from its source (guide: "Producers").

    >>> with session.open_producer("till") as till:
    ...     result = till.load([{"item": "lamp", "cents": 4200}])
    >>> result.rows, result.failed, result.completed
    (1, [], True)

    Pass it to ``Producer.load`` as ``resume`` to send the remaining rows. Results can be pickled,
    and those of different sources can be totalled with ``+`` or ``sum``.

    Batches that an interrupted load left in flight are ``unknown`` until their outcome arrives.
    The result then reflects it, for example once the producer's block has ended.

    Args:
        ranges: The rows and their outcomes.
        skipped: The number of rows left out at the start of the source.
        interrupted: Whether the load ended with an exception.
    """

    def __init__(
        self, ranges: Iterable[RowRange] = (), skipped: int = 0, interrupted: bool = False
    ) -> None:
        self.skipped = skipped
        self.interrupted = interrupted
        self._ranges = list(ranges)
        self._tickets: dict[Ticket, range] = {}
        #: Ranges of the resumed load that this one is to send again.
        self._resending: list[RowRange] = []

    @property
    def ranges(self) -> list[RowRange]:
        """All rows in source order. Adjacent processed batches form one range."""
        return _merge([*self._ranges, *chain(*map(self._to_ranges, self._tickets))])

    @property
    def rows(self) -> int:
        """The number of rows that were processed."""
        return sum(rows.count for rows in self._select("processed"))

    @property
    def not_admitted(self) -> list[RowRange]:
        """Rows that were refused or never sent. They had no effect, so resuming sends them."""
        return self._select("not_admitted")

    @property
    def failed(self) -> list[RowRange]:
        """Rows whose batch failed in the graph. They may have had effects."""
        return self._select("failed")

    @property
    def unknown(self) -> list[RowRange]:
        """Rows that may or may not have been processed."""
        return self._select("unknown")

    @property
    def completed(self) -> bool:
        """Whether the load reached the end of its source and every row was processed."""
        return not self.interrupted and all(rows._status == "processed" for rows in self.ranges)

    @property
    def resume_offset(self) -> int | None:
        """The ``skip`` that is equivalent to resuming, or None if the admitted rows have gaps."""
        offset = self.skipped
        for rows in self.ranges:
            if rows._status != "not_admitted":
                if rows.first != offset:
                    return None
                offset = rows.stop
        return offset

    def __add__(self, other: LoadResult) -> LoadResult:
        if not isinstance(other, LoadResult):
            return NotImplemented
        return LoadResult(
            self.ranges + other.ranges,
            self.skipped + other.skipped,
            self.interrupted or other.interrupted,
        )

    def __radd__(self, other: int) -> LoadResult:
        return self if other == 0 else NotImplemented  # sum() starts with 0.

    def __reduce__(self) -> tuple[object, ...]:
        return LoadResult, (self.ranges, self.skipped, self.interrupted)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, LoadResult) and self.__reduce__() == other.__reduce__()

    def __repr__(self) -> str:
        return f"<LoadResult: {'; '.join(str(self).splitlines())}>"

    def __str__(self) -> str:
        lines = [f"{_count_rows(self.rows)} processed"]
        for ranges, status in (
            (self.not_admitted, "not admitted"),
            (self.failed, "in failed batches"),
            (self.unknown, "possibly processed"),
        ):
            if ranges:
                count = _count_rows(sum(rows.count for rows in ranges))
                lines.append(f"{count} {status}, starting with {ranges[0]}")
        return "\n".join(lines)

    def _count_failures(self) -> int:
        """Count the finished ranges that were not processed."""
        return sum(rows._status != "processed" for rows in self._ranges)

    def _select(self, status: str) -> list[RowRange]:
        return [rows for rows in self.ranges if rows._status == status]

    def _to_ranges(self, ticket: Ticket) -> list[RowRange]:
        """Return a batch's rows. A refused resend leaves failed and unknown rows as they were."""
        rows, outcome = self._tickets[ticket], ticket.outcome
        ranges, offset = [], rows.start
        if outcome and outcome.result == SubmissionResult.NOT_ADMITTED:
            for earlier in self._resending:
                first, stop = max(earlier.first, offset), min(earlier.stop, rows.stop)
                if first < stop and earlier._status != "not_admitted":
                    ranges.append(RowRange(offset, first - offset, outcome))
                    ranges.append(RowRange(first, stop - first, earlier.outcome))
                    offset = stop
        ranges.append(RowRange(offset, rows.stop - offset, outcome))
        return [part for part in ranges if part.count]

    def _fold(self) -> bool:
        """Replace finished tickets by ranges to bound memory. Return whether there were any."""
        done = {ticket: self._to_ranges(ticket) for ticket in self._tickets if ticket.outcome}
        if done:
            # One assignment, so that Ctrl-C cannot leave a batch in both or in neither.
            self._ranges, self._tickets = (
                _merge([*self._ranges, *chain(*done.values())]),
                {ticket: rows for ticket, rows in self._tickets.items() if ticket not in done},
            )
        return bool(done)

    def _finish(self, position: int) -> None:
        """Account for rows that were to be resent, or were read, but were never submitted."""
        self._tickets = {ticket: rows for ticket, rows in self._tickets.items() if ticket.submitted}
        for candidates in (self._resending, [RowRange(0, position, _NOT_SENT)]):
            covered = self.ranges
            for rows in candidates:
                offset = max(rows.first, self.skipped)
                for other in [*covered, RowRange(rows.stop, 0, None)]:
                    if (count := min(other.first, rows.stop) - offset) > 0:
                        self._ranges.append(RowRange(offset, count, rows.outcome))
                    offset = max(offset, other.stop)


def plan_load(
    skip: int, resume: LoadResult | None, resend: Resend
) -> tuple[LoadResult, list[range]]:
    """Return the result that a load starts with, and the rows that it must not send (P-5)."""
    if not isinstance(skip, int):
        raise TypeError(f"skip must be a number of rows, not {type(skip).__name__}; see resume=")
    if skip < 0:
        raise InvalidArgumentError(f"skip must be 0 or more, not {skip}")
    if not set(resend) <= {"failed", "unknown"}:
        raise InvalidArgumentError(f"resend must be a list of 'failed' and 'unknown': {resend!r}")
    if resume is None:
        if resend:
            raise InvalidArgumentError("resend needs the earlier result; pass it as resume=")
        resume = LoadResult(skipped=skip)
    elif not isinstance(resume, LoadResult):
        raise TypeError(f"resume must be a LoadResult, not {type(resume).__name__}")
    elif skip not in (0, resume.skipped):
        raise InvalidArgumentError("skip differs from that of the resumed load; leave it out")
    prefix, ranges = RowRange(0, resume.skipped, None), resume.ranges
    if any(before.stop > after.first for before, after in pairwise([prefix, *ranges])):
        raise InvalidArgumentError("a sum of results cannot be resumed; resume each source's own")
    result = LoadResult(skipped=resume.skipped)
    for rows in ranges:
        again = rows._status in ("not_admitted", *resend)
        (result._resending if again else result._ranges).append(rows)
    skipped = [range(rows.first, rows.stop) for rows in (prefix, *result._ranges) if rows.count]
    return result, skipped


def _merge(ranges: list[RowRange]) -> list[RowRange]:
    merged: list[RowRange] = []
    for rows in sorted(ranges, key=lambda rows: rows.first):
        last = merged[-1] if merged else None
        if last and last.stop == rows.first and last._status == rows._status == "processed":
            merged[-1] = RowRange(last.first, last.count + rows.count, rows.outcome)
        else:
            merged.append(rows)
    return merged


def _count_rows(count: int) -> str:
    return "1 row was" if count == 1 else f"{count} rows were"
