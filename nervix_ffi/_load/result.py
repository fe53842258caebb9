"""The result of ``Producer.load``, and what a resumed load must skip or refuse."""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import Any, BinaryIO, Literal, NamedTuple, Protocol, TypeAlias

from nervix_ffi._data.arrow import ArrowArrayExporter, ArrowStreamExporter
from nervix_ffi._data.models import RowLike
from nervix_ffi._results.submission import RowCounts, SubmissionOutcome, status_of
from nervix_ffi.enums import SubmissionResult
from nervix_ffi.errors import Error, InvalidArgumentError

#: One item of an iterable source: a row or a table.
LoadItem: TypeAlias = RowLike | ArrowArrayExporter | ArrowStreamExporter


class _LazyFrame(Protocol):
    def collect_schema(self) -> object: ...


class _Dataset(Protocol):
    def to_batches(self) -> object: ...


class _Cursor(Protocol):
    def fetchmany(self, size: int, /) -> object: ...


#: A path, folder, glob, URL or binary file; Arrow data of any library, a polars LazyFrame or a
#: pyarrow Dataset; a DB-API cursor; or an iterable of rows, tables or paths.
LoadSource: TypeAlias = (
    str
    | os.PathLike[str]
    | BinaryIO
    | ArrowArrayExporter
    | ArrowStreamExporter
    | _LazyFrame
    | _Dataset
    | _Cursor
    | Iterable[LoadItem | str | os.PathLike[str]]
)

Resend: TypeAlias = Collection[Literal["failed", "unknown"]]

#: The number of recorded batches at which adjacent ones are first merged.
_MIN_MERGE = 64

_NOT_SENT = SubmissionOutcome(SubmissionResult.NOT_ADMITTED, "the load ended before it was sent")


@dataclass(frozen=True)
class RowRange:
    """Consecutive rows of a source that share an outcome.

    >>> rows = nervix_ffi.records.RowRange(first=2, count=3, outcome=None)
    >>> "abcdefg"[rows.first : rows.stop]
    'cde'

    Attributes:
        first: The number of the first row, counted from 0.
        count: The number of rows.
        outcome: The outcome of their batch, or None if the load ended without it.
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
        return status_of(self.outcome)

    def __str__(self) -> str:
        return f"rows {self.first} to {self.stop - 1}: {self.outcome or 'no outcome has arrived'}"


class LoadResult:
    """The outcome of every row that a load took from its source (guide: "Resume a load").

    >>> with session.open_producer("till") as till:
    ...     result = till.load([{"item": "lamp", "cents": 4200}])
    >>> result.rows, result.failed_ranges, result.completed
    (1, [], True)

    Pass it to ``Producer.load`` as ``resume`` to send the remaining rows. Results can be pickled,
    and those of different sources can be totalled with ``+`` or ``sum``.

    A result never changes. Batches that an interrupted load left in flight stay ``unknown``.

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
        self._ranges = _merge(ranges)
        self._source: SourceRecord | None = None
        #: The IDs of the exceptions on which ``attach_result`` has set it.
        self._error_ids: set[int] = set()

    @property
    def ranges(self) -> list[RowRange]:
        """All rows in source order. Adjacent completed batches form one range."""
        return list(self._ranges)

    @property
    def rows(self) -> int:
        """The number of rows that were completed."""
        return sum(rows.count for rows in self._select("completed"))

    @property
    def counts(self) -> RowCounts:
        """The number of rows with each outcome."""
        return sum((RowCounts._of(rows.outcome, rows.count) for rows in self._ranges), RowCounts())

    @property
    def not_admitted_ranges(self) -> list[RowRange]:
        """Rows that were refused or never sent. They had no effect, so resuming sends them."""
        return self._select("not_admitted")

    @property
    def failed_ranges(self) -> list[RowRange]:
        """Rows whose batch failed in the graph. They may have had effects."""
        return self._select("failed")

    @property
    def unknown_ranges(self) -> list[RowRange]:
        """Rows that were sent and have no known outcome. They may have had effects."""
        return self._select("unknown")

    @property
    def completed(self) -> bool:
        """Whether the load reached the end of its source and every row was completed."""
        return not self.interrupted and all(rows._status == "completed" for rows in self.ranges)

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
        source = None if self._source is None else self._source.to_builtins()
        return LoadResult, (self.ranges, self.skipped, self.interrupted), source

    def __setstate__(self, source: dict[str, Any]) -> None:
        self._source = SourceRecord.from_builtins(source)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, LoadResult) and self.__reduce__()[:2] == other.__reduce__()[:2]

    def __repr__(self) -> str:
        return f"<LoadResult: {'; '.join(str(self).splitlines())}>"

    def __str__(self) -> str:
        lines = [f"{_count_rows(self.rows)} completed"]
        for ranges, status in (
            (self.not_admitted_ranges, "not admitted"),
            (self.failed_ranges, "in failed batches"),
            (self.unknown_ranges, "possibly completed"),
        ):
            if ranges:
                count = _count_rows(sum(rows.count for rows in ranges))
                lines.append(f"{count} {status}, starting with {ranges[0]}")
        return "\n".join(lines)

    def _select(self, status: str) -> list[RowRange]:
        return [rows for rows in self.ranges if rows._status == status]


class FileStart(NamedTuple):
    """Where the rows of a file begin: its path, or None for an open file, and the byte offset."""

    path: str | None
    offset: int


class SourceRecord:
    """The files and iterators of a source, checked against those of the load that is resumed.

    Contents are not compared, because correcting a bad row must not prevent resuming.
    """

    def __init__(self, resumed: SourceRecord | None = None) -> None:
        self._files: list[FileStart] = list(resumed._files) if resumed else []
        #: Whether ``_files`` is complete. An iterable may yield further paths.
        self._is_listed: bool = resumed._is_listed if resumed else False
        self._spent: list[Callable[[], object]] = list(resumed._spent) if resumed else []
        self._resumed_spent = len(self._spent)
        self._next_file = 0

    def to_builtins(self) -> dict[str, Any]:
        """Return what a pickle keeps. It names no private class, so it outlives this layout."""
        return {"files": list(map(tuple, self._files)), "listed": self._is_listed}

    @classmethod
    def from_builtins(cls, state: dict[str, Any]) -> SourceRecord:
        record = cls()
        record._files = [FileStart(*file) for file in state["files"]]
        record._is_listed = state["listed"]
        return record

    def add_files(self, files: Sequence[FileStart], *, is_whole_source: bool) -> None:
        """Record the next files, before any of them is read."""
        expected = self._files[self._next_file : self._next_file + len(files)]
        if is_whole_source and self._is_listed and len(files) != len(self._files):
            raise _other_files(f"there are {len(files)} instead of {len(self._files)}")
        for old, new in zip(expected, files):
            if None not in (old.path, new.path) and old.path != new.path:
                raise _other_files(f"{new.path} is in the place of {old.path}")
            if old.offset != new.offset:
                raise InvalidArgumentError(
                    f"the file is at position {new.offset}, but the resumed load began at "
                    f"{old.offset}; call seek({old.offset}) first"
                )
        self._files += files[len(expected) :]
        self._next_file += len(files)
        self._is_listed |= is_whole_source

    def check_end(self) -> None:
        """Refuse an iterable of paths that has ended before those of the resumed load."""
        if 0 < self._next_file < len(self._files):
            raise _other_files(f"there are {self._next_file} instead of {len(self._files)}")

    def add_iterator(self, source: object) -> None:
        """Record an iterator, cursor or pipe, which cannot repeat what was read from it."""
        if any(spent() is source for spent in self._spent[: self._resumed_spent]):
            raise InvalidArgumentError(
                f"the resumed load has already read from this {type(source).__name__}; "
                "pass a new one that starts at the first row"
            )
        try:
            self._spent.append(weakref.ref(source))
        except TypeError:
            self._spent.append(lambda: source)


class LoadRecord:
    """The rows of a load while it runs.

    A batch is recorded as unknown before it is submitted, and each later change is one assignment.
    Wherever Ctrl-C arrives, a batch that was sent therefore never counts as not admitted.
    """

    def __init__(self, skip: int, resume: LoadResult | None, resend: Resend) -> None:
        resume = _check_resume(skip, resume, resend)
        self._skipped = resume.skipped
        self.source = SourceRecord(resume._source)
        #: Ranges of the resumed load that this one is to send again.
        self._resending: list[RowRange] = []
        #: Its other ranges, by their first row.
        self._kept: dict[int, RowRange] = {}
        #: The kept ranges that the caller wanted to resend, although T-6 forbids it.
        self._withheld: list[RowRange] = []
        for rows in resume.ranges:
            is_wanted = rows._status in ("not_admitted", *resend)
            if is_wanted and rows.outcome and rows.outcome.malformed:
                self._withheld.append(rows)
                self._kept[rows.first] = rows
            elif is_wanted:
                self._resending.append(rows)
            elif rows.count:
                self._kept[rows.first] = rows
        #: The batches of this load, by their first row.
        self._sent: dict[int, RowRange] = {}
        self._merge_at = _MIN_MERGE
        left_out = RowRange(0, resume.skipped, None), *self._kept.values()
        #: The rows that the load must not send (P-5).
        self.skip = [range(rows.first, rows.stop) for rows in left_out if rows.count]
        #: The number of leading rows that were skipped or completed.
        self.done = resume.skipped
        self._advance()

    def add(self, rows: range) -> None:
        """Record a batch that is about to be submitted."""
        self._sent[rows.start] = RowRange(rows.start, len(rows), None)

    def remove(self, rows: range) -> None:
        """Forget a batch that was not submitted after all."""
        self._sent.pop(rows.start, None)

    def resolve(self, finished: Iterable[tuple[range, SubmissionOutcome]]) -> None:
        for rows, outcome in finished:
            self._sent[rows.start] = RowRange(rows.start, len(rows), outcome)
        self._advance()
        if len(self._sent) >= self._merge_at:  # Bounds the memory of an endless source.
            self._sent = {rows.first: rows for rows in _merge(self._sent.values())}
            self._merge_at = _MIN_MERGE + 2 * len(self._sent)

    def check_end(self, count: int) -> None:
        """Refuse a source that ends, after ``count`` rows, before those to be skipped or resent."""
        self.source.check_end()
        resumed = *self._kept.values(), *self._resending
        expected = max([self._skipped, *(rows.stop for rows in resumed)])
        if count < expected:
            raise InvalidArgumentError(
                f"the source has only {count} rows, but the load resumes one with "
                f"{expected} or more; pass the same rows, starting with the first"
            )

    def failures(self) -> list[SubmissionOutcome]:
        """Return the outcomes of the batches that this load failed to complete, in source order."""
        outcomes = (rows.outcome for rows in _merge([*self._sent.values(), *self._withheld]))
        return [outcome for outcome in outcomes if outcome and not outcome.completed]

    def result(self, position: int, *, interrupted: bool = False) -> LoadResult:
        """Account for every row before ``position``, and for all rows of the resumed load."""
        ranges = [*self._kept.values(), *chain.from_iterable(map(self._split, self._sent.values()))]
        # Rows that were to be resent, or were read, but were never submitted.
        for candidates in (self._resending, [RowRange(0, position, _NOT_SENT)]):
            covered = _merge(ranges)
            for rows in candidates:
                offset = max(rows.first, self._skipped)
                for other in [*covered, RowRange(rows.stop, 0, None)]:
                    if (count := min(other.first, rows.stop) - offset) > 0:
                        ranges.append(RowRange(offset, count, rows.outcome))
                    offset = max(offset, other.stop)
        result = LoadResult(ranges, self._skipped, interrupted)
        result._source = self.source
        return result

    def _advance(self) -> None:
        while rows := self._sent.get(self.done) or self._kept.get(self.done):
            if rows._status != "completed":
                return
            self.done = rows.stop

    def _split(self, rows: RowRange) -> list[RowRange]:
        """Return a batch's rows. A refused resend leaves failed and unknown rows as they were."""
        ranges = []
        offset = rows.first
        if rows._status == "not_admitted":
            for earlier in self._resending:
                first = max(earlier.first, offset)
                stop = min(earlier.stop, rows.stop)
                if first < stop and earlier._status != "not_admitted":
                    ranges.append(RowRange(offset, first - offset, rows.outcome))
                    ranges.append(RowRange(first, stop - first, earlier.outcome))
                    offset = stop
        ranges.append(RowRange(offset, rows.stop - offset, rows.outcome))
        return [part for part in ranges if part.count]


def unstarted_result(skip: int, resume: LoadResult | None) -> LoadResult:
    """Return the result of a load that ended before it read its source."""
    if not isinstance(resume, LoadResult):
        return LoadResult(skipped=skip, interrupted=True)
    result = LoadResult(resume.ranges, resume.skipped, interrupted=True)
    result._source = resume._source
    return result


def attach_result(error: BaseException, result: LoadResult) -> None:
    """Set ``error.load_result``, unless the exception is the user's and has its own."""
    if not isinstance(error, Error) and hasattr(error, "load_result"):
        earlier = error.load_result
        if not isinstance(earlier, LoadResult) or id(error) not in earlier._error_ids:
            return
    result._error_ids.add(id(error))
    # Bypasses __setattr__, because the source may raise a frozen dataclass.
    BaseException.__setattr__(error, "load_result", result)


def _check_resume(skip: int, resume: LoadResult | None, resend: Resend) -> LoadResult:
    """Validate the arguments of a load, and return the result that it starts from."""
    if not isinstance(skip, int):
        raise TypeError(f"skip must be a number of rows, not {type(skip).__name__}; see resume=")
    if skip < 0:
        raise InvalidArgumentError(f"skip must be 0 or more, not {skip}")
    if not set(resend) <= {"failed", "unknown"}:
        raise InvalidArgumentError(f"resend must be a list of 'failed' and 'unknown': {resend!r}")
    if resume is None:
        if resend:
            raise InvalidArgumentError("resend needs the earlier result; pass it as resume=")
        return LoadResult(skipped=skip)
    if not isinstance(resume, LoadResult):
        raise TypeError(f"resume must be a LoadResult, not {type(resume).__name__}")
    if skip not in (0, resume.skipped):
        raise InvalidArgumentError("skip differs from that of the resumed load; leave it out")
    ranges = [RowRange(0, resume.skipped, None), *resume.ranges]
    if any(before.stop > after.first for before, after in pairwise(ranges)):
        raise InvalidArgumentError("a sum of results cannot be resumed; resume each source's own")
    return resume


def _merge(ranges: Iterable[RowRange]) -> list[RowRange]:
    merged: list[RowRange] = []
    for rows in sorted(ranges, key=lambda rows: rows.first):
        last = merged[-1] if merged else None
        if last and last.stop == rows.first and last._status == rows._status == "completed":
            merged[-1] = RowRange(last.first, last.count + rows.count, rows.outcome)
        else:
            merged.append(rows)
    return merged


def _count_rows(count: int) -> str:
    return "1 row was" if count == 1 else f"{count} rows were"


def _other_files(difference: str) -> InvalidArgumentError:
    return InvalidArgumentError(
        f"the files differ from those of the resumed load: {difference}; "
        "pass the same files, and load others separately"
    )
