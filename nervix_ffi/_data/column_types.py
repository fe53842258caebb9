"""The Python side of each column type. The core's conversion table holds the rest."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple

from nervix_ffi._capi import read_datetimes
from nervix_ffi._util.times import Duration, Timestamp
from nervix_ffi.enums import Type


class TimeType(NamedTuple):
    """How DATETIME or DURATION values appear in Python.

    Attributes:
        exact: The class that keeps nanoseconds.
        standard: The class of the standard library.
        read_standard: Converts a buffer of nanoseconds to that class.
        unit_option: The option that gives bare numbers a unit.
    """

    exact: type[int]
    standard: type
    read_standard: Callable[[memoryview], list[Any]]
    unit_option: str


class ColumnType(NamedTuple):
    """A row of COLUMN_TYPES.

    Attributes:
        code: Its case in ``packer.c``.
        format: The ``struct`` format of a value, if it has a fixed width.
        arrow: The Arrow formats from which ``Schema`` derives it, by their first two characters.
        annotations: The annotations from which ``Schema`` derives it. The first such row wins.
        read_as: Other annotations that it can be read as.
        time: Set for DATETIME and DURATION.
    """

    code: str
    format: Any = ""
    arrow: tuple[str, ...] = ()
    annotations: tuple[type, ...] = ()
    read_as: tuple[type, ...] = ()
    time: TimeType | None = None


def _read_datetimes(values: memoryview) -> list[datetime]:
    return read_datetimes(values.tobytes(), datetime, timezone.utc)


def _read_timedeltas(values: memoryview) -> list[timedelta]:
    return [timedelta(0, 0, value // 1000) for value in values]


_MOMENT = TimeType(Timestamp, datetime, _read_datetimes, "epoch_unit")
_SPAN = TimeType(Duration, timedelta, _read_timedeltas, "duration_unit")

COLUMN_TYPES: dict[Type | int, ColumnType] = {
    Type.I64: ColumnType("i", "q", ("l",), (int,)),
    Type.I32: ColumnType("i", "i", ("i",), (int,)),
    Type.I16: ColumnType("i", "h", ("s",), (int,)),
    Type.I8: ColumnType("i", "b", ("c",), (int,)),
    Type.U64: ColumnType("u", "Q", ("L",), (int,)),
    Type.U32: ColumnType("u", "I", ("I",), (int,)),
    Type.U16: ColumnType("u", "H", ("S",), (int,)),
    Type.U8: ColumnType("u", "B", ("C",), (int,)),
    Type.F64: ColumnType("f", "d", ("g",), (float,)),
    Type.F32: ColumnType("f", "f", ("f", "e"), (float,)),
    Type.BOOL: ColumnType("?", "?", ("b",), (bool,)),
    Type.STRING: ColumnType("s", "", ("u", "U", "vu", "tt", "d:"), (str,), (Decimal,)),
    Type.BYTES: ColumnType("y", "", ("z", "Z", "vz", "w:"), (bytes,)),
    Type.DATETIME: ColumnType("t", "q", ("ts", "td"), (Timestamp, datetime), (int,), _MOMENT),
    Type.DURATION: ColumnType("d", "q", ("tD",), (Duration, timedelta), (int,), _SPAN),
    Type.LIST: ColumnType("v", read_as=(list,)),
    Type.FIXED_LIST: ColumnType("a", read_as=(list,)),
}

_UNKNOWN = ColumnType("x", read_as=(int,))


def column_type(kind: Type | int) -> ColumnType:
    """Return the row of a type. That of a type from a newer library packs and reads nothing."""
    return COLUMN_TYPES.get(kind, _UNKNOWN)
