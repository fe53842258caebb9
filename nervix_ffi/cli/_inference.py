"""Drafting a schema that holds every value of some files."""

from __future__ import annotations

import re
import shlex
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi._data.convert import CoreOptions, Report, convert_arrow, infer_columns, relocate
from nervix_ffi._data.schema import Schema, batch_schema
from nervix_ffi._load.batches import BATCH_ROWS
from nervix_ffi._load.options import TEXT_FORMATS, ReadOptions, check_applicable, to_core_options
from nervix_ffi._load.paths import InputFile, find_files
from nervix_ffi._load.tables import read_table_file
from nervix_ffi._load.text import TextReader
from nervix_ffi._native.marshal import BudgetError
from nervix_ffi.errors import DataError, InvalidArgumentError

#: The memory for trying a type on some rows.
TRIAL_BYTES = 64 << 20

#: Digits without letters, as in ``01067``, ``31/01/2024`` or ``$5``: rarely the name of a column.
_NUMERIC = re.compile(r"\W*\d[\W\d]*")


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
    # nervix_client_ext.h describes these findings in CSV cells.
    header_types: list[str] | None
    repeats_header: bool
    spans_lines: bool
    null_markers: list[str]
    fewest_places: int | None
    padded_places: int

    @property
    def value_type(self) -> str:
        """The best type if the null markers were nulls."""
        # Among values such as 3.9, the zero of 3.10 is not padding, but part of a code.
        is_code = self.fewest_places is not None and self.fewest_places < self.padded_places
        return self.types[0] if self.types and not is_code else "STRING"

    @property
    def best_type(self) -> str:
        return "STRING" if self.null_markers else self.value_type

    @property
    def is_row_number(self) -> bool:
        """Whether this is the unnamed index that pandas stores for a filtered frame."""
        return self.name.startswith("__index_level_") and self.best_type == "I64"

    def merge(self, other: _Column) -> None:
        self.files |= other.files
        self.repeats_header |= other.repeats_header
        self.spans_lines |= other.spans_lines
        self.null_markers = sorted({*self.null_markers, *other.null_markers})
        self.fewest_places = min(
            filter(None, (self.fewest_places, other.fewest_places)), default=None
        )
        self.padded_places = max(self.padded_places, other.padded_places)
        if self.types is None:
            self.types = other.types
        elif other.types is not None:
            if ("BYTES" in self.types) != ("BYTES" in other.types):
                reason = "the column holds bytes in only some of the files"
                raise DataError(reason, file=min(other.files), column=other.name)
            self.types = [kind for kind in self.types if kind in other.types]


def draft_schema(
    sources: Iterable[object],
    options: ReadOptions,
    *,
    header: bool = False,
    warn: Callable[[str], None] = lambda message: None,
) -> Schema:
    """Scan all rows, and give each column the first type that loses nothing, or else STRING.

    Args:
        sources: Files, folders, globs or URLs.
        options: How to read them.
        header: Take the first line of a CSV file as its header, even if it looks like data.
        warn: Called with each doubt that another option would settle.
    """
    core_options = to_core_options(options)
    files = [file for source in sources for file in find_files(source, options.get("format"))]
    columns: dict[str, _Column] = {}
    for file in files:
        check_applicable(options, file.format)
        if file.format in TEXT_FORMATS:
            found = _scan_text(file, options, core_options, warn)
            if file.format != "jsonl" and not header and options.get("columns") is None:
                _check_header(file, found, warn)
        else:
            found = _merge_reports(file, _scan_table(file, core_options, len(files) > 1, warn))
        for column in found:
            columns.setdefault(column.unique_name, column).merge(column)
    fields = _assign_fields([column for column in columns.values() if not column.is_row_number])
    if not fields:
        raise DataError("the source has no columns", file=files[0].name)
    _suggest_nulls(fields, options, warn)
    return Schema(
        ", ".join(f"{name} {column.best_type} OPTIONAL" for name, column in fields.items())
    )


def _merge_reports(file: InputFile, reports: Iterable[Report]) -> list[_Column]:
    columns: dict[str, _Column] = {}
    for report in reports:
        column = _Column(**report, files={file.name})
        columns.setdefault(column.unique_name, column).merge(column)
    return list(columns.values())


def _check_header(file: InputFile, columns: list[_Column], warn: Callable[[str], None]) -> None:
    """Refuse a header that would fit in as a row: loading the file would lose that row."""
    named = [column for column in columns if column.header_types is not None]
    fits = []
    for column in named:
        own = set(column.header_types or ()) - {"STRING"}
        below = own if column.types is None else set(column.types) - {"STRING"}
        if _NUMERIC.fullmatch(column.name):
            fits.append(True)
        elif below:
            fits.append(not own.isdisjoint(below))
    repeated = sum(column.repeats_header for column in named)
    if all(fits) if fits else 2 * repeated > len(named):
        raise DataError(
            "the first line looks like data; name the columns with --columns, "
            "or pass --header if it is the header",
            file=file.name,
        )
    if 2 * len(named) < len(columns):
        warn(f"{file.name}: most header cells are empty; if that is a title, pass --skip-lines")
    elif any(fits) or (not fits and named and columns[0].name):  # pandas has a nameless index.
        reason = "part of it looks like data" if fits else "no column shows it"
        warn(
            f"{file.name}: the first line may not be the header, as {reason}; "
            "pass --header if it is, --columns if it is a row, or --skip-lines if it is a title"
        )


def _suggest_nulls(
    fields: dict[str, _Column], options: ReadOptions, warn: Callable[[str], None]
) -> None:
    names = [name for name, column in fields.items() if column.value_type != column.best_type]
    if names:
        markers = sorted({marker for name in names for marker in fields[name].null_markers})
        markers += options.get("null_values") or [""]  # The option replaces the default.
        flags = " ".join(f"--null {shlex.quote(marker)}" for marker in markers)
        types = ", ".join(f"{name} would be {fields[name].value_type}" for name in names)
        warn(f"with {flags}, {types} instead of STRING")


def _assign_fields(columns: list[_Column]) -> dict[str, _Column]:
    """Return the columns by the name of the field that ``load`` will match them to."""
    by_field_name = defaultdict(list)
    for column in columns:
        by_field_name[column.field_name].append(column)
    unambiguous = {name for name, group in by_field_name.items() if _are_one_column(group)}
    unambiguous.discard("column")  # Every name without letters or digits maps to this.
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


def _scan_text(
    file: InputFile, options: ReadOptions, core_options: CoreOptions, warn: Callable[[str], None]
) -> list[_Column]:
    with file.open() as stream:
        reader = TextReader(file, stream, options, core_options)
        columns = _merge_reports(file, _scan_blocks(reader))
    # Many programs write TSV without quoting, so a quote there may be text.
    name = next((column.field_name for column in columns if column.spans_lines), None)
    if name and reader.delimiter == "\t" and "quote" not in options:
        warn(
            f"{file.name}: a quoted cell of {name} spans several lines; "
            "if those are separate rows, pass --quote none"
        )
    return columns


def _scan_blocks(reader: TextReader) -> Iterator[Report]:
    """Yield the columns of each block, with the types that hold their values in that block."""
    while not reader.done:
        report = reader.parse(infer_columns)
        reader.advance(report)
        if report["header"] or report["rows"]:
            yield from report["columns"]


def _scan_table(
    file: InputFile, options: CoreOptions, merging: bool, warn: Callable[[str], None]
) -> Iterator[Report]:
    """Like ``_scan_blocks``, for each batch of a Parquet or Arrow file."""
    batches = read_table_file(file)
    empty = next(batches)
    header = {"header": empty.schema.names, "partitions": file.partitions}
    columns = infer_columns(b"", {**options, **header})["columns"]
    if name := _find_range_index(empty.schema):
        warn(
            f"{file.name}: the pandas index {name!r} is stored only as metadata, and will not "
            "load; to keep it, write the file with index=True"
        )
    trial = {**options, "rename": None, "max_bytes": TRIAL_BYTES}
    tried = [
        index for index, field in enumerate(empty.schema) if merging or _needs_trial(field.type)
    ]
    first = 0
    for batch in chain([empty], batches):
        for index in range(batch.num_columns) if batch is empty else tried:
            field = batch.field(index)
            try:
                types = _fitting_types(field, batch.column(index), trial)
            except DataError as error:
                error.column = field.name
                raise relocate(error, file.name, first) from None
            yield {**columns[index], "types": types}
        first += len(batch)
    yield from columns[empty.num_columns :]  # The partitions.


def _find_range_index(schema: Any) -> str | None:
    with suppress(KeyError, TypeError, ValueError):  # No such metadata, or another kind of index.
        (index,) = schema.pandas_metadata["index_columns"]
        if index["name"] is not None and index["name"] not in schema.names:
            return str(index["name"])
    return None


def _needs_trial(kind: Any) -> bool:
    """Return whether some values of a type may not fit its first candidate."""
    types = import_pyarrow().types
    exact = types.is_integer, types.is_floating, types.is_boolean, types.is_string, types.is_binary
    return not any(test(kind) for test in exact)


def _fitting_types(field: Any, array: Any, options: CoreOptions) -> list[str] | None:
    pyarrow = import_pyarrow()
    if pyarrow.types.is_null(field.type):
        return None
    batch = pyarrow.record_batch([array], schema=pyarrow.schema([field.with_name("value")]))
    fitting = []
    for kind in _candidate_types(field.type):
        with suppress(InvalidArgumentError):  # A value does not fit, or there is no such type.
            _try_type(batch, kind, options)
            fitting.append(kind)
    if not fitting:
        _try_type(batch, "STRING", options)
    return fitting or ["STRING"]


def _try_type(batch: Any, kind: str, options: CoreOptions) -> None:
    """Convert a batch of one column, in as many parts as the memory budget needs."""
    schema = batch_schema(f"value {kind} OPTIONAL")
    first = 0
    step = BATCH_ROWS
    while True:
        rows = batch[first : first + step]
        try:
            convert_arrow(schema, rows, options)
        except DataError as error:
            if len(rows) <= 1 or not isinstance(error, BudgetError):
                raise relocate(error, None, first) from None
            step = max(1, len(rows) // 8)
            continue
        first += len(rows)
        step = min(BATCH_ROWS, 2 * step)
        if first == len(batch):
            return


def _candidate_types(kind: Any) -> list[str]:
    """Return the field types for an Arrow type, best first. Wider ones help to merge files."""
    types = import_pyarrow().types
    kind = getattr(kind, "storage_type", kind)
    if types.is_dictionary(kind) or types.is_run_end_encoded(kind):
        return _candidate_types(kind.value_type)
    if hasattr(kind, "value_type") and not types.is_map(kind):
        elements = _candidate_types(kind.value_type)
        size = getattr(kind, "list_size", 0)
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
