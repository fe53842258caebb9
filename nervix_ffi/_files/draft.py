"""Drafting a schema that holds every value of some files."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi._data.convert import CoreOptions, Report, convert_arrow, infer_columns
from nervix_ffi._data.schema import Schema, batch_schema
from nervix_ffi._files.options import TEXT_FORMATS, ReadOptions, to_core_options
from nervix_ffi._files.paths import InputFile, find_files
from nervix_ffi._files.tables import read_table_file
from nervix_ffi._files.text import TextReader
from nervix_ffi.errors import DataError


def draft_schema(sources: Iterable[object], options: ReadOptions) -> Schema:
    """Scan all rows, and give each column the first type that loses nothing, or else STRING."""
    core_options = to_core_options(options)
    columns: dict[str, Report] = {}
    for file in [file for source in sources for file in find_files(source, options.get("format"))]:
        for scanned in _scan(file, options.get("encoding"), core_options):
            if scanned["name"].startswith("__index_level_"):
                continue
            column = columns.setdefault(scanned["unique_name"], scanned)
            before, types = column["types"], scanned["types"]
            if before is None:
                column["types"] = types
            elif types is not None:
                if ("BYTES" in before) != ("BYTES" in types):
                    reason = "the column holds bytes in only some of the files"
                    raise DataError(reason, file=file.name, column=scanned["name"])
                column["types"] = [name for name in before if name in types]
    if not columns:
        raise DataError("the source has no columns")
    uses = Counter(column["field_name"] for column in columns.values())
    fields: dict[str, str] = {}
    for column in columns.values():
        name = column["field_name"]
        if name in fields or (name != column["name"] and (uses[name] > 1 or name == "column")):
            name = column["unique_name"]
        fields[name] = (column["types"] or ["STRING"])[0]
    return Schema(", ".join(f"{name} {kind} OPTIONAL" for name, kind in fields.items()))


def _scan(file: InputFile, encoding: str | None, options: CoreOptions) -> Iterator[Report]:
    """Yield the columns of each block, with the types that hold their values in that block."""
    if file.format in TEXT_FORMATS:
        with file.open() as stream:
            reader = TextReader(file, stream, encoding, options)
            while not reader.done:
                report = reader.parse(infer_columns)
                reader.advance(report)
                if report["header"] or report["rows"]:
                    yield from report["columns"]
        return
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

    def convert(kind: str) -> str:
        convert_arrow(batch_schema(f"value {kind} OPTIONAL"), batch, {**options, "rename": None})
        return kind

    fitting = []
    for kind in _candidate_types(field.type):
        try:
            fitting.append(convert(kind))
        except DataError:
            continue
    return fitting or [convert("STRING")]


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
    if types.is_duration(kind):
        return ["DURATION"]
    if types.is_boolean(kind):
        return ["BOOL"]
    return ["BYTES"] if "binary" in str(kind) else ["STRING"]
