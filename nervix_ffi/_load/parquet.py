"""Reading Parquet, with the checks and the types that pyarrow leaves out."""

from __future__ import annotations

import re
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi._data.validation import child_arrays, empty_batch
from nervix_ffi.errors import DataError

if TYPE_CHECKING:
    from pyarrow import Array, RecordBatch
    from pyarrow.dataset import FileSystemDataset
    from pyarrow.parquet import ParquetFile

BATCH_ROWS = 16_384
#: The memory limit for the rows that are decoded at once.
BATCH_BYTES = 32 << 20
#: The rows that are read in advance to measure a row group's values.
SAMPLE_ROWS = 8


class ParquetReader:
    """One Parquet file. ``stream`` must be seekable, and ``name`` appears in errors."""

    def __init__(self, stream: Any, name: str) -> None:
        self._stream = stream
        self._name = name
        self._file = self._open()
        self.schema = self._file.schema_arrow
        columns = self._file.schema
        self.has_int96 = any(column.physical_type == "INT96" for column in columns)
        self._intervals = {column.path for column in columns if column.converted_type == "INTERVAL"}
        self._extensions = _find_extensions(self._file)

    def __iter__(self) -> Iterator[RecordBatch]:
        """Yield an empty batch with the columns, then all rows."""
        return map(self._restore_types, self._read())

    def _open(self, **options: Any) -> ParquetFile:
        from pyarrow.parquet import ParquetFile

        return ParquetFile(
            self._stream,
            buffer_size=1 << 20,
            pre_buffer=False,
            page_checksum_verification=True,
            **options,
        )

    def _read(self) -> Iterator[RecordBatch]:
        yield empty_batch(self.schema, self._name)
        metadata = self._file.metadata
        paths = [column.path for column in self._file.schema]
        # Read as a dictionary, the first rows of a column reveal all its repeated values.
        samplers = self._open(metadata=metadata, read_dictionary=paths), self._file
        coarse = self._open(metadata=metadata, coerce_int96_timestamp_unit="us")
        found = declared = 0
        # pyarrow cannot join nested dictionary columns across row groups.
        for group in range(metadata.num_row_groups):
            rows = max(1, min(BATCH_ROWS, BATCH_BYTES // _estimate_row_bytes(samplers, group)))
            batches = self._file.iter_batches(rows, [group], use_threads=False)
            if self.has_int96:
                # pyarrow wraps a timestamp that overflows nanoseconds. Microseconds reveal that.
                in_us = coarse.iter_batches(rows, [group], use_threads=False)
                batches = map(partial(_choose_int96_unit, self._name), batches, in_us)
            for batch in batches:
                found += len(batch)
                yield batch
            declared += metadata.row_group(group).num_rows
            _check_row_count(found, declared, self._name)
        _check_row_count(found, metadata.num_rows, self._name)

    def _restore_types(self, batch: RecordBatch) -> RecordBatch:
        """Decode INTERVAL and label UUID and VARIANT, which pyarrow may return as plain bytes."""
        for index, field in enumerate(self.schema):
            if field.name in self._intervals:
                batch = batch.set_column(index, field.name, _decode_intervals(batch[index]))
            elif extension := self._extensions.get(field.name):
                labelled = field.with_metadata({"ARROW:extension:name": extension})
                batch = batch.set_column(index, labelled, batch[index])
        return batch


def _estimate_row_bytes(samplers: Sequence[ParquetFile], group: int) -> int:
    """Estimate the size of a decoded row, assuming that each string is the longest one known."""
    metadata = samplers[0].metadata.row_group(group)
    rows = max(1, metadata.num_rows)
    total = max(0, metadata.total_byte_size)
    for index, column in enumerate(samplers[0].schema):
        values = rows
        width = max(8, column.length)
        varies = column.physical_type == "BYTE_ARRAY" or column.max_repetition_level
        # Until a read has succeeded, damage in a column's metadata can abort pyarrow.
        if varies and (sample := _read_sample(samplers, group, index)) is not None:
            values = max(rows, metadata.column(index).num_values)
            width = max(width, _measure_longest(sample))
        total += values * width
    return int(max(1, total // rows))


def _read_sample(samplers: Sequence[ParquetFile], group: int, column: int) -> Array | None:
    """Return a column's first rows from the first reader that supports its encoding."""
    for file in samplers:
        with suppress(OSError, import_pyarrow().ArrowException):  # The real read reports damage.
            for batch in file.reader.iter_batches(SAMPLE_ROWS, [group], [column], False):
                return batch.column(0)
    return None


def _measure_longest(array: Array) -> int:
    """Return the size of the longest string in an array or its dictionary, or 0."""
    from pyarrow import ArrowNotImplementedError, compute

    if children := child_arrays(array):
        return max(map(_measure_longest, children))
    try:
        lengths = compute.binary_length(getattr(array, "storage", array))
    except ArrowNotImplementedError:
        return 0
    return compute.max(lengths).as_py() or 0


def _find_extensions(file: ParquetFile) -> dict[str, str]:
    """Return the Arrow extension name of each UUID or VARIANT column."""
    found = {
        column.path: "arrow.uuid" for column in file.schema if column.logical_type.type == "UUID"
    }
    # pyarrow shows the logical type of a group nowhere but in the printed schema.
    variants = set(re.findall(r"^  \w+ group field_id=\S+ (.*) \(Variant", str(file.schema), re.M))
    for field in file.schema_arrow:
        if field.type.num_fields and field.name in variants:
            found[field.name] = "arrow.parquet.variant"
    return found


def _check_row_count(found: int, declared: int, file: str) -> None:
    """Refuse missing rows: no checksum covers a page header, and pyarrow skips a damaged one."""
    if found < declared:
        reason = f"the Parquet data is damaged: only {found} of {declared} rows can be read"
        raise DataError(reason, file=file)


def _decode_intervals(array: Array) -> Array:
    def decode(data: bytes) -> tuple[int, int, int]:
        months, days, milliseconds = struct.unpack("<iiI", data)
        return months, days, milliseconds * 1_000_000

    pyarrow = import_pyarrow()
    values = [None if data is None else decode(data) for data in array.to_pylist()]
    return pyarrow.array(values, pyarrow.month_day_nano_interval())


def _choose_int96_unit(file: str, fine: RecordBatch, coarse: RecordBatch) -> RecordBatch:
    """Return ``fine``, with the columns that overflow nanoseconds taken from ``coarse``."""
    for index, (name, in_ns, in_us) in enumerate(
        zip(fine.schema.names, fine.columns, coarse.columns)
    ):
        try:
            in_us.cast(in_ns.type)
        except import_pyarrow().ArrowInvalid:
            if not in_us.cast(in_ns.type, safe=False).equals(in_ns):
                reason = "timestamps with nanoseconds are out of range (1677-09-21 to 2262-04-11)"
                raise DataError(reason, file=file, column=name) from None
            fine = fine.set_column(index, name, in_us)
    return fine


def check_int96(dataset: FileSystemDataset) -> None:
    """Refuse a Dataset whose timestamps pyarrow would silently wrap around."""
    if dataset.format.read_options.coerce_int96_timestamp_unit == "ns":
        for path in dataset.files:
            with dataset.filesystem.open_input_file(path) as stream:
                _check_file_int96(ParquetReader(stream, path), path, dataset.schema.names)


def _check_file_int96(reader: ParquetReader, path: str, columns: list[str]) -> None:
    if not reader.has_int96:
        return
    batches = iter(reader)
    in_ns = next(batches).schema
    for batch in batches:
        for actual, expected in zip(batch.schema, in_ns):
            if actual.type != expected.type and actual.name in columns:
                reason = "a timestamp overflows; open the Dataset with coerce_int96_timestamp_unit"
                raise DataError(reason, file=path, column=actual.name)
