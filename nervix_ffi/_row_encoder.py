"""Validating rows one at a time, so that a bad row cannot spoil a later batch."""

from __future__ import annotations

import struct
from collections.abc import Sequence
from datetime import datetime
from math import inf
from typing import Any

from nervix_ffi._models import as_dict, unwrap
from nervix_ffi._rows import NANOSECONDS, pack_rows
from nervix_ffi.batch import Batch, batch_of
from nervix_ffi.column import FORMATS
from nervix_ffi.enums import Type
from nervix_ffi.errors import DataError
from nervix_ffi.schema import Level, Schema
from nervix_ffi.values import from_datetime

_F32_MAX = 3.4e38
#: Each nesting level has up to three buffers, each aligned to 64 bytes.
_LEVEL_PADDING_BYTES = 3 * 64


class RowEncoder:
    """Checks and copies single rows, and joins them into batches. Thread-safe.

    Attributes:
        overhead: An upper bound on the bytes that a batch needs besides its rows.
    """

    def __init__(self, schema: Schema, cast: bool = False) -> None:
        self._schema, self._cast = schema, cast
        self._names = frozenset(schema.names)
        self._checks = [(field.name, *_accepted(field.levels), field) for field in schema.fields]
        self._null_bytes = sum(1 + _size(None, field.levels) for field in schema.fields)
        levels = sum(len(field.levels) for field in schema.fields)
        self.overhead = len(self.batch([]).ipc) + levels * _LEVEL_PADDING_BYTES

    def encode(self, row: Any) -> tuple[tuple[Any, ...], int]:
        """Return a copy of the row's values in field order, and an upper bound on their bytes.

        Raises:
            DataError: The row does not fit the schema.
            TypeError: It is neither a mapping nor a model.
        """
        cells = row if type(row) is dict else as_dict(row)
        if cells is None:
            raise TypeError(f"a row must be a dict or a model, not {type(row).__name__}")
        if not self._names.issuperset(cells):
            return self._convert(cells)
        values, size = [], self._null_bytes
        try:
            for name, kind, low, high, field in self._checks:
                value: Any = cells.get(name)
                if type(value) is not kind:
                    if value is not None or not field.nullable:
                        value = _normalize(value, field.levels)
                        size += _size(value, field.levels)
                elif kind is str:
                    size += len(value) if value.isascii() else len(value.encode())
                elif not low <= value <= high:
                    raise ValueError
                values.append(value)
            return tuple(values), size
        except ValueError:
            pass
        return self._convert(cells)

    def batch(self, rows: Sequence[Sequence[Any]]) -> Batch:
        """Join values returned by ``encode``."""
        keys = range(len(self._checks))
        return Batch(self._schema, pack_rows(self._schema, rows, keys, NANOSECONDS))

    def _convert(self, cells: dict[Any, Any]) -> tuple[tuple[Any, ...], int]:
        """Let the conversion table decide about a row that is not plainly valid."""
        try:
            values = tuple(batch_of(self._schema, [cells], self._cast).rows()[0].values())
        except DataError as error:
            raise DataError(error.reason, column=error.column) from None
        sizes = (
            1 + _size(value, field.levels) for value, field in zip(values, self._schema.fields)
        )
        return values, sum(sizes)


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
}


def _accepted(levels: Sequence[Level]) -> tuple[Any, float, float]:
    return _ACCEPTED.get(levels[0].type, (None, 0, 0))


def _normalize(value: Any, levels: Sequence[Level]) -> Any:
    """Copy a list, or convert another common value. Raises ValueError for anything else."""
    (field_type, length), found = levels[0], type(value)
    if len(levels) > 1 and found in (list, tuple) and length in (0, len(value)):
        return [_normalize(item, levels[1:]) for item in value]
    kind, low, high = _accepted(levels)
    if found is datetime and field_type == Type.DATETIME:
        value = from_datetime(value)
    elif found is int and kind is float and abs(value) <= 2**24:
        value = float(value)
    elif found is not kind:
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
