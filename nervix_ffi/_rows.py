"""Rows of Python values to a native batch, without pyarrow.

Values of exactly the expected types are packed column by column. Anything else, including every
error, is left to the core's conversion table.
"""

from __future__ import annotations

import json
import math
import struct
from collections.abc import Iterable, Sequence
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import accumulate, chain
from types import NoneType
from typing import TYPE_CHECKING, Any, TypeAlias

from nervix_ffi._convert import CoreOptions, convert_text, relocate
from nervix_ffi._library import ffi, lib
from nervix_ffi._models import as_dict, unwrap
from nervix_ffi._native import Out, check
from nervix_ffi.column import FORMATS
from nervix_ffi.enums import CellState, Type
from nervix_ffi.errors import DataError
from nervix_ffi.schema import Field, Level, Schema
from nervix_ffi.values import REDACTED

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

Row: TypeAlias = dict[Any, Any]

#: ``rows()`` returns times as integers of nanoseconds, so dicts may hold them in that form.
NANOSECONDS = {"epoch_unit": "ns", "duration_unit": "ns"}

_EPOCH = datetime(1970, 1, 1)
_EPOCH_UTC = _EPOCH.replace(tzinfo=timezone.utc)
_MICROSECOND = timedelta(microseconds=1)
_IMMUTABLE = frozenset({NoneType, bool, int, float, str, bytes, datetime, timedelta, date, Decimal})
_PYTHON_TYPES: dict[Type | int, type] = {
    Type.BOOL: bool,
    Type.F32: float,
    Type.F64: float,
    Type.STRING: str,
    Type.BYTES: bytes,
    Type.LIST: list,
}
_UNIT_OPTIONS: dict[Type | int, str] = {Type.DATETIME: "epoch_unit", Type.DURATION: "duration_unit"}
#: Every integer up to this one is exact in both float types.
_MAX_EXACT_INTEGER = 2**24
_MAX_DEPTH = 64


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
        return list(value if _IMMUTABLE.issuperset(map(type, value)) else map(snapshot, value))
    if (nested := as_dict(value)) is not None:
        return {key: snapshot(item) for key, item in nested.items()}
    return bytes(value) if isinstance(value, (bytearray, memoryview)) else plain(unwrap(value))


def plain(value: Any) -> Any:
    """Unwrap numpy scalars and arrays, and turn the missing values of pandas into None."""
    kind = type(value)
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
    try:
        return _pack_rows(schema, rows, options)
    except (TypeError, OverflowError, UnicodeError, struct.error):
        pass
    lines = (json.dumps({str(key): _tag(value) for key, value in row.items()}) for row in rows)
    try:
        return convert_text(schema, "\n".join(lines).encode(), {**options, "format": "rows"})[0]
    except DataError as error:
        raise relocate(error, None, 0) from None


def _pack_rows(schema: Schema, rows: list[Row], options: CoreOptions) -> CData:
    """Pack rows that need no conversion. Raises TypeError for any other."""
    if options.get("rename"):
        raise TypeError
    columns, complete = [], True
    for name in schema.names:
        try:
            columns.append([row[name] for row in rows])
        except KeyError:
            columns.append([row.get(name) for row in rows])
            complete = False
    exact_keys = complete and sum(map(len, rows)) == len(rows) * len(columns)
    if not exact_keys and not set(schema.names).issuperset(chain.from_iterable(rows)):
        raise TypeError
    return pack_columns(schema, len(rows), columns, options)


def pack_columns(
    schema: Schema, count: int, columns: Iterable[list[Any]], options: CoreOptions
) -> CData:
    """Pack ``count`` values per field that need no conversion. Raises TypeError for any other."""
    out = Out("nx_batch_builder", lib.nx_batch_builder_free)
    check(lib.nx_batch_builder_new(schema._native, count, out.place))
    builder = out.take()
    for index, (field, cells) in enumerate(zip(schema.fields, columns)):
        _pack_column(builder, index, field, cells, options)
    out = Out("nx_batch", lib.nx_batch_release)
    check(lib.nx_batch_builder_finish(builder, out.place))
    return out.take()


def _pack_column(
    builder: CData, index: int, field: Field, cells: list[Any], options: CoreOptions
) -> None:
    kinds = set(map(type, cells))
    null, present = int(CellState.NULL), int(CellState.VALUE)
    states = bytes([present]) * len(cells)
    if field.nullable and NoneType in kinds:
        kinds.remove(NoneType)
        states = bytes([null if cell is None else present for cell in cells])
        padding = _padding(field.levels)
        cells = [padding if cell is None else cell for cell in cells]
    check(lib.nx_batch_builder_states(builder, index, states, len(states)))
    *lists, (scalar, _) = field.levels
    for level, (kind, length) in enumerate(lists):
        if not kinds <= {list, tuple}:
            cells = list(map(plain, cells))
            if not set(map(type, cells)) <= {list, tuple}:
                raise TypeError
        if kind == Type.LIST:
            check(lib.nx_batch_builder_offsets(builder, index, level, *_offsets(cells)))
        elif not set(map(len, cells)) <= {length}:
            raise TypeError
        cells = list(chain.from_iterable(cells))
        kinds = set(map(type, cells))
    cells = _to_primitives(scalar, cells, kinds, options)
    if scalar in FORMATS:
        # Only the standard size checks a float for overflow; the native one is faster.
        mode = "=" if scalar == Type.F32 else "@"
        data = struct.Struct(f"{mode}{len(cells)}{FORMATS[scalar]}").pack(*cells)
        values = ffi.from_buffer("uint8_t[]", data)
        check(lib.nx_batch_builder_fixed(builder, index, len(lists), values, len(data)))
        return
    if scalar == Type.STRING and (text := "".join(cells)).isascii():
        data = text.encode()
    else:
        cells = list(map(str.encode, cells)) if scalar == Type.STRING else cells
        data = b"".join(cells)
    check(
        lib.nx_batch_builder_varlen(builder, index, len(lists), *_offsets(cells), data, len(data))
    )


def _to_primitives(
    scalar: Type | int, cells: list[Any], kinds: set[type], options: CoreOptions
) -> list[Any]:
    expected = _PYTHON_TYPES.get(scalar, int)
    if int in kinds and scalar in _UNIT_OPTIONS and options.get(_UNIT_OPTIONS[scalar]) != "ns":
        raise TypeError
    if kinds <= {expected}:
        return cells
    if scalar == Type.DATETIME and kinds == {datetime}:  # A naive one raises TypeError.
        return [(cell - _EPOCH_UTC) // _MICROSECOND * 1000 if cell else 0 for cell in cells]
    if scalar == Type.DURATION and kinds == {timedelta}:
        return [cell // _MICROSECOND * 1000 if cell else 0 for cell in cells]
    if (
        expected is float
        and kinds <= {int, float}
        and all(abs(cell) <= _MAX_EXACT_INTEGER for cell in cells if type(cell) is int)
    ):
        return cells
    raise TypeError


def _padding(levels: Sequence[Level]) -> object:
    """Return the placeholder for a null."""
    kind, length = levels[0]
    if kind == Type.FIXED_LIST:
        return [_padding(levels[1:])] * length
    return _PYTHON_TYPES.get(kind, int)()


def _offsets(cells: list[Any]) -> tuple[CData, int]:
    data = struct.Struct(f"{len(cells) + 1}q").pack(*accumulate(map(len, cells), initial=0))
    return ffi.from_buffer("uint64_t[]", data), len(cells) + 1


def _tag(value: Any, depth: int = 0) -> object:
    """Encode a value for the core's ``rows`` format."""
    if type(value) not in _IMMUTABLE:
        value = plain(unwrap(value))
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, int):  # Python refuses to print very long integers.
        return value if value.bit_length() <= 2048 else {"out_of_range": None}
    if isinstance(value, float):
        return (
            value
            if math.isfinite(value)
            else {"float": struct.unpack("Q", struct.pack("d", value))[0]}
        )
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"bytes": value.hex()}
    if isinstance(value, Decimal):
        return {"decimal": str(value)} if value.is_finite() else _tag(float(value))
    if isinstance(value, (list, tuple)) and depth < _MAX_DEPTH:
        return [_tag(item, depth + 1) for item in value]
    nested = as_dict(value)
    if nested is not None and depth < _MAX_DEPTH and set(map(type, nested)) <= {str}:
        return {"object": {key: _tag(item, depth + 1) for key, item in nested.items()}}
    return {"redacted": None} if value is REDACTED else tag_time(value)


def tag_time(value: Any) -> object:
    """Encode a temporal value as ``{kind: nanoseconds}``."""
    if isinstance(value, datetime):
        offset = value.utcoffset()
        local = datetime.combine(value.date(), value.time())
        ns = _nanoseconds(local - _EPOCH) + getattr(value, "nanosecond", 0)
        return (
            {"local_timestamp": ns} if offset is None else {"timestamp": ns - _nanoseconds(offset)}
        )
    if isinstance(value, date):
        return {"date": _nanoseconds(value - _EPOCH.date())}
    if isinstance(value, time) and value.tzinfo is None:
        return {"time": _nanoseconds(datetime.combine(_EPOCH, value) - _EPOCH)}
    if isinstance(value, timedelta):
        return {"duration": _nanoseconds(value)}
    kind = type(value).__name__
    if kind not in ("datetime64", "timedelta64"):
        return {"unsupported": None}
    try:
        exact = value.astype(f"{kind}[ns]")
        if exact.astype(value.dtype) != value:  # Older versions of numpy wrap around.
            raise OverflowError
    except OverflowError:
        return {"out_of_range": None}
    return {"local_timestamp" if kind == "datetime64" else "duration": int(exact.astype("int64"))}


def _nanoseconds(span: timedelta) -> int:
    microseconds = (span.days * 86_400 + span.seconds) * 10**6 + span.microseconds
    return microseconds * 1000 + int(getattr(span, "nanoseconds", 0))
