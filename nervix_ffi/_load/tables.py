"""Reading Parquet, Arrow IPC and tables as pyarrow record batches, and DB-API cursors as rows."""

from __future__ import annotations

import gzip
import os
import shutil
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from nervix_ffi._data.arrow import import_pyarrow, is_arrow
from nervix_ffi._data.models import is_row
from nervix_ffi._data.validation import check_sizes, empty_batch, validate_batches
from nervix_ffi._load.parquet import ParquetReader, check_int96
from nervix_ffi._load.paths import InputFile, StreamView
from nervix_ffi.errors import DataError, InvalidArgumentError

if TYPE_CHECKING:
    from pyarrow import RecordBatch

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


def read_table(source: Any, first_row: int) -> Iterator[RecordBatch]:
    """Yield the validated batches of a table, reader, Dataset or LazyFrame in order."""
    return validate_batches(_read_batches(source), None, first_row)


def _read_batches(source: Any) -> Iterator[RecordBatch]:
    pyarrow = import_pyarrow()
    if _is_instance(source, "polars", "LazyFrame"):
        streams = hasattr(source, "collect_batches")
        for frame in source.collect_batches() if streams else [source.collect()]:
            yield from _read_batches(frame)
    elif _is_instance(source, "pyarrow.dataset", "Dataset"):
        if _is_instance(getattr(source, "format", None), "pyarrow.dataset", "ParquetFileFormat"):
            check_int96(source)
        yield from source.to_batches(batch_readahead=1, fragment_readahead=1)
    elif _is_instance(source, "pyarrow.dataset", "Scanner"):
        yield from source.to_batches()
    elif isinstance(source, pyarrow.RecordBatchReader):
        yield from source  # The C stream would wrap the exceptions of a Python generator.
    else:
        yield from _import_table(source)


def _import_table(source: Any) -> Any:
    pyarrow = import_pyarrow()
    check_sizes(source)
    if isinstance(source, pyarrow.RecordBatch):
        return [source]
    if isinstance(source, pyarrow.Table):
        return source.to_batches()
    try:
        if _is_instance(source, "polars", "DataFrame"):
            return source.to_arrow().to_batches()  # Older pyarrow cannot import its string views.
        if hasattr(source, "__arrow_c_stream__"):
            return pyarrow.RecordBatchReader.from_stream(source)
        return [pyarrow.record_batch(source)]
    except pyarrow.ArrowException as error:
        reason = (
            f"the {type(source).__name__} is not a table with standard Arrow column types, "
            "or was already consumed"
        )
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


def read_table_file(file: InputFile) -> Iterator[RecordBatch]:
    """Yield the validated batches of a Parquet or Arrow file, after an empty one."""
    read = _read_parquet if file.format == "parquet" else _read_ipc
    with file.open() as stream:
        yield from validate_batches(read(file, stream), file.name, 0)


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
        yield from ParquetReader(seekable, file.name)


def _read_ipc(file: InputFile, stream: Any) -> Iterator[RecordBatch]:
    if hasattr(stream, "peek") and stream.peek(1).startswith(_IPC_STREAM_MARKER):
        yield from _read_ipc_stream(stream, file.name)
        return
    with _make_seekable(file, stream) as seekable:
        seekable.seek(0)
        has_footer = seekable.read(len(_IPC_FILE_MAGIC)) == _IPC_FILE_MAGIC
        seekable.seek(0)
        read = _read_ipc_file if has_footer else _read_ipc_stream
        yield from read(seekable, file.name)


def _read_ipc_file(stream: Any, name: str) -> Iterator[RecordBatch]:
    reader = import_pyarrow().ipc.open_file(stream)
    yield empty_batch(reader.schema, name)
    yield from map(reader.get_batch, range(reader.num_record_batches))


def _read_ipc_stream(stream: Any, name: str) -> Iterator[RecordBatch]:
    view = StreamView(stream)
    reader = import_pyarrow().ipc.open_stream(view)
    yield empty_batch(reader.schema, name)
    yield from reader
    if view.read_past_end:  # pyarrow stops at the marker, but also accepts its absence.
        raise EOFError(
            "the Arrow stream has no end-of-stream marker, so it may be truncated; "
            "if it is complete, load the reader that pyarrow.ipc.open_stream returns"
        )
    if stream.read(1):
        raise EOFError("more data follows the end of the Arrow stream")


def is_cursor(source: object) -> bool:
    """Return whether ``read_cursor`` accepts the source."""
    return callable(getattr(source, "fetchmany", None)) and hasattr(source, "description")


def read_cursor(cursor: Any, fetch: Callable[[], Any]) -> Iterator[object]:
    """Yield the rows of each ``fetch``, with the names from the cursor's description."""
    rows = fetch()  # A server-side cursor has no description until then.
    if cursor.description is None:
        raise InvalidArgumentError("the cursor has no result; execute a query first")
    names = [column[0] for column in cursor.description]
    for name, count in Counter(names).items():
        if count > 1:
            raise DataError("several columns have this name; rename them with AS", column=name)
    while rows:
        for row in rows:
            is_named = not isinstance(row, (tuple, list)) and is_row(row)
            yield row if is_named else dict(zip(names, row, strict=True))
        rows = fetch()
