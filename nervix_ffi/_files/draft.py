"""Drafting a schema that holds every value of some files."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi._data.convert import CoreOptions, Report, convert_arrow, infer_columns
from nervix_ffi._data.schema import Schema, batch_schema
from nervix_ffi._files.options import TEXT_FORMATS, ReadOptions, to_core_options
from nervix_ffi._files.paths import InputFile, find_files
from nervix_ffi._files.tables import read_table_file
from nervix_ffi._files.text import TextReader
from nervix_ffi.errors import DataError


@dataclass
class _Column:
    """The properties of a column, inferred from the rows scanned so far."""

    name: str
    field_name: str
    #: The field name with a hash of ``name``, for columns whose field names collide.
    unique_name: str
    #: The types that hold every value, best first, or None while all values are null.
    types: list[str] | None
    files: set[str]

    @property
    def best_type(self) -> str:
        return self.types[0] if self.types else "STRING"

    @property
    def is_row_number(self) -> bool:
        """Whether this is the unnamed index that pandas stores for a filtered frame."""
        return self.name.startswith("__index_level_") and self.best_type == "I64"

    def merge(self, other: _Column) -> None:
        self.files |= other.files
        if self.types is None:
            self.types = other.types
        elif other.types is not None:
            if ("BYTES" in self.types) != ("BYTES" in other.types):
                reason = "the column holds bytes in only some of the files"
                raise DataError(reason, file=min(other.files), column=other.name)
            self.types = [kind for kind in self.types if kind in other.types]


def draft_schema(sources: Iterable[object], options: ReadOptions) -> Schema:
    """Scan all rows, and give each column the first type that loses nothing, or else STRING."""
    core_options = to_core_options(options)
    files = [file for source in sources for file in find_files(source, options.get("format"))]
    columns: dict[str, _Column] = {}
    for file in files:
        if file.format in TEXT_FORMATS:
            reports = _scan_text(file, options.get("encoding"), core_options)
        else:
            reports = _scan_table(file, core_options)
        for report in reports:
            column = _Column(**report, files={file.name})
            columns.setdefault(column.unique_name, column).merge(column)
    fields = _assign_fields([column for column in columns.values() if not column.is_row_number])
    if not fields:
        raise DataError("the source has no columns", file=files[0].name)
    return Schema(
        ", ".join(f"{name} {column.best_type} OPTIONAL" for name, column in fields.items())
    )


def _assign_fields(columns: list[_Column]) -> dict[str, _Column]:
    """Return the columns by the name of the field that ``load`` will match them to."""
    by_field_name = defaultdict(list)
    for column in columns:
        by_field_name[column.field_name].append(column)
    unambiguous = {name for name, group in by_field_name.items() if _are_one_column(group)}
    unambiguous.discard("column")  # Every name without ASCII letters or digits maps to this.
    fields: dict[str, _Column] = {}
    for column in columns:
        name = column.field_name
        if name in unambiguous:
            fields.setdefault(name, column).merge(column)
        elif name == column.name and name not in fields:
            fields[name] = column
        else:
            fields[column.unique_name] = column
    return fields


def _are_one_column(columns: list[_Column]) -> bool:
    """Return whether the names differ at most in case, and no file has two of them."""
    files = [file for column in columns for file in column.files]
    return len({column.name.lower() for column in columns}) == 1 and len(files) == len(set(files))


def _scan_text(file: InputFile, encoding: str | None, options: CoreOptions) -> Iterator[Report]:
    """Yield the columns of each block, with the types that hold their values in that block."""
    with file.open() as stream:
        reader = TextReader(file, stream, encoding, options)
        while not reader.done:
            report = reader.parse(infer_columns)
            reader.advance(report)
            if report["header"] or report["rows"]:
                yield from report["columns"]


def _scan_table(file: InputFile, options: CoreOptions) -> Iterator[Report]:
    """Like ``_scan_text``, for each batch of a Parquet or Arrow file."""
    first = 0
    for batch in read_table_file(file):
        header = {"header": batch.schema.names, "partitions": file.partitions}
        columns = infer_columns(b"", {**options, **header})["columns"]
        for column, field, array in zip(columns, batch.schema, batch.columns):
            try:
                column["types"] = _fitting_types(field, array, options)
            except DataError as error:
                row = None if error.row is None else first + error.row
                raise DataError(error.reason, file=file.name, row=row, column=field.name) from None
        first += len(batch)
        yield from columns


def _fitting_types(field: Any, array: Any, options: CoreOptions) -> list[str] | None:
    pyarrow = import_pyarrow()
    if pyarrow.types.is_null(field.type):
        return None
    batch = pyarrow.record_batch([array], schema=pyarrow.schema([field.with_name("value")]))

    def check(kind: str) -> None:
        convert_arrow(batch_schema(f"value {kind} OPTIONAL"), batch, {**options, "rename": None})

    fitting = []
    for kind in _candidate_types(field.type):
        with suppress(DataError):
            check(kind)
            fitting.append(kind)
    if not fitting:
        check("STRING")
    return fitting or ["STRING"]


def _candidate_types(kind: Any) -> list[str]:
    """Return the field types for an Arrow type, best first. Wider ones help to merge files."""
    types = import_pyarrow().types
    kind = getattr(kind, "storage_type", kind)
    if types.is_dictionary(kind) or types.is_run_end_encoded(kind):
        return _candidate_types(kind.value_type)
    if hasattr(kind, "value_type") and not types.is_map(kind):
        elements, size = _candidate_types(kind.value_type), getattr(kind, "list_size", 0)
        return [f"ARRAY<{element}, {size}>" if size else f"VEC<{element}>" for element in elements]
    if types.is_nested(kind):
        return []
    if types.is_integer(kind):
        return [f"{'I' if types.is_signed_integer(kind) else 'U'}{kind.bit_width}", "I64", "F64"]
    if types.is_floating(kind):
        return ["F64"] if kind.bit_width == 64 else ["F32", "F64"]
    if types.is_decimal(kind):
        return ["F64"] if kind.scale > 0 else ["I64"]
    if types.is_timestamp(kind) or types.is_date(kind):
        return ["DATETIME"]
    if types.is_duration(kind) or types.is_interval(kind):
        return ["DURATION"]
    if types.is_boolean(kind):
        return ["BOOL"]
    return ["BYTES"] if "binary" in str(kind) else ["STRING"]
