"""Reading Parquet, Arrow IPC and in-memory tables as pyarrow record batches."""

from __future__ import annotations

import gzip
import os
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from nervix_ffi._data.arrow import empty_batch, import_pyarrow, is_arrow
from nervix_ffi._data.validation import validate_columns
from nervix_ffi._files.parquet import ParquetReader, read_parquet_dataset
from nervix_ffi._files.paths import InputFile, StreamView
from nervix_ffi.errors import DataError

if TYPE_CHECKING:
    from pyarrow import RecordBatch, Schema

_IPC_FILE_MAGIC = b"ARROW1"
_IPC_STREAM_MARKER = b"\xff"


def _is_instance(source: object, module: str, name: str) -> bool:
    """Like ``isinstance``, without importing an optional library."""
    return isinstance(source, getattr(sys.modules.get(module), name, ()))


def is_table(source: object) -> bool:
    """Return whether ``read_table`` accepts the source."""
    return (
        _is_instance(source, "polars", "LazyFrame")
        or _is_instance(source, "pyarrow.dataset", "Dataset")
        or _is_instance(source, "pyarrow.dataset", "Scanner")
        or is_arrow(source)
    )


def read_table(source: Any) -> Iterator[RecordBatch]:
    """Yield the batches of a table, reader, Dataset or LazyFrame in order."""
    pyarrow = import_pyarrow()
    if _is_instance(source, "polars", "LazyFrame"):
        streams = hasattr(source, "collect_batches")
        for frame in source.collect_batches() if streams else [source.collect()]:
            yield from read_table(frame)
    elif _is_instance(source, "pyarrow.dataset", "Dataset"):
        yield from _read_dataset(source)
    elif _is_instance(source, "pyarrow.dataset", "Scanner"):
        yield from source.to_batches()
    elif isinstance(source, pyarrow.RecordBatchReader):
        yield from source  # The C stream would wrap the exceptions of a Python generator.
    else:
        yield from _import_table(source)


def _import_table(source: Any) -> Any:
    pyarrow = import_pyarrow()
    try:
        if _is_instance(source, "polars", "DataFrame"):
            return source.to_arrow().to_batches()  # Older pyarrow cannot import its string views.
        if hasattr(source, "__arrow_c_stream__"):
            return pyarrow.RecordBatchReader.from_stream(source)
        return [pyarrow.record_batch(source)]
    except pyarrow.ArrowInvalid as error:
        reason = f"the {type(source).__name__} is not a table with standard Arrow column types"
        raise DataError(reason, column=_find_nonstandard_column(source)) from error


def _find_nonstandard_column(source: Any) -> str | None:
    """Return the first polars column whose type Arrow lacks, such as Int128."""
    if _is_instance(source, "polars", "DataFrame"):
        for column in source.head(1):
            try:
                column.to_arrow()
            except import_pyarrow().ArrowInvalid:
                return str(column.name)
    return None


def _read_dataset(dataset: Any) -> Iterator[RecordBatch]:
    readahead = {"batch_readahead": 1, "fragment_readahead": 1}
    if _is_instance(getattr(dataset, "format", None), "pyarrow.dataset", "ParquetFileFormat"):
        yield from read_parquet_dataset(dataset, **readahead)
    else:
        yield from dataset.to_batches(**readahead)


def read_table_file(file: InputFile) -> Iterator[RecordBatch]:
    """Yield the batches of a Parquet or Arrow IPC file, after an empty one with its schema."""
    read = _read_parquet if file.format == "parquet" else _read_ipc
    first = 0
    with file.open() as stream:
        for batch in read(file, stream):
            validate_columns(batch, file.name, first)
            first += len(batch)
            yield batch


@contextmanager
def _make_seekable(file: InputFile, stream: Any) -> Iterator[Any]:
    """Provide random access, for the formats that are read from their end."""
    if isinstance(stream, gzip.GzipFile) or not stream.seekable():
        with tempfile.TemporaryFile() as copy:
            shutil.copyfileobj(stream, copy)
            yield copy
    elif file.is_regular:
        with import_pyarrow().OSFile(os.fsencode(file.name)) as native:
            yield native
    else:
        yield stream


def _read_parquet(file: InputFile, stream: Any) -> Iterator[RecordBatch]:
    with _make_seekable(file, stream) as seekable:
        reader = ParquetReader(seekable, file.name)
        yield from _add_range_index(reader, reader.schema, lambda: reader.num_rows)


def _read_ipc(file: InputFile, stream: Any) -> Iterator[RecordBatch]:
    if hasattr(stream, "peek") and stream.peek(1).startswith(_IPC_STREAM_MARKER):
        yield from _read_ipc_stream(stream)
        return
    with _make_seekable(file, stream) as seekable:
        seekable.seek(0)
        has_footer = seekable.read(len(_IPC_FILE_MAGIC)) == _IPC_FILE_MAGIC
        seekable.seek(0)
        yield from _read_ipc_file(seekable) if has_footer else _read_ipc_stream(seekable)


def _read_ipc_file(stream: Any) -> Iterator[RecordBatch]:
    reader = import_pyarrow().ipc.open_file(stream)

    def read() -> Iterator[RecordBatch]:
        yield empty_batch(reader.schema)
        yield from map(reader.get_batch, range(reader.num_record_batches))

    return _add_range_index(read(), reader.schema, lambda: sum(map(len, read())))


def _read_ipc_stream(stream: Any) -> Iterator[RecordBatch]:
    view = StreamView(stream)
    reader = import_pyarrow().ipc.open_stream(view)
    yield empty_batch(reader.schema)
    yield from reader
    if view.read_past_end:  # pyarrow stops at the marker, but also accepts its absence.
        raise EOFError(
            "the Arrow stream has no end-of-stream marker, so it may be truncated; "
            "if it is complete, load the reader that pyarrow.ipc.open_stream returns"
        )
    if stream.read(1):
        raise EOFError("more data follows the end of the Arrow stream")


def _add_range_index(
    batches: Iterable[RecordBatch], schema: Schema, count_rows: Callable[[], int]
) -> Iterator[RecordBatch]:
    """Restore a named index of evenly spaced integers, which pandas stores only as metadata."""
    name, values = _find_range_index(schema)
    # With another length, the metadata describes a table from which this one was derived.
    if name is None or name in schema.names or len(values) != count_rows():
        yield from batches
        return
    pyarrow = import_pyarrow()
    for batch in batches:
        yield batch.append_column(name, pyarrow.array(values[: len(batch)], pyarrow.int64()))
        values = values[len(batch) :]


def _find_range_index(schema: Schema) -> tuple[str | None, range]:
    with suppress(KeyError, TypeError, ValueError):  # No such metadata, or another kind of index.
        (index,) = schema.pandas_metadata["index_columns"]
        if index["name"] is not None:
            return str(index["name"]), range(index["start"], index["stop"], index["step"])
    return None, range(0)
