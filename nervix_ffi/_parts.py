"""Cutting what ``Producer.load`` is given into batches."""

from __future__ import annotations

import io
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any

from nervix_ffi.arrow import (
    ArrowStreamExporter,
    import_pyarrow,
    is_arrow,
    is_pandas,
    without_pandas,
)
from nervix_ffi.batch import Batch, arrow_schema, batch_of
from nervix_ffi.contract import Grant
from nervix_ffi.errors import InvalidArgumentError
from nervix_ffi.schema import Schema

if TYPE_CHECKING:
    import pyarrow

    from nervix_ffi.loaded import LoadSource

#: Rows of a batch. More make it no faster, and one that fails takes fewer rows with it.
ROWS = 16_384

#: Bytes of a JSON Lines file that are read at a time.
BLOCK = 4 * 1024 * 1024


def iter_batches(
    source: LoadSource,
    schema: Schema,
    grant: Grant,
    *,
    cast: bool,
    skip: Sequence[range],
    start: int = 0,
) -> Iterator[tuple[int, Batch]]:
    """Yield ``(first_row, batch)`` for the rows outside ``skip``, numbered from ``start``."""
    first = start
    try:
        for part in _cut(source, schema, min(ROWS, grant.max_batch_rows)):
            first, end = start, start + len(part)
            for gap in (*skip, range(end, end)):
                if first < (stop := min(gap.start, end)):
                    for batch in _fitting(part[first - start : stop - start], schema, grant, cast):
                        yield first, batch
                        first += len(batch)
                first = max(first, gap.stop)
            start = end
    except (
        InvalidArgumentError,
        TypeError,
    ) as failure:  # These count from the first row of the part.
        kind = Path(source).suffix.lower() if isinstance(source, (str, os.PathLike)) else ""
        numbered = re.sub(
            r"\brow (\d+)", lambda row: _row(kind, first + int(row[1])), str(failure), count=1
        )
        text = (
            re.search(r'column "(\w+)": [IUF]\d+ is wanted, and \w*Utf8', numbered)
            if is_pandas(source)
            else None
        )
        if text is not None:
            numbered += f'. This finds the rows that are no numbers: pandas.to_numeric(table["{text[1]}"], errors="coerce").isna()'
        raise type(failure)(numbered) from failure
    except ValueError as failure:  # Of pyarrow's errors, those about data are ValueErrors, too.
        raise InvalidArgumentError(str(failure)) from failure


def _row(kind: str, number: int) -> str:
    """A row of a source, counted as an editor or a spreadsheet does when they can open the file. Otherwise from 0."""
    if kind == ".csv":
        return f"row {number + 2} (the header is row 1)"
    return f"row {number}" if kind in ("", ".parquet") else f"line {number + 1}"


def _fitting(part: Any, schema: Schema, grant: Grant, cast: bool) -> Iterator[Batch]:
    """The part as one batch, or as several when it is too large for one."""
    batch = batch_of(schema, part, cast)
    if len(batch.ipc) <= grant.max_batch_bytes or len(batch) < 2:
        yield batch
        return
    half = len(batch) // 2
    for piece in (part[:half], part[half:]):
        yield from _fitting(piece, schema, grant, cast)


def _cut(source: Any, schema: Schema, rows: int) -> Iterator[Any]:
    """The source in parts of at most so many rows: lists of dicts, or Arrow batches."""
    if isinstance(source, (str, os.PathLike)):
        source = _open(Path(source), schema)
    if is_arrow(source):
        yield from _cut_table(source, rows)
        return
    if isinstance(source, Mapping) or not isinstance(source, Iterable):
        raise TypeError(
            f"load a table, rows as dicts, or the name of a file; not {type(source).__name__}"
        )
    iterator = iter(source)
    for item in iterator:
        if is_arrow(item):
            yield from _cut_table(item, rows)
        else:
            yield [item, *islice(iterator, rows - 1)]


def _cut_table(table: Any, rows: int) -> Iterator[pyarrow.RecordBatch]:
    pyarrow = import_pyarrow()
    is_stream = isinstance(table, ArrowStreamExporter)
    for batch in (
        pyarrow.RecordBatchReader.from_stream(without_pandas(table))
        if is_stream
        else [pyarrow.record_batch(table)]
    ):
        for start in range(0, batch.num_rows, rows):
            yield batch.slice(start, rows)


def _open(path: Path, schema: Schema) -> Any:
    """The tables of a file, one after the other."""
    kind = path.suffix.lower()
    if kind not in (".parquet", ".csv", ".jsonl", ".ndjson"):
        raise InvalidArgumentError(
            f"{path} does not end in .parquet, .csv, .jsonl or .ndjson: read it with another library, and load the table"
        )
    import_pyarrow()
    if kind == ".parquet":
        import pyarrow.parquet

        return pyarrow.parquet.ParquetFile(path).iter_batches(ROWS)
    # With the types of the fields, nothing is guessed from the text.
    types = arrow_schema(schema)
    return _csv(path, types) if kind == ".csv" else _open_lines(path, types)


def _csv(path: Path, types: pyarrow.Schema) -> Iterator[pyarrow.RecordBatch]:
    pyarrow = import_pyarrow()
    # It reads an instant as UTC only if its text has a zone, and most have none. So it guesses these columns, and casts them.
    instants = {field.name: field.type for field in types if pyarrow.types.is_timestamp(field.type)}
    try:
        reader = open_csv(
            path, {field.name: field.type for field in types if field.name not in instants}
        )
        schema, before = (
            pyarrow.schema(
                [field.with_type(instants.get(field.name, field.type)) for field in reader.schema]
            ),
            0,
        )
        for batch in reader:
            try:
                yield batch.cast(schema)
            except pyarrow.ArrowInvalid:
                _check_instants(batch, instants, before)
                raise
            before += batch.num_rows
    except pyarrow.ArrowInvalid as failure:
        place = re.match(r"In CSV column #(\d+): Row #(\d+): (.*)", str(failure), re.DOTALL)
        if place is None:
            raise
        column = open_csv(path, {}).schema.names[int(place[1])]
        raise ValueError(
            f"column {column}, {_row('.csv', int(place[2]) - 2)}: {place[3]}"
        ) from failure


def _check_instants(batch: pyarrow.RecordBatch, names: Iterable[str], before: int) -> None:
    """Raises ValueError that names the first text that is no instant, with a zone or without."""
    pyarrow = import_pyarrow()
    kinds = pyarrow.timestamp("ns"), pyarrow.timestamp("ns", "UTC")
    for name in names:
        for row, text in enumerate(batch.column(name).cast(pyarrow.string())):
            for kind in kinds:
                with suppress(pyarrow.ArrowInvalid):
                    text.cast(kind)
                    break
            else:
                raise ValueError(
                    f"column {name}, {_row('.csv', before + row)}: {text} is no date and time"
                )


def open_csv(path: str | Path, types: Mapping[str, pyarrow.DataType]) -> pyarrow.RecordBatchReader:
    """A CSV file, whose separator is a comma, a semicolon or a tab. A column such as "Order ID" is the field Order_ID."""
    import pyarrow.csv

    with open(path, "rb") as file:
        header = file.readline()
    options = pyarrow.csv.ParseOptions(
        delimiter=max(",;\t", key=lambda separator: header.count(separator.encode()))
    )
    # Only one thread tells in which row an error is.
    serial = pyarrow.csv.ReadOptions(use_threads=False)
    columns = pyarrow.csv.open_csv(path, serial, options).schema.names
    names = [
        name if name in types else re.sub(r"\W+", "_", name).strip("_") or "column"
        for name in columns
    ]
    return pyarrow.csv.open_csv(
        path,
        read_options=pyarrow.csv.ReadOptions(column_names=names, skip_rows=1, use_threads=False),
        parse_options=options,
        convert_options=pyarrow.csv.ConvertOptions(column_types=types),
    )


def _open_lines(path: Path, types: pyarrow.Schema) -> Iterator[pyarrow.Table]:
    with open(path, "rb") as file:
        yield from json_lines(file, types)


def json_lines(file: Any, types: pyarrow.Schema) -> Iterator[pyarrow.Table]:
    """The tables of a JSON Lines file. From a pipe, each comes as soon as its lines are there."""
    import pyarrow.json

    # A field that is missing or unknown is refused later, by its name.
    types = pyarrow.schema([field.with_nullable(True) for field in types])
    options = pyarrow.json.ParseOptions(explicit_schema=types)
    before, rest = 0, b""
    while chunk := file.read1(BLOCK):
        lines, _, rest = (rest + chunk).rpartition(b"\n")
        if lines:
            yield _read_lines(lines, options, before)
            before += lines.count(b"\n") + 1
    if rest:
        yield _read_lines(rest, options, before)


def _read_lines(lines: bytes, options: pyarrow.json.ParseOptions, before: int) -> pyarrow.Table:
    from pyarrow.json import ReadOptions, read_json

    try:
        return read_json(io.BytesIO(lines), parse_options=options)
    except ValueError:
        try:  # In one block, the rows are counted from the first line.
            return read_json(
                io.BytesIO(lines),
                ReadOptions(use_threads=False, block_size=len(lines) + 1),
                options,
            )
        except ValueError as failure:
            raise ValueError(
                re.sub(
                    r"row (\d+)$", lambda row: _row(".jsonl", before + int(row[1])), str(failure)
                )
            ) from failure
