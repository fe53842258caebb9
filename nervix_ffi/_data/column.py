"""Columns: copied out of the library in one piece, and read as Python values."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any, NamedTuple

from nervix_ffi._data.cells import split_cells, zip_cells
from nervix_ffi._data.schema import Field
from nervix_ffi._data.values import REDACTED, to_datetime
from nervix_ffi._native.library import ffi
from nervix_ffi._native.marshal import NULL, check
from nervix_ffi._text import printable_name
from nervix_ffi.enums import CellState, Type
from nervix_ffi.errors import TypeMismatchError, UnsupportedError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: How ``struct`` and ``memoryview`` call the types of fixed width. A DATETIME is an integer of nanoseconds.
FORMATS: dict[Type | int, Any] = {
    Type.U8: "B",
    Type.I8: "b",
    Type.U16: "H",
    Type.I16: "h",
    Type.U32: "I",
    Type.I32: "i",
    Type.U64: "Q",
    Type.I64: "q",
    Type.F32: "f",
    Type.F64: "d",
    Type.BOOL: "?",
    Type.DATETIME: "q",
    Type.DURATION: "q",
}


@dataclass(frozen=True, repr=False)
class Column:
    """A copy of one column.

    >>> producer = session.open_producer("till", "item STRING, cents I64")
    >>> column = producer.batch([{"item": "lamp", "cents": 4200}]).column("cents")
    >>> column.to_list(), column.values.tolist()
    ([4200], [4200])

    ``values`` is a buffer for libraries such as numpy: ``numpy.asarray(column.values)``. ``states`` has one CellState a row. Where it
    is not VALUE, ignore what ``values`` has.

    ``values`` of STRING and BYTES are joined, and ``offsets[0]`` says where each begins and ends. In a column of lists, ``offsets[0]``
    is about the lists, ``offsets[1]`` about their elements, and so on. Only types of variable length have offsets.
    """

    field: Field
    states: memoryview
    values: memoryview
    offsets: dict[int, memoryview]

    def __len__(self) -> int:
        return len(self.states)

    def __repr__(self) -> str:
        return f"<Column {printable_name(str(self.field))}, {len(self)} cells>"

    def to_list(self, *, datetimes: bool = False) -> list[Any]:
        """Every cell as a Python value: None for a null, REDACTED for a withheld one.

        A DATETIME and a DURATION are ints of nanoseconds, or with ``datetimes`` a datetime and a timedelta.
        """
        cells, kind = self._innermost(), self.field.levels[-1].type
        if datetimes and kind in _TIMES:
            cells = list(map(_TIMES[kind], cells))
        for level, (_, length) in reversed(list(enumerate(self.field.levels[:-1]))):
            cells = _cut(
                cells, range(0, len(cells) + 1, length) if length else self.offsets[level].tolist()
            )
        states, present = self.states.tobytes(), int(CellState.VALUE)
        if states.count(present) == len(states):
            return cells
        null = int(CellState.NULL)
        return [
            cell if state == present else None if state == null else REDACTED
            for cell, state in zip(cells, states)
        ]

    def _innermost(self) -> list[Any]:
        kind = self.field.levels[-1].type
        if kind in FORMATS:
            return self.values.tolist()
        offsets = self.offsets[len(self.field.levels) - 1]
        return split_cells(self.values.tobytes(), offsets.tobytes(), kind == Type.STRING)


#: What makes the objects of the datetime module.
_TIMES: dict[Type | int, Callable[[int], Any]] = {
    Type.DATETIME: to_datetime,
    Type.DURATION: lambda nanoseconds: timedelta(microseconds=nanoseconds // 1000),
}


def _cut(cells: Any, ends: Sequence[int]) -> list[Any]:
    return [cells[start:end] for start, end in zip(ends, ends[1:])]


def dicts(columns: Sequence[Column], count: int, datetimes: bool = False) -> list[dict[str, Any]]:
    """The ``count`` rows of some columns as dicts. Raises TypeMismatchError where two columns have one name."""
    names = [column.field.name for column in columns]
    if len(set(names)) < len(names):
        twice = next(name for name in names if names.count(name) > 1)
        raise TypeMismatchError(
            f"two columns are called {twice}, so rows cannot be dicts; read column() by position, or Arrow"
        )
    return zip_cells(names, [column.to_list(datetimes=datetimes) for column in columns], count)


class Cells(NamedTuple):
    """Functions of the library that copy columns. They take the column, its level (``states`` takes none), and where to write."""

    states: Callable[..., CData]
    fixed: Callable[..., CData]
    varlen: Callable[..., CData]
    offsets: Callable[..., CData]


def _place(size: int, c_type: str = "uint8_t[]") -> tuple[memoryview, CData]:
    data = bytearray(size)
    return memoryview(data).toreadonly(), ffi.from_buffer(c_type, data)


def read_column(cells: Cells, index: int, field: Field, rows: int) -> Column:
    """Copies a column. Raises UnsupportedError for a type that this version does not know."""
    states, place = _place(rows)
    check(cells.states(index, place, rows))
    count, offsets = rows, {}
    for level, outer in enumerate(field.levels[:-1]):
        if outer.type == Type.LIST:
            ends, place = _place((count + 1) * 8, "uint64_t[]")
            check(cells.offsets(index, level, place, count + 1))
            offsets[level] = ends.cast("Q")
            count = offsets[level][-1]
        else:
            count *= outer.length
    level, kind = len(field.levels) - 1, field.levels[-1].type
    if kind in FORMATS:
        size = count * struct.calcsize(FORMATS[kind])
        values, place = _place(size)
        check(cells.fixed(index, level, place, size))
        return Column(field, states, values.cast(FORMATS[kind]), offsets)
    if kind not in (Type.STRING, Type.BYTES):
        raise UnsupportedError(
            f"column {field.name} is of {field.type_name}, a type that this version cannot read"
        )
    length = ffi.new("size_t *")
    check(cells.varlen(index, level, NULL, 0, NULL, 0, length))
    values, data = _place(length[0])
    ends, place = _place((count + 1) * 8, "uint64_t[]")
    check(cells.varlen(index, level, place, count + 1, data, length[0], length))
    offsets[level] = ends.cast("Q")
    return Column(field, states, values, offsets)
