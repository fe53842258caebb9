"""Reading Parquet, with the checks and the types that pyarrow leaves out."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

from nervix_ffi._data.arrow import empty_batch, import_pyarrow
from nervix_ffi.errors import DataError

if TYPE_CHECKING:
    from pyarrow import Array, RecordBatch
    from pyarrow.dataset import FileSystemDataset
    from pyarrow.parquet import ParquetFile

BATCH_ROWS = 16_384


class ParquetReader:
    """One Parquet file. ``stream`` must be seekable, and ``name`` appears in errors."""

    def __init__(self, stream: Any, name: str) -> None:
        self._stream = stream
        self._name = name
        self._file = self._open(int96_unit="ns")
        self.schema = self._file.schema_arrow
        self.num_rows: int = self._file.metadata.num_rows
        columns = self._file.schema
        self.has_int96 = any(column.physical_type == "INT96" for column in columns)
        self._intervals = {column.path for column in columns if column.converted_type == "INTERVAL"}
        self._extensions = _find_extensions(self._file)

    def __iter__(self) -> Iterator[RecordBatch]:
        """Yield an empty batch with the columns, then all rows."""
        batches = self._read(self._file)
        if self.has_int96:
            # pyarrow wraps an INT96 timestamp that overflows nanoseconds. Microseconds reveal that.
            coarse = self._read(self._open(int96_unit="us"))
            batches = map(partial(_choose_int96_unit, self._name), batches, coarse)
        return map(self._restore_types, batches)

    def _open(self, *, int96_unit: str) -> ParquetFile:
        from pyarrow.parquet import ParquetFile

        return ParquetFile(
            self._stream,
            buffer_size=1 << 20,
            pre_buffer=False,
            page_checksum_verification=True,
            coerce_int96_timestamp_unit=int96_unit,
        )

    def _read(self, file: ParquetFile) -> Iterator[RecordBatch]:
        yield empty_batch(file.schema_arrow)
        found = declared = 0
        # pyarrow cannot join nested dictionary columns across row groups.
        for group in range(file.num_row_groups):
            for batch in file.iter_batches(BATCH_ROWS, [group], use_threads=False):
                found += len(batch)
                yield batch
            declared += file.metadata.row_group(group).num_rows
            _check_row_count(found, declared, self._name)
        _check_row_count(found, self.num_rows, self._name)

    def _restore_types(self, batch: RecordBatch) -> RecordBatch:
        """Decode INTERVAL and label UUID and VARIANT, which pyarrow may return as plain bytes."""
        for index, field in enumerate(self.schema):
            if field.name in self._intervals:
                batch = batch.set_column(index, field.name, _decode_intervals(batch[index]))
            elif extension := self._extensions.get(field.name):
                labelled = field.with_metadata({"ARROW:extension:name": extension})
                batch = batch.set_column(index, labelled, batch[index])
        return batch


def _find_extensions(file: ParquetFile) -> dict[str, str]:
    """Return the Arrow extension name of each UUID or VARIANT column."""
    found = {
        column.path: "arrow.uuid" for column in file.schema if column.logical_type.type == "UUID"
    }
    printed = str(file.schema)  # pyarrow shows the logical type of a group nowhere else.
    for field in file.schema_arrow:
        if field.type.num_fields and f" {field.name} (Variant" in printed:
            found[field.name] = "arrow.parquet.variant"
    return found


def _check_row_count(found: int, declared: int, file: str | None) -> None:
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


def read_parquet_dataset(dataset: FileSystemDataset, **scan_options: int) -> Iterator[RecordBatch]:
    """Yield the batches of a Dataset, verifying checksums, timestamps and the row count."""
    from pyarrow.dataset import ParquetFragmentScanOptions

    if dataset.format.read_options.coerce_int96_timestamp_unit == "ns":
        for path in dataset.files:
            with dataset.filesystem.open_input_file(path) as stream:
                _check_int96(ParquetReader(stream, path), path, dataset.schema.names)
    verify = ParquetFragmentScanOptions(pre_buffer=False, page_checksum_verification=True)
    found = 0
    for batch in dataset.to_batches(fragment_scan_options=verify, **scan_options):
        found += len(batch)
        yield batch
    _check_row_count(found, dataset.count_rows(), None)


def _check_int96(reader: ParquetReader, path: str, columns: list[str]) -> None:
    if not reader.has_int96:
        return
    batches = iter(reader)
    in_ns = next(batches).schema
    for batch in batches:
        for actual, expected in zip(batch.schema, in_ns):
            if actual.type != expected.type and actual.name in columns:
                reason = "a timestamp overflows; open the Dataset with coerce_int96_timestamp_unit"
                raise DataError(reason, file=path, column=actual.name)
