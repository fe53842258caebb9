"""Rows of Python values to a native batch, without pyarrow.

Values of exactly the expected types are packed column by column. Anything else, including every
error, is left to the core's conversion table.
"""

from __future__ import annotations

import json
import math
import struct
from array import array
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from itertools import accumulate, chain
from types import NoneType
from typing import TYPE_CHECKING, Any, TypeAlias

from nervix_ffi._data.cells import PackedCells, pack_cells
from nervix_ffi._data.column import FORMATS, TIME_TYPES
from nervix_ffi._data.convert import CoreOptions, convert_text, relocate
from nervix_ffi._data.fields import Field, Level
from nervix_ffi._data.models import as_dict, is_secret, unwrap
from nervix_ffi._data.schema import Schema
from nervix_ffi._data.values import REDACTED
from nervix_ffi._native.library import ffi, lib
from nervix_ffi._native.marshal import check
from nervix_ffi._native.owner import Owner
from nervix_ffi._util.times import Duration, Timestamp, measure_time
from nervix_ffi.enums import CellState, Type
from nervix_ffi.errors import DataError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

Row: TypeAlias = dict[Any, Any]

_EPOCH_UTC = datetime(1970, 1, 1, tzinfo=timezone.utc)
_MICROSECOND = timedelta(microseconds=1)
_IMMUTABLE = frozenset(
    {
        NoneType,
        bool,
        int,
        float,
        str,
        bytes,
        datetime,
        timedelta,
        date,
        Decimal,
        Timestamp,
        Duration,
    }
)
_PYTHON_TYPES: dict[Type | int, type] = {
    Type.BOOL: bool,
    Type.F32: float,
    Type.F64: float,
    Type.STRING: str,
    Type.BYTES: bytes,
    Type.LIST: list,
}
_UNIT_OPTIONS: dict[Type | int, str] = {Type.DATETIME: "epoch_unit", Type.DURATION: "duration_unit"}
_CODES = {**FORMATS, Type.STRING: "s", Type.BYTES: "y"}
_MAX_DEPTH = 64
_BASE_VALUES: tuple[tuple[type, Callable[[Any], object]], ...] = (
    (str, str.__str__),
    (int, int.__int__),
    (float, float.__float__),
    (bytes, lambda value: bytes.__getitem__(value, slice(None))),
    (bytearray, lambda value: bytes(bytearray.copy(value))),
    (memoryview, bytes),
    (Decimal, Decimal),
)


def collect_rows(data: object) -> list[Row]:
    """Return the rows of an iterable as plain dicts."""
    if isinstance(data, list) and set(map(type, data)) <= {dict}:
        return data
    if (
        isinstance(data, (str, bytes))
        or not isinstance(data, Iterable)
        or as_dict(data) is not None
    ):
        raise TypeError(f"pass a list of rows or Arrow data, not {type(data).__name__}")
    rows = []
    for number, item in enumerate(data):
        if (row := as_dict(item)) is None:
            raise TypeError(f"row {number} is of type {type(item).__name__}, not a dict or model")
        rows.append(snapshot(row))
    return rows


def snapshot(value: Any) -> Any:
    """Copy the mutable parts of a row, because an iterator may reuse them for the next one."""
    kind = type(value)
    if kind is dict and _IMMUTABLE.issuperset(map(type, value.values())):
        return value.copy()
    if kind in _IMMUTABLE:
        return value
    if isinstance(value, (list, tuple)):
        return [item if type(item) in _IMMUTABLE else snapshot(item) for item in value]
    if (nested := as_dict(value)) is not None:
        return {key: snapshot(item) for key, item in nested.items()}
    return plain(unwrap(value))


def plain(value: Any) -> Any:
    """Return a scalar or a numpy array as built-in types, and pandas' missing values as None.

    A subclass gives the value of its base class, whatever it overrides.
    """
    kind = type(value)
    if kind in _IMMUTABLE or is_secret(value):
        return value
    for base, read in _BASE_VALUES:
        if issubclass(kind, base):
            return read(value)
    if kind.__name__ in ("NaTType", "NAType"):
        return None
    if kind.__module__ != "numpy" or not hasattr(value, "dtype"):
        return value
    if value.dtype.kind not in "mM":
        return value.tolist()
    # tolist() would turn times into bare integers.
    return list(value) if value.ndim else None if value != value else value[()]


def convert_rows(schema: Schema, rows: list[Row], options: CoreOptions) -> CData:
    """Return a native batch of the rows, or raise DataError."""
    if not options.get("rename"):
        with suppress(TypeError):
            return pack_rows(schema, rows, _find_keys(schema, rows), options)
    lines = (
        json.dumps({str(plain(key)): _tag(value) for key, value in row.items()}) for row in rows
    )
    try:
        return convert_text(schema, "\n".join(lines).encode(), {**options, "format": "rows"})[0]
    except DataError as error:
        raise relocate(error, None, 0) from None


def _find_keys(schema: Schema, rows: list[Row]) -> Sequence[str]:
    """Return the field names as the first row capitalises them."""
    keys = [key for key in rows[0] if type(key) is str and key.isascii()] if rows else []
    spellings = {key.lower(): key for key in keys}
    return [spellings.get(name, name) for name in schema.names]


def pack_rows(
    schema: Schema, rows: Sequence[Any], keys: Sequence[str | int], options: CoreOptions
) -> CData:
    """Pack dicts or tuples that need no conversion. Raises TypeError for any other."""
    rows = tuple(rows)
    found = 0
    out = Owner("nx_batch_builder", lib.nx_batch_builder_free)
    check(lib.nx_batch_builder_new(schema._native, len(rows), out.address))
    builder = out.pointer
    for index, (field, key) in enumerate(zip(schema.fields, keys)):
        level = len(field.levels) - 1
        scalar = field.levels[-1].type
        if field.is_list or scalar in _UNIT_OPTIONS:
            cells, present = _get_cells(rows, key)
            packed = _pack_nested(builder, index, field, cells, options)._replace(found=present)
        else:
            packed = pack_cells(rows, key, _CODES[scalar], field.nullable)
        found += packed.found
        check(lib.nx_batch_builder_states(builder, index, packed.states, len(rows)))
        if scalar in FORMATS:
            check(
                lib.nx_batch_builder_fixed(builder, index, level, *_view("uint8_t[]", packed.slots))
            )
        else:
            buffers = *_view("uint64_t[]", packed.slots), *_view("uint8_t[]", packed.data)
            check(lib.nx_batch_builder_varlen(builder, index, level, *buffers))
    if found != sum(map(len, rows)) or len(set(keys)) < len(keys):  # Some key may have no field.
        raise TypeError
    out = Owner("nx_batch", lib.nx_batch_release)
    check(lib.nx_batch_builder_finish(builder, out.address))
    return out.pointer


def _view(c_type: str, data: object) -> tuple[CData, int]:
    view = ffi.from_buffer(c_type, data)
    return view, len(view)


def _get_cells(rows: Sequence[Any], key: str | int) -> tuple[list[Any], int]:
    """Return a column, and the number of rows that have its key."""
    try:
        return [row[key] for row in rows], len(rows)
    except KeyError:
        return [row.get(key) for row in rows], sum(key in row for row in rows)


def _pack_nested(
    builder: CData, index: int, field: Field, cells: list[Any], options: CoreOptions
) -> PackedCells:
    """Set the offsets of any list levels, and pack the innermost values."""
    *lists, (scalar, _) = field.levels
    if not lists:
        return pack_cells(_to_nanoseconds(scalar, cells, options), None, "q", field.nullable)
    states = pack_cells(
        [None if cell is None else True for cell in cells], None, "?", field.nullable
    ).states
    if CellState.NULL in states:
        padding = _padding(field.levels)
        cells = [padding if cell is None else cell for cell in cells]
    for level, (kind, length) in enumerate(lists):
        if not set(map(type, cells)) <= {list, tuple}:
            cells = [plain(cell) for cell in cells]
            if not set(map(type, cells)) <= {list, tuple}:
                raise TypeError
        if kind == Type.LIST:
            offsets = array("Q", accumulate(map(len, cells), initial=0))
            check(
                lib.nx_batch_builder_offsets(builder, index, level, *_view("uint64_t[]", offsets))
            )
        elif not set(map(len, cells)) <= {length}:
            raise TypeError
        cells = list(chain.from_iterable(cells))
    if scalar in _UNIT_OPTIONS:
        cells = _to_nanoseconds(scalar, cells, options)
    return pack_cells(cells, None, _CODES[scalar], False)._replace(states=states)


def _to_nanoseconds(scalar: Type | int, cells: list[Any], options: CoreOptions) -> list[Any]:
    kinds = set(map(type, cells)) - {NoneType}
    if not kinds or (kinds == {int} and options.get(_UNIT_OPTIONS[scalar]) == "ns"):
        return cells
    if kinds == {TIME_TYPES[scalar]}:
        return [None if cell is None else int(cell) for cell in cells]
    zero = _EPOCH_UTC if scalar == Type.DATETIME else timedelta()
    if kinds != {type(zero)}:
        raise TypeError
    # Subtracting from a naive datetime raises TypeError too.
    return [None if cell is None else (cell - zero) // _MICROSECOND * 1000 for cell in cells]


def _padding(levels: Sequence[Level]) -> object:
    """Return the placeholder for a null."""
    kind, length = levels[0]
    if kind == Type.FIXED_LIST:
        return [_padding(levels[1:])] * length
    return TIME_TYPES[kind](0) if kind in TIME_TYPES else _PYTHON_TYPES.get(kind, int)()


def _tag(value: Any, depth: int = 0) -> object:
    """Encode a value for the core's ``rows`` format."""
    if type(value) not in _IMMUTABLE:
        value = plain(unwrap(value))
    kind = type(value)
    if value is None or kind is str or kind is bool:
        return value
    if kind is int or kind is Timestamp or kind is Duration:
        if value.bit_length() > 2048:  # Python refuses to print very long integers.
            return {"out_of_range": None}
        return value if kind is int else {f"{kind.__name__.lower()}_ns": value}
    if kind is float:
        bits = struct.unpack("Q", struct.pack("d", value))[0]
        return value if math.isfinite(value) else {"float": bits}
    if kind is bytes:
        return {"bytes": value.hex()}
    if kind is Decimal:
        return {"decimal": str(value)} if value.is_finite() else _tag(float(value))
    if value is REDACTED:
        return {"redacted": None}
    if depth < _MAX_DEPTH:
        if is_secret(value):
            return {"secret": _tag(value.get_secret_value(), depth + 1)}
        if isinstance(value, (list, tuple)):
            return [_tag(item, depth + 1) for item in value]
        nested = as_dict(value)
        if nested is not None and set(map(type, nested)) <= {str}:
            return {"object": {key: _tag(item, depth + 1) for key, item in nested.items()}}
    return dict([measure_time(value)])
