"""Validating rows one at a time, so that a bad row cannot fail a later batch."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from math import inf
from typing import Any

from nervix_ffi._data.batch import Batch, to_batch
from nervix_ffi._data.column import FORMATS
from nervix_ffi._data.fields import Level
from nervix_ffi._data.models import as_dict, unwrap
from nervix_ffi._data.rows import pack_rows
from nervix_ffi._data.schema import Schema
from nervix_ffi.enums import Type
from nervix_ffi.errors import DataError

_F32_MAX = 3.4e38
#: Each nesting level has up to three buffers, each aligned to 64 bytes.
_LEVEL_PADDING_BYTES = 3 * 64

_Encode = Callable[[Any], tuple[tuple[Any, ...], int]]

# A loop over the fields takes twice as long, so ``encode`` is generated, as the methods of a
# dataclass are. Only numbers are formatted into the source; names and types are passed as globals.
_ENCODE = """
def encode(row):
    cells = row if type(row) is dict else to_cells(row)
    if names.issuperset(cells):
        size = {null_bytes}
        try:{checks}
            return ({values}), size
        except ValueError:
            pass
    return convert(cells)
"""
_CHECK = """
            value{i} = cells.get(name{i})
            if type(value{i}) is kind{i} and {in_range}:
                {add_size}
            elif value{i} is not None or required{i}:
                value{i} = normalize(value{i}, levels{i})
                size += size_of(value{i}, levels{i})"""


class RowEncoder:
    """Checks and copies single rows, and joins them into batches. Thread-safe.

    Attributes:
        encode: Returns a copy of a row's values in field order, and an upper bound on their bytes.
            Raises DataError if the row does not fit, and TypeError if it is not a dict or a model.
        overhead: An upper bound on the bytes that a batch needs besides its rows.
    """

    def __init__(self, schema: Schema, cast: bool = False) -> None:
        self._schema, self._cast = schema, cast
        self.encode = _compile_encode(schema, self._convert)
        levels = sum(len(field.levels) for field in schema.fields)
        self.overhead = len(self.batch([]).ipc) + levels * _LEVEL_PADDING_BYTES

    def batch(self, rows: Sequence[Sequence[Any]]) -> Batch:
        """Join values returned by ``encode``."""
        keys = range(len(self._schema.fields))
        return Batch(self._schema, pack_rows(self._schema, rows, keys, {}))

    def _convert(self, cells: dict[Any, Any]) -> tuple[tuple[Any, ...], int]:
        """Let the conversion table decide about a row that is not plainly valid."""
        try:
            values = tuple(to_batch(self._schema, [cells], self._cast).rows()[0].values())
        except DataError as error:
            raise DataError(error.reason, column=error.column) from None
        sizes = (
            1 + _size(value, field.levels) for value, field in zip(values, self._schema.fields)
        )
        return values, sum(sizes)


def _compile_encode(schema: Schema, convert: _Encode) -> _Encode:
    """Build a function that accepts plainly valid rows and passes the others to ``convert``."""
    scope: dict[str, Any] = {
        "names": frozenset(schema.names),
        "to_cells": _to_cells,
        "normalize": _normalize,
        "size_of": _size,
        "convert": convert,
    }
    checks = values = ""
    for i, field in enumerate(schema.fields):
        kind, low, high = _accepted(field.levels)
        scope |= {f"name{i}": field.name, f"levels{i}": field.levels, f"kind{i}": kind}
        scope |= {f"required{i}": not field.nullable, f"low{i}": low, f"high{i}": high}
        in_range = f"low{i} <= value{i} <= high{i}" if kind in (int, float) else "True"
        add_size = f"size += len(value{i}.encode())" if kind is str else "pass"
        checks += _CHECK.format(i=i, in_range=in_range, add_size=add_size)
        values += f"value{i}, "
    null_bytes = sum(1 + _size(None, field.levels) for field in schema.fields)
    exec(_ENCODE.format(null_bytes=null_bytes, checks=checks, values=values), scope)
    encode: _Encode = scope["encode"]
    return encode


def _to_cells(row: object) -> dict[Any, Any]:
    cells = as_dict(row)
    if cells is None:
        raise TypeError(f"a row must be a dict or a model, not {type(row).__name__}")
    return cells


def _integer_range(code: str) -> tuple[type, int, int]:
    count = 256 ** struct.calcsize(code)
    return (int, 0, count - 1) if code.isupper() else (int, -count // 2, count // 2 - 1)


#: The Python type and the range of values that a field type takes as they are.
_ACCEPTED: dict[Type | int, tuple[Any, float, float]] = {
    **{kind: _integer_range(code) for kind, code in FORMATS.items()},
    Type.BOOL: (bool, 0, 1),
    Type.F32: (float, -_F32_MAX, _F32_MAX),
    Type.F64: (float, -inf, inf),
    Type.STRING: (str, 0, 0),
    Type.DATETIME: (None, 0, 0),
    Type.DURATION: (None, 0, 0),
}


def _accepted(levels: Sequence[Level]) -> tuple[Any, float, float]:
    return _ACCEPTED.get(levels[0].type, (None, 0, 0))


def _normalize(value: Any, levels: Sequence[Level]) -> Any:
    """Copy a list, or convert another common value. Raises ValueError for anything else."""
    (field_type, length), value_type = levels[0], type(value)
    if len(levels) > 1 and value_type in (list, tuple) and length in (0, len(value)):
        return [_normalize(item, levels[1:]) for item in value]
    kind, low, high = _accepted(levels)
    if value_type is int and kind is float and abs(value) <= 2**24:
        value = float(value)
    elif value_type is not kind:
        value = unwrap(value)
    if type(value) is kind and (kind is str or low <= value <= high):
        return value
    if type(value) is bytes and field_type == Type.BYTES:
        return value
    raise ValueError


def _size(value: Any, levels: Sequence[Level]) -> int:
    """Return an upper bound on a value's bytes. Raises ValueError for a lone surrogate."""
    if len(levels) > 1:
        if value is None:
            return 4 + levels[0].length * _size(None, levels[1:])
        return 4 + sum(_size(item, levels[1:]) for item in value)
    if code := FORMATS.get(levels[0].type):
        return struct.calcsize(code)
    return 4 + len(value.encode() if isinstance(value, str) else value or b"")
