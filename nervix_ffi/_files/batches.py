"""Splitting any source into numbered batches that fit a producer's grant."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Sequence, Sized
from contextlib import suppress
from functools import partial
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi._data.batch import Batch
from nervix_ffi._data.convert import (
    CoreOptions,
    convert_arrow,
    convert_text,
    infer_columns,
    relocate,
)
from nervix_ffi._data.models import as_dict
from nervix_ffi._data.pandas import unwrap_frame
from nervix_ffi._data.rows import Row, convert_rows, snapshot
from nervix_ffi._data.schema import Schema
from nervix_ffi._files.options import TEXT_FORMATS, ReadOptions, to_core_options
from nervix_ffi._files.paths import InputFile, find_files, is_file
from nervix_ffi._files.tables import is_table, read_table, read_table_file
from nervix_ffi._files.text import TextReader
from nervix_ffi._results.contract import Grant
from nervix_ffi.errors import DataError

#: Larger batches are no faster, and a failed one takes more rows with it.
BATCH_ROWS = 16_384

Batches = Iterator[tuple[int, Batch]]


def iter_batches(
    source: object,
    schema: Schema,
    grant: Grant,
    *,
    options: ReadOptions,
    cast: bool = True,
    skip: Sequence[range] = (),
    start: int = 0,
) -> Batches:
    """Yield ``(first_row, batch)`` for the rows outside ``skip``, numbered from ``start``.

    ``skip`` is sorted and disjoint. If the source raises, the rows taken so far are yielded first.
    """
    return _Splitter(schema, grant, options, cast, skip, start).split(source)


def count_rows(source: Any, options: ReadOptions) -> int | None:
    """Return the number of rows of a source if that is known without reading them."""
    if is_table(source):  # len() of a lazy relation would run its query.
        in_memory = type(source).__name__ in ("Table", "RecordBatch", "DataFrame", "Batch")
        return len(source) if in_memory and isinstance(source, Sized) else None
    if isinstance(source, (list, tuple)):
        counts = [count_rows(item, options) if as_dict(item) is None else 1 for item in source]
        return None if None in counts else sum(filter(None, counts))
    if is_file(source) and "://" not in str(source):
        with suppress(OSError, ValueError, ImportError):  # Reading the source reports these.
            files = find_files(source, options.get("format"))
            if all(file.format == "parquet" and file.is_regular for file in files):
                from pyarrow.parquet import read_metadata

                return sum(read_metadata(file.name).num_rows for file in files)
    return None


def _copy_slice(rows: Any) -> Any:
    """Detach a slice from its record batch, all of whose data the core would validate."""
    pyarrow = import_pyarrow()
    columns = [
        column if pyarrow.types.is_primitive(column.type) else pyarrow.concat_arrays([column])
        for column in rows.columns
    ]
    return pyarrow.RecordBatch.from_arrays(columns, schema=rows.schema) if columns else rows


class _Splitter:
    """Tracks the row number and the batch size across the parts of one source."""

    def __init__(
        self,
        schema: Schema,
        grant: Grant,
        options: ReadOptions,
        cast: bool,
        skip: Sequence[range],
        start: int,
    ) -> None:
        self._schema = schema
        self._options = options
        self._core_options = to_core_options(options, cast)
        self._skip = deque(skip)
        self._position = start
        self._max_bytes = grant.max_batch_bytes
        self._max_rows = self._batch_rows = min(BATCH_ROWS, grant.max_batch_rows)
        self._too_large = f"the row exceeds the batch limit of {self._max_bytes} bytes"

    def split(self, source: Any) -> Batches:
        source = unwrap_frame(source)
        if is_file(source):
            yield from self._split_files([source])
        elif is_table(source):
            for table in read_table(source):
                yield from self._split_part(table, self._core_options)
        elif (
            isinstance(source, bytes)
            or as_dict(source) is not None
            or not isinstance(source, Iterable)
        ):
            raise TypeError(
                f"load a path, a table or an iterable of rows, not {type(source).__name__}"
            )
        elif isinstance(source, (list, tuple, set)) and all(map(is_file, source)):
            yield from self._split_files(
                sorted(source, key=str) if isinstance(source, set) else source
            )
        elif isinstance(source, list) and set(map(type, source)) == {dict}:
            yield from self._split_part(source, self._core_options)
        else:
            yield from self._split_items(iter(source))

    def _split_items(self, items: Iterator[Any]) -> Batches:
        """Split an iterator in which runs of rows may alternate with tables and files."""
        exhausted = False
        while not exhausted:
            rows: list[Row] = []
            others, failure = [], None
            try:
                for item in items:
                    if (row := as_dict(item)) is None:
                        others.append(item)
                        break
                    rows.append(snapshot(row))
                    if len(rows) >= self._batch_rows:
                        break
                else:
                    exhausted = True
            except BaseException as error:
                failure = error  # Raised after the rows, which the iterator cannot repeat.
            yield from self._split_part(rows, self._core_options)
            if failure is not None:
                raise failure
            for item in others:
                if not (is_file(item) or is_table(item)):
                    kind = type(item).__name__
                    raise TypeError(f"row {self._position} is of type {kind}, not a dict or model")
                yield from self.split(item)

    def _split_files(self, sources: Iterable[object]) -> Batches:
        # Listed up front, so that a wrong name fails before anything is sent.
        files = [
            file for source in sources for file in find_files(source, self._options.get("format"))
        ]
        for file in files:
            if file.format in TEXT_FORMATS:
                yield from self._split_text(file)
                continue
            options, origin = {**self._core_options, "partitions": file.partitions}, self._position
            for table in read_table_file(file):
                yield from self._split_part(table, options, file.name, origin)

    def _split_text(self, file: InputFile) -> Batches:
        with file.open() as stream:
            reader = TextReader(file, stream, self._options.get("encoding"), self._core_options)
            while not reader.done:
                limit, skipped = self._next_run()
                pointer, report = reader.parse(
                    partial(convert_text, self._schema), max_rows=limit, skip=skipped
                )
                batch = Batch(self._schema, pointer)
                self._adapt_batch_rows(batch)
                if batch and len(batch.ipc) > self._max_bytes:
                    if len(batch) == 1:
                        # Consume the header, so that the error has the row's own line.
                        reader.advance(reader.parse(infer_columns, max_rows=0), 0)
                        raise reader.error(self._too_large)
                    continue  # Retry with fewer rows.
                if batch:
                    yield self._position, batch
                reader.advance(report, limit)
                self._position += report["rows"]

    def _split_part(
        self, part: Any, options: CoreOptions, file: str | None = None, origin: int = 0
    ) -> Batches:
        """Split a list of dicts or a record batch. Errors count rows from ``origin``."""
        start, total = self._position, len(part)
        while (offset := self._position - start) < total:
            limit, skipped = self._next_run()
            count = min(limit, total - offset)
            if not skipped:
                try:
                    batch = self._convert(part, offset, count, options)
                except DataError as error:
                    raise relocate(error, file, self._position - origin) from None
                self._adapt_batch_rows(batch)
                if len(batch.ipc) > self._max_bytes:
                    if count == 1:
                        raise DataError(self._too_large, file=file, row=self._position - origin)
                    continue  # Retry with fewer rows.
                yield self._position, batch
            self._position += count

    def _convert(self, part: Any, offset: int, count: int, options: CoreOptions) -> Batch:
        rows = part[offset : offset + count]
        if isinstance(rows, list):
            return Batch(self._schema, convert_rows(self._schema, rows, options))
        if len(part) > 8 * count:  # Otherwise a large table would take quadratic time.
            rows = _copy_slice(rows)
        return Batch(self._schema, convert_arrow(self._schema, rows, options))

    def _next_run(self) -> tuple[int, bool]:
        """Return how many rows to take next, and whether they are skipped."""
        while self._skip and self._skip[0].stop <= self._position:
            self._skip.popleft()
        if not self._skip:
            return self._batch_rows, False
        if self._position in self._skip[0]:
            return self._skip[0].stop - self._position, True
        return min(self._batch_rows, self._skip[0].start - self._position), False

    def _adapt_batch_rows(self, batch: Batch) -> None:
        """Size the next batch from this one, aiming a little below the byte limit."""
        size = len(batch.ipc)
        estimate = int(0.9 * len(batch) * self._max_bytes / size)
        if size > self._max_bytes or estimate > self._batch_rows:
            self._batch_rows = max(1, min(self._max_rows, estimate))
