"""Splitting any source into numbered batches that fit a producer's grant."""

from __future__ import annotations

import math
import sys
from collections import deque
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence, Sized
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from nervix_ffi._data.batch import Batch
from nervix_ffi._data.convert import CoreOptions, convert_arrow, convert_text, relocate
from nervix_ffi._data.models import is_row
from nervix_ffi._data.packer import RowCopy, RowPacker, is_foreign_row, not_a_row
from nervix_ffi._data.pandas import is_frame, unwrap_frame
from nervix_ffi._data.schema import Schema
from nervix_ffi._load.options import TEXT_FORMATS, ReadOptions, check_applicable, to_core_options
from nervix_ffi._load.paths import InputFile, find_files, is_file, is_pipe
from nervix_ffi._load.result import LoadRecord
from nervix_ffi._load.tables import is_cursor, is_table, read_cursor, read_table, read_table_file
from nervix_ffi._load.text import TextReader
from nervix_ffi._native.deadline import NO_DEADLINE, _clock
from nervix_ffi._native.marshal import BudgetError
from nervix_ffi._results.submission import Grant
from nervix_ffi.errors import DataError

#: Larger batches are no faster, and a failed one takes more rows with it.
BATCH_ROWS = 16_384
#: The memory for one conversion, in batch limits. A BOOL takes a byte until it is packed.
BUDGET_BATCHES = 8
#: A dry run ends at this many errors.
MAX_ERRORS = 20
#: The rows that are requested from a cursor at a time.
FETCH_ROWS = 1000

Batches = Iterator[tuple[int, Batch]]


def is_single_pass(source: object) -> bool:
    """Return whether reading consumes the source. A cursor does not show if it was run again."""
    if is_file(source):
        return False
    is_reader = hasattr(source, "read_next_batch") or (is_cursor(source) and not is_table(source))
    return is_reader or isinstance(source, (Iterator, AsyncIterator))


@contextmanager
def collect_errors() -> Iterator[list[DataError]]:
    """Provide a list for a dry run's errors. The block raises the first, with the others."""
    errors: list[DataError] = []
    try:
        yield errors
    except DataError as error:
        if not errors:
            raise
        errors.append(error)
    if errors:
        errors[0].others = tuple(errors[1:])
        raise errors[0]


def count_rows(source: Any, options: ReadOptions) -> int | None:
    """Return the number of rows of a source if that is known without reading them."""
    if is_table(source):  # len() of a lazy relation would run its query.
        in_memory = type(source).__name__ in ("Table", "RecordBatch", "DataFrame", "Batch")
        return len(source) if in_memory and isinstance(source, Sized) else None
    if isinstance(source, (list, tuple)):
        counts = [1 if is_row(item) else count_rows(item, options) for item in source]
        return None if None in counts else sum(filter(None, counts))
    if is_file(source) and "://" not in str(source):
        with suppress(OSError, ValueError, ImportError):  # Reading the source reports these.
            files = find_files(source, options.get("format"))
            if all(file.format == "parquet" and file.is_regular for file in files):
                from pyarrow.parquet import read_metadata

                return sum(read_metadata(file.name).num_rows for file in files)
    return None


class Splitter:
    """Splits the parts of one source into ``(first_row, batch)``, leaving out ``record.skip``.

    If the source raises, the rows taken so far are yielded first. So are the rows before a bad one,
    unless it is in the very first batch. With ``errors``, from ``collect_errors``, bad rows are
    recorded and passed over. The deadline, KeyboardInterrupt and SystemExit end it at once.
    """

    def __init__(
        self,
        schema: Schema,
        grant: Grant,
        options: ReadOptions,
        cast: bool,
        record: LoadRecord,
        errors: list[DataError] | None = None,
    ) -> None:
        self._schema = schema
        self._options = options
        self._core_options = to_core_options(options, cast)
        self._core_options["max_bytes"] = BUDGET_BATCHES * grant.max_batch_bytes
        self.packer = RowPacker(schema, self._core_options)
        self._seen = record.source
        self._errors = errors
        self._skip = deque(record.skip)
        #: The number of the next row.
        self.position = 0
        #: The number that follows the last row taken from an iterator, a cursor or a reader.
        self.taken = 0
        #: It is checked before each item is taken from the source.
        self.deadline = NO_DEADLINE
        #: A row that is known to be bad. The next batch ends before it.
        self._bad_row = 0
        self._max_bytes = grant.max_batch_bytes
        self._max_rows = self._batch_rows = min(BATCH_ROWS, grant.max_batch_rows)
        self._too_large = f"the row exceeds the batch limit of {self._max_bytes} bytes"

    def check_deadline(self) -> None:
        self.deadline.check("the load did not finish")

    def split(self, source: Any, *, is_whole_source: bool = True) -> Batches:
        self.check_deadline()
        keeps_rows = isinstance(source, (list, tuple)) or is_frame(source)
        source = unwrap_frame(source)
        if is_file(source):
            yield from self._split_files([source], is_whole_source)
        elif is_table(source):
            check_applicable(self._options, None)
            for table in read_table(source, self.position):
                if is_single_pass(source):
                    self.taken = self.position + len(table)
                yield from self._split_part(table, self._core_options)
                self.check_deadline()
        elif is_cursor(source):
            rows = read_cursor(source, partial(self._fetch, source))
            yield from self._split_items(rows, counts_taken=False)
        elif isinstance(source, bytes) or is_row(source) or not isinstance(source, Iterable):
            raise TypeError(
                f"load a path, a table or an iterable of rows, not {type(source).__name__}"
            )
        elif is_foreign_row(source):  # Its cells would pass for paths.
            raise not_a_row(source, "load an iterable of rows; this one")
        elif isinstance(source, (list, tuple, set)) and all(map(is_file, source)):
            paths = sorted(source, key=str) if isinstance(source, set) else source
            yield from self._split_files(paths, is_whole_source)
        else:
            yield from self._split_items(iter(source), counts_taken=not keeps_rows)

    def _fetch(self, cursor: Any) -> Any:
        rows = cursor.fetchmany(FETCH_ROWS)
        self.taken += len(rows or ())
        return rows

    def _split_items(self, items: Iterator[Any], *, counts_taken: bool) -> Batches:
        """Split an iterator in which runs of rows may alternate with tables and files."""
        # Per row, these are much cheaper than ``check_deadline``.
        cancel = self.deadline.cancel
        expires_at = self.deadline.expires_at
        is_timed = expires_at < math.inf
        exhausted = False
        while not exhausted:
            self.check_deadline()
            self.taken = max(self.taken, self.position)
            rows: list[RowCopy] = []
            others = []
            failure = None
            try:
                for item in items:
                    if counts_taken:
                        self.taken += 1
                    if (row := self.packer.pack(item)) is None:
                        others.append(item)
                        if counts_taken:
                            size = count_rows(item, self._options) if is_table(item) else None
                            self.taken += (size or 0) - 1
                        break
                    rows.append(row)
                    if (
                        len(rows) >= self._batch_rows
                        or (cancel is not None and cancel.triggered)
                        or (is_timed and _clock.now() >= expires_at)
                    ):
                        break
                else:
                    exhausted = True
            except Exception as error:
                failure = error  # Raised after the rows, which the iterator cannot repeat.
            if failure is not None and self.deadline.expired:
                raise failure  # It says more than the timeout. The rows are counted as taken.
            self.check_deadline()
            yield from self.split_rows(rows)
            if failure is not None:
                raise failure
            for item in others:
                if is_foreign_row(item) or not (is_file(item) or is_table(item)):
                    raise not_a_row(item, f"row {self.position}")
                if is_single_pass(item):
                    self._seen.add_iterator(item)
                yield from self.split(item, is_whole_source=False)

    def split_rows(self, rows: list[RowCopy]) -> Batches:
        if rows:
            check_applicable(self._options, None)
        return self._split_part(rows, self._core_options)

    def _split_files(self, sources: Sequence[object], is_whole_source: bool) -> Batches:
        # Listed up front, so that a wrong name fails before anything is sent.
        files = [
            file for source in sources for file in find_files(source, self._options.get("format"))
        ]
        for file in files:
            check_applicable(self._options, file.format)
        self._seen.add_files([file.start for file in files], is_whole_source=is_whole_source)
        for source in sources:
            if is_pipe(source) or source == "-":
                self._seen.add_iterator(sys.stdin if source == "-" else source)
        for file in files:
            self.check_deadline()
            if file.format in TEXT_FORMATS:
                yield from self._split_text(file)
                continue
            options = {**self._core_options, "partitions": file.partitions}
            origin = self.position
            for table in read_table_file(file):
                yield from self._split_part(table, options, file.name, origin)
                self.check_deadline()

    def _split_text(self, file: InputFile) -> Batches:
        with file.open() as stream:
            reader = TextReader(file, stream, self._options, self._core_options)
            convert = partial(convert_text, self._schema)
            while not reader.done:
                self.check_deadline()
                limit, skipped = self._next_run()
                try:
                    pointer, report = reader.parse(convert, max_rows=limit, skip=skipped)
                    batch = Batch(self._schema, pointer)
                    if len(batch) == 1 and len(batch.ipc) > self._max_bytes:
                        reader.skip_header()  # So that the error has the row's own line.
                        raise reader.error(self._too_large)
                except DataError as error:
                    if skipped or (error.row == reader.row and not reader.can_skip_row()):
                        raise
                    self._recover(error, reader.row, limit)
                    continue
                self._adapt_batch_rows(batch)
                if batch and len(batch.ipc) > self._max_bytes:
                    continue  # Retry with fewer rows.
                if batch:
                    yield self.position, batch
                reader.advance(report, limit)
                self.position += report["rows"]

    def _split_part(
        self, part: Any, options: CoreOptions, file: str | None = None, origin: int = 0
    ) -> Batches:
        """Split a list of copied rows or a record batch. Errors count rows from ``origin``."""
        start = self.position
        while (offset := self.position - start) < len(part):
            limit, skipped = self._next_run()
            count = min(limit, len(part) - offset)
            if not skipped:
                row = self.position - origin
                try:
                    batch = self._convert(part[offset : offset + count], options)
                except DataError as error:
                    self._recover(relocate(error, file, row), row, count)
                    continue
                self._adapt_batch_rows(batch)
                if len(batch.ipc) > self._max_bytes:
                    continue  # Retry with fewer rows.
                yield self.position, batch
            self.position += count

    def _convert(self, rows: Any, options: CoreOptions) -> Batch:
        if isinstance(rows, list):
            batch = Batch(self._schema, self.packer.join(rows))
        else:
            batch = Batch(self._schema, convert_arrow(self._schema, rows, options))
        if len(batch) == 1 and len(batch.ipc) > self._max_bytes:
            raise DataError(self._too_large, row=0)
        return batch

    def _recover(self, error: DataError, first_row: int, count: int) -> None:
        """Prepare the next attempt after ``count`` rows failed to convert, or raise the error."""
        if isinstance(error, BudgetError):
            if count > 1:
                self._batch_rows = max(1, min(count, self._batch_rows) // BUDGET_BATCHES)
                return
            error = DataError(
                self._too_large,
                file=error.file,
                row=first_row,
                line=error.line,
                column=error.column,
            )
        if error.row is None or (self._errors is None and self.position == 0):
            raise error from None
        if error.row > first_row:
            self._bad_row = self.position + error.row - first_row
            return
        error._source_row = self.position
        if self._errors is None or len(self._errors) + 1 >= MAX_ERRORS:
            raise error from None
        self._errors.append(error)
        self._skip.appendleft(range(self.position, self.position + 1))

    def _next_run(self) -> tuple[int, bool]:
        """Return how many rows to take next, and whether they are skipped."""
        while self._skip and self._skip[0].stop <= self.position:
            self._skip.popleft()
        stop = self.position + self._batch_rows
        if self._skip:
            if self.position in self._skip[0]:
                return self._skip[0].stop - self.position, True
            stop = min(stop, self._skip[0].start)
        if self._bad_row > self.position:
            stop = min(stop, self._bad_row)
        return stop - self.position, False

    def _adapt_batch_rows(self, batch: Batch) -> None:
        """Size the next batch from this one, aiming a little below the byte limit."""
        size = len(batch.ipc)
        estimate = int(0.9 * len(batch) * self._max_bytes / size)
        if size > self._max_bytes or estimate > self._batch_rows:
            self._batch_rows = max(1, min(self._max_rows, estimate))
