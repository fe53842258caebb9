"""Files that rows are written to. Their suffix says how: JSON Lines, CSV, Arrow or Parquet."""

from __future__ import annotations

import csv
import json
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from nervix_ffi import Delivery, Rows, Schema
from nervix_ffi.batch import arrow_schema
from nervix_ffi.cli.output import plain_rows

if TYPE_CHECKING:
    import pyarrow

LINES, TABLES = (".jsonl", ".ndjson", ".csv"), (".arrow", ".parquet")

#: Small batches take much room in Arrow and Parquet, so that rows are collected for them.
COLLECTED = 50_000


def check_suffix(path: str) -> None:
    """Refuses a file whose name does not say how rows are written to it."""
    if Path(path).suffix.lower() not in LINES + TABLES:
        raise click.UsageError(f"{path} does not end in {', '.join(LINES + TABLES)}.")


class Writer:
    """Writes rows to a file, which is complete at the end of the block. Without a path, it is the standard output, as JSON Lines."""

    def __init__(self, path: str | Path | None, schema: Schema) -> None:
        suffix = "" if path is None else Path(path).suffix.lower()
        self._schema = schema
        self._parquet, self._tables = suffix == ".parquet", suffix in TABLES
        text: dict[str, Any] = {} if self._tables else {"encoding": "utf-8", "newline": ""}
        self._file = open(  # noqa: SIM115
            path or 1, "wb" if self._tables else "w", closefd=path is not None, **text
        )
        self._collected: list[pyarrow.RecordBatch] = []
        self._writer: Any = None
        if suffix == ".csv":
            self._writer = csv.DictWriter(self._file, schema.names, lineterminator="\n")
            self._writer.writeheader()

    def __enter__(self) -> Writer:
        return self

    def __exit__(self, *_: object) -> None:
        with self._file:
            if self._tables:
                self._write_tables()
                self._writer.close()

    def add(self, rows: Rows | Delivery, most: int | None = None) -> None:
        """Writes some rows: all of them, or the first ones."""
        if self._tables:
            self._collected.append(rows.to_arrow()[:most])
            if sum(map(len, self._collected)) >= COLLECTED:
                self._write_tables()
            return
        for row in plain_rows(self._schema, rows.rows()[:most]):
            if self._writer is None:
                self._file.write(json.dumps(row, ensure_ascii=False, default=bytes.hex) + "\n")
            else:
                self._writer.writerow({name: _cell(value) for name, value in row.items()})

    def flush(self) -> None:
        """Hands written lines to whoever reads the file."""
        self._file.flush()

    def _write_tables(self) -> None:
        import pyarrow
        import pyarrow.parquet

        schema = self._collected[0].schema if self._collected else arrow_schema(self._schema)
        if self._writer is None:
            self._writer = (
                pyarrow.parquet.ParquetWriter if self._parquet else pyarrow.ipc.new_file
            )(self._file, schema)
        self._writer.write_table(
            pyarrow.Table.from_batches(self._collected, schema).combine_chunks()
        )
        self._collected.clear()


def _cell(value: Any) -> Any:
    """A value as CSV has it."""
    if isinstance(value, bytes):
        return value.hex()
    return json.dumps(value, default=bytes.hex) if isinstance(value, (list, bool)) else value
