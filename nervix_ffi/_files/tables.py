"""Reading Parquet, Arrow IPC and in-memory tables as pyarrow record batches."""

from __future__ import annotations

import gzip
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any

from nervix_ffi._data.arrow import import_pyarrow, is_arrow
from nervix_ffi._files.paths import InputFile
from nervix_ffi.errors import DataError

if TYPE_CHECKING:
    from pyarrow import RecordBatch

PARQUET_BATCH_ROWS = 16_384


def _is_instance(source: object, module: str, name: str) -> bool:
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
    elif _is_instance(source, "polars", "DataFrame"):
        yield from source.to_arrow().to_batches()  # Older pyarrow cannot import its string views.
    elif hasattr(source, "__arrow_c_stream__"):
        yield from pyarrow.RecordBatchReader.from_stream(source)
    else:
        yield pyarrow.record_batch(source)


def read_table_file(file: InputFile) -> Iterator[RecordBatch]:
    """Yield the batches of a Parquet or Arrow IPC file, after an empty one with its schema."""
    pyarrow = import_pyarrow()
    with file.open() as opened, ExitStack() as stack:
        stream = opened
        # An IPC stream starts with this marker. The other formats are read from their end.
        is_ipc_stream = hasattr(stream, "peek") and stream.peek(1).startswith(b"\xff")
        if not is_ipc_stream:
            if isinstance(stream, gzip.GzipFile) or not stream.seekable():
                stream = stack.enter_context(tempfile.TemporaryFile())
                shutil.copyfileobj(opened, stream)
            elif file.is_regular:
                stream = stack.enter_context(pyarrow.OSFile(file.name))
            stream.seek(0)
            is_ipc_stream = stream.read(6) != b"ARROW1"
            stream.seek(0)
        if file.format == "parquet":
            parquet = _open_parquet(stream)
            schema, batches = parquet.schema_arrow, _read_parquet(parquet, stream, file.name)
        elif is_ipc_stream:
            reader = pyarrow.ipc.open_stream(stream)
            schema, batches = reader.schema, _read_ipc_streams(reader, stream)
        else:
            reader = pyarrow.ipc.open_file(stream)
            schema, batches = reader.schema, map(reader.get_batch, range(reader.num_record_batches))
        empty = [pyarrow.nulls(0, field.type) for field in schema]
        for batch in chain([pyarrow.RecordBatch.from_arrays(empty, schema=schema)], batches):
            batch.validate()  # The C data interface has no buffer sizes for the core to check.
            yield batch


def _read_ipc_streams(reader: Any, stream: Any) -> Iterator[RecordBatch]:
    yield from reader
    if stream.read(1):
        raise EOFError("more data follows the end of the Arrow stream")


def _open_parquet(stream: Any, int96_unit: str = "ns") -> Any:
    from pyarrow.parquet import ParquetFile

    return ParquetFile(
        stream,
        buffer_size=1 << 20,
        pre_buffer=False,
        page_checksum_verification=True,
        coerce_int96_timestamp_unit=int96_unit,
    )


def _has_int96(parquet_schema: Any) -> bool:
    return any(column.physical_type == "INT96" for column in parquet_schema)


def _iter_parquet(parquet: Any) -> Iterator[RecordBatch]:
    # pyarrow cannot join nested dictionary columns across row groups.
    for group in range(parquet.num_row_groups):
        yield from parquet.iter_batches(PARQUET_BATCH_ROWS, [group], use_threads=False)


def _read_parquet(parquet: Any, stream: Any, name: str) -> Iterator[RecordBatch]:
    if not _has_int96(parquet.schema):
        return _iter_parquet(parquet)
    # pyarrow wraps an INT96 timestamp that overflows nanoseconds. Microseconds reveal that.
    coarse = _iter_parquet(_open_parquet(stream, "us"))
    return map(partial(_choose_int96_unit, name), _iter_parquet(parquet), coarse)


def _choose_int96_unit(file: str, fine: RecordBatch, coarse: RecordBatch) -> RecordBatch:
    pyarrow = import_pyarrow()
    columns = []
    for name, in_ns, in_us in zip(fine.schema.names, fine.columns, coarse.columns):
        try:
            in_us.cast(in_ns.type)
            columns.append(in_ns)
        except pyarrow.ArrowInvalid:
            if not in_us.cast(in_ns.type, safe=False).equals(in_ns):
                reason = "timestamps with nanoseconds are out of range (1677-09-21 to 2262-04-11)"
                raise DataError(reason, file=file, column=name) from None
            columns.append(in_us)
    return pyarrow.RecordBatch.from_arrays(columns, names=fine.schema.names)


def _read_dataset(dataset: Any) -> Iterator[RecordBatch]:
    from pyarrow.dataset import ParquetFileFormat, ParquetFragmentScanOptions

    options = {}
    if isinstance(getattr(dataset, "format", None), ParquetFileFormat):
        options["fragment_scan_options"] = ParquetFragmentScanOptions(
            pre_buffer=False, page_checksum_verification=True
        )
        if dataset.format.read_options.coerce_int96_timestamp_unit == "ns":
            for path in dataset.files:
                with dataset.filesystem.open_input_file(path) as stream:
                    _check_int96(stream, path, dataset.schema.names)
    yield from dataset.to_batches(batch_readahead=1, fragment_readahead=1, **options)


def _check_int96(stream: Any, path: str, columns: list[str]) -> None:
    parquet = _open_parquet(stream)
    for batch in _read_parquet(parquet, stream, path) if _has_int96(parquet.schema) else ():
        for actual, declared in zip(batch.schema, parquet.schema_arrow):
            if actual.type != declared.type and actual.name in columns:
                reason = "a timestamp overflows; open the Dataset with coerce_int96_timestamp_unit"
                raise DataError(reason, file=path, column=actual.name)
