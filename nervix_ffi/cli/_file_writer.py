"""Writing rows in the formats that ``load`` reads back."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pyarrow
import pyarrow.parquet

from nervix_ffi._data.arrow import ArrowRows
from nervix_ffi._data.batch import arrow_schema
from nervix_ffi._data.convert import format_rows
from nervix_ffi._data.schema import Schema
from nervix_ffi._load.options import TEXT_FORMATS
from nervix_ffi._load.paths import COMPRESSIONS
from nervix_ffi._util.text import escape_controls
from nervix_ffi.errors import InvalidArgumentError

#: Small row groups are slow and large on disk, so rows are collected up to one of these limits.
GROUP_ROWS = 50_000
GROUP_BYTES = 64 << 20


class FileWriter:
    """Writes rows to a file, which is complete when the ``with`` block ends.

    Args:
        path: The file, or None for standard output. A ``.gz`` or ``.zst`` suffix compresses it.
        file_format: One of ``FORMATS``.
        schema: The fields of the rows.
        redacted: Whether SENSITIVE fields have no values, as in a subscription.
    """

    def __init__(
        self, path: str | Path | None, file_format: str, schema: Schema, *, redacted: bool = False
    ) -> None:
        self._group: list[pyarrow.RecordBatch] = []
        self._group_rows = self._group_bytes = 0
        self._tables: Any = None
        delimiter = "\t" if file_format == "tsv" else ","
        self._options = {
            "format": "jsonl" if file_format == "jsonl" else "csv",
            "delimiter": delimiter,
        }
        hidden = {field.name for field in schema.fields if redacted and field.sensitive}
        self._schema = pyarrow.schema(
            field.with_nullable(True).with_metadata({"nervix.redacted": "true"})
            if field.name in hidden
            else field
            for field in arrow_schema(schema)
        )
        with ExitStack() as stack:
            self._file: Any = stack.enter_context(open(path or 1, "wb", closefd=path is not None))
            self._is_terminal = self._file.isatty()
            if self._is_terminal and file_format not in TEXT_FORMATS:
                raise InvalidArgumentError(f"a terminal cannot show {file_format}; write to a file")
            if compression := COMPRESSIONS.get(Path(path or "").suffix.lower()):
                self._file = stack.enter_context(
                    pyarrow.CompressedOutputStream(self._file, compression)
                )
            if file_format == "parquet":
                # pyarrow cannot read a null fixed-size list back from Parquet.
                self._schema = pyarrow.schema(
                    _without_fixed_lists(field) if field.nullable else field
                    for field in self._schema
                )
                self._tables = stack.enter_context(
                    pyarrow.parquet.ParquetWriter(
                        self._file, self._schema, write_page_checksum=True
                    )
                )
            elif file_format == "arrow":
                self._tables = stack.enter_context(pyarrow.ipc.new_file(self._file, self._schema))
            elif file_format != "jsonl":
                header = delimiter.join(name for name in schema.names if name not in hidden)
                self._write_text(f"{header}\n".encode())
            self._resources = stack.pop_all()

    def __enter__(self) -> FileWriter:
        return self

    def __exit__(self, *_: object) -> None:
        with self._resources:
            self._write_group()

    def add(self, rows: ArrowRows, limit: int | None = None) -> None:
        """Write the rows, or the first ``limit`` of them."""
        batch = rows.to_arrow()[:limit]
        if self._tables is None:
            self._write_text(format_rows(batch, self._options))
            return
        self._group.append(batch)
        self._group_rows += len(batch)
        self._group_bytes += batch.get_total_buffer_size()
        if self._group_rows >= GROUP_ROWS or self._group_bytes >= GROUP_BYTES:
            self._write_group()

    def flush(self) -> None:
        """Make the lines written so far visible to readers."""
        self._file.flush()

    def _write_text(self, text: bytes) -> None:
        self._file.write(escape_controls(text.decode()).encode() if self._is_terminal else text)

    def _write_group(self) -> None:
        # Cleared first, so that a failed write is not repeated on exit.
        group = self._group
        self._group = []
        self._group_rows = self._group_bytes = 0
        if group:
            table = pyarrow.Table.from_batches(group).combine_chunks()
            if table.schema != self._schema:
                table = _compact(table.cast(self._schema))
            self._tables.write_table(table)


def _without_fixed_lists(field: pyarrow.Field) -> pyarrow.Field:
    if not hasattr(field.type, "value_field"):
        return field
    return field.with_type(pyarrow.list_(_without_fixed_lists(field.type.value_field)))


def _compact(table: pyarrow.Table) -> pyarrow.Table:
    """Drop the elements under null lists, which the Parquet writer refuses."""
    return table.take(pyarrow.array(range(len(table)), pyarrow.int64()))
