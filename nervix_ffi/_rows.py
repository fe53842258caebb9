"""Rows of Python values, turned into columns.

Values are taken as what they are: nothing is parsed, and no bool is a number. Messages never show a value, which may be sensitive.
"""

from __future__ import annotations

import struct
from array import array
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from itertools import accumulate, chain
from typing import Any

from nervix_ffi.column import FORMATS, Column
from nervix_ffi.enums import CellState, Type
from nervix_ffi.errors import InvalidArgumentError
from nervix_ffi.schema import Field, Level
from nervix_ffi.values import from_datetime

#: What holds the values of a type in Python. The other types have integers.
_PYTHON: dict[Type | int, tuple[type, ...]] = {
    Type.BOOL: (bool,),
    Type.F32: (float, int),
    Type.F64: (float, int),
    Type.STRING: (str,),
    Type.BYTES: (bytes, bytearray, memoryview),
    Type.DATETIME: (datetime, int),
    Type.DURATION: (timedelta, int),
}

#: What stands in the place of a null; a 0 for the other types.
_BLANKS: dict[Type | int, object] = {
    Type.LIST: [],
    Type.STRING: "",
    Type.BYTES: b"",
    Type.BOOL: False,
}

#: A float has a number for each integer up to this one.
_EXACT: dict[Type | int, int] = {Type.F32: 2**24, Type.F64: 2**53}


def rows_of(data: object) -> list[Mapping[str, object]]:
    """The rows as a list. Raises TypeError when they are something else."""
    if isinstance(data, (str, bytes, Mapping)) or not isinstance(data, Iterable):
        raise TypeError(
            f"pass a list of rows, each a dict, or Arrow data; not {type(data).__name__}"
        )
    rows = list(data)
    for number, row in enumerate(rows):
        if not isinstance(row, Mapping):
            raise TypeError(
                f"row {number} is of type {type(row).__name__}; a row is a dict by field name"
            )
    return rows


def columns_of(fields: Sequence[Field], rows: Sequence[Mapping[str, object]]) -> list[Column]:
    """The columns of some rows. Raises InvalidArgumentError that names the column and the first row that does not fit."""
    names = [field.name for field in fields]
    known = set(names)
    for number, row in enumerate(rows):
        if not row.keys() <= known:
            unknown = next(name for name in row if name not in known)
            raise InvalidArgumentError(
                f"row {number} has a value for {unknown!r}; the fields are {', '.join(names)}"
            )
    return [_named_column(field, [row.get(field.name) for row in rows]) for field in fields]


def _named_column(field: Field, cells: list[Any]) -> Column:
    try:
        return _column(field, cells)
    except ValueError:
        for number, cell in enumerate(cells):  # Which one is it?
            try:
                _column(field, [cell])
            except ValueError as failure:
                raise InvalidArgumentError(
                    f"column {field.name} ({field.spelling}), row {number}: {failure}"
                ) from None
        raise


def _column(field: Field, cells: list[Any]) -> Column:
    """A column of cells. Raises ValueError when one of them does not fit."""
    cells = _plain(cells)
    states = bytes([CellState.VALUE]) * len(cells)
    if None in cells:
        if not field.nullable:
            raise ValueError("pass a value: the field is not OPTIONAL")
        states = bytes(CellState.NULL if cell is None else CellState.VALUE for cell in cells)
        blank = _blank(field.levels)
        cells = [blank if cell is None else cell for cell in cells]
    offsets = {}
    *lists, inner = field.levels
    for level, outer in enumerate(lists):
        _check_types(cells, (list, tuple))
        if outer.type == Type.LIST:
            offsets[level] = _ends(cells)
        elif any(len(cell) != outer.length for cell in cells):
            raise ValueError(f"pass a list of {outer.length}")
        cells = _plain(list(chain.from_iterable(cells)))
    if inner.type in FORMATS:
        return Column(field, memoryview(states), _packed(inner.type, cells), offsets)
    _check_types(cells, _PYTHON[inner.type])
    data = [cell.encode("utf-8") if isinstance(cell, str) else bytes(cell) for cell in cells]
    offsets[len(lists)] = _ends(data)
    return Column(field, memoryview(states), memoryview(b"".join(data)), offsets)


def _blank(levels: Sequence[Level]) -> object:
    kind, length = levels[0]
    if kind == Type.FIXED_LIST:
        return [_blank(levels[1:])] * length
    return _BLANKS.get(kind, 0)


def _ends(cells: list[Any]) -> memoryview:
    return memoryview(array("Q", accumulate(map(len, cells), initial=0)))


def _check_types(cells: list[Any], wanted: tuple[type, ...]) -> None:
    for kind in set(map(type, cells)):
        if not issubclass(kind, wanted) or (kind is bool and bool not in wanted):
            raise ValueError(f"pass {wanted[0].__name__}, not {kind.__name__}")


def _packed(kind: Type | int, cells: list[Any]) -> memoryview:
    """The values of a type of fixed width."""
    try:
        if kind == Type.DATETIME:
            cells = list(map(nanoseconds, cells))
        if kind == Type.DURATION:
            cells = [_span(cell) if isinstance(cell, timedelta) else cell for cell in cells]
        _check_types(cells, _PYTHON.get(kind, (int,)))
        if (
            kind in _EXACT
            and int in map(type, cells)
            and any(type(cell) is int and abs(cell) > _EXACT[kind] for cell in cells)
        ):
            raise ValueError("pass a float: the integer may have to be rounded")
        return memoryview(struct.pack(f"={len(cells)}{FORMATS[kind]}", *cells)).cast(FORMATS[kind])
    except (struct.error, OverflowError):
        raise ValueError("the value is out of range") from None


def _plain(cells: list[Any]) -> list[Any]:
    return (
        cells
        if {kind.__module__ for kind in set(map(type, cells))} <= {"builtins"}
        else list(map(plain, cells))
    )


def plain(cell: Any) -> Any:
    """A scalar or an array of numpy, or what pandas calls missing, as Python has it."""
    kind = type(cell)
    if kind.__name__ in ("NaTType", "NAType") or (kind.__name__ == "datetime64" and cell != cell):
        return None
    return cell.tolist() if kind.__module__ == "numpy" and kind.__name__ != "datetime64" else cell


def _span(cell: timedelta) -> int:
    """A span of time as a DURATION. One of pandas has nanoseconds, too."""
    return cell // timedelta(microseconds=1) * 1000 + int(getattr(cell, "nanoseconds", 0))


def nanoseconds(cell: Any) -> Any:
    """An instant of datetime, pandas or numpy as a DATETIME. Anything else stays what it is."""
    if isinstance(cell, datetime):
        return from_datetime(cell)
    if type(cell).__name__ != "datetime64":
        return cell
    exact = cell.astype("datetime64[ns]")
    if exact.astype(cell.dtype) != cell:  # Older versions of numpy wrap around.
        raise OverflowError
    return int(exact.astype("int64"))
