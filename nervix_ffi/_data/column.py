"""Copying columns out of native memory and converting them to Python values."""

from __future__ import annotations

import struct
from array import array
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from nervix_ffi._capi import mask_cells, split_cells, zip_cells
from nervix_ffi._data.column_types import column_type
from nervix_ffi._data.fields import Field
from nervix_ffi._data.values import REDACTED
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.marshal import NULL, check
from nervix_ffi._util.text import printable_name
from nervix_ffi.enums import Type
from nervix_ffi.errors import TypeMismatchError, UnsupportedError


@dataclass(frozen=True, repr=False)
class Column:
    """A copy of one column, as read-only buffers.

    >>> producer = session.open_producer("till", "item STRING, cents I64")
    >>> column = producer.batch([{"item": "lamp", "cents": 4200}]).column("cents")
    >>> column.to_list(), column.values.tolist()
    ([4200], [4200])

    Attributes:
        field: The column's name and type.
        states: One CellState byte per row. A row's value is meaningful only if this is VALUE.
        values: A flat buffer of the innermost values, suitable for ``numpy.asarray``. STRING and
            BYTES values are concatenated. DATETIME and DURATION values are int64 nanoseconds.
        offsets: ``n + 1`` uint64 offsets for each variable-length level with ``n`` items, keyed by
            its index in ``field.levels``. For ``VEC<STRING>``, ``offsets[0]`` delimits the lists
            and ``offsets[1]`` the strings.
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
        """Convert the column to Python values.

        Args:
            datetimes: Return DATETIME and DURATION as ``datetime`` and ``timedelta``, rounded down
                to microseconds, instead of Timestamp and Duration.

        Returns:
            One item per row, with None for a null and REDACTED for a redacted value.
        """
        cells = self._innermost(datetimes)
        for level, (_, length) in reversed(list(enumerate(self.field.levels[:-1]))):
            ends = array("Q", range(0, len(cells) + 1, length)) if length else self.offsets[level]
            cells = split_cells(cells, ends.tobytes(), False)
        mask_cells(cells, self.states.tobytes(), REDACTED)
        return cells

    def _innermost(self, datetimes: bool) -> list[Any]:
        scalar = self.field.levels[-1].type
        kind = column_type(scalar)
        if kind.time is not None:
            if datetimes:
                return kind.time.read_standard(self.values)
            return list(map(partial(int.__new__, kind.time.exact), self.values.tolist()))
        if kind.format:
            return self.values.tolist()
        offsets = self.offsets[len(self.field.levels) - 1]
        return split_cells(self.values.tobytes(), offsets.tobytes(), scalar == Type.STRING)


def to_dicts(
    columns: Sequence[Column], count: int, datetimes: bool = False
) -> list[dict[str, Any]]:
    """Transpose columns into ``count`` dicts. Raises TypeMismatchError on duplicate names."""
    names = tuple(column.field.name for column in columns)
    check_unique(names)
    return zip_cells(names, tuple(column.to_list(datetimes=datetimes) for column in columns), count)


def check_unique(names: Sequence[str]) -> None:
    if len(set(names)) < len(names):
        duplicate = next(name for name in names if names.count(name) > 1)
        raise TypeMismatchError(
            f"two columns are called {duplicate}, so rows cannot be dicts; "
            "use column() with an index, or to_arrow()"
        )


class Cells(NamedTuple):
    """Native column accessors. Each takes an index, a level (except ``states``) and buffers."""

    states: Callable[..., CData]
    fixed: Callable[..., CData]
    varlen: Callable[..., CData]
    offsets: Callable[..., CData]


def _allocate(size: int, c_type: str = "uint8_t[]") -> tuple[memoryview, CData]:
    data = bytearray(size)
    return memoryview(data).toreadonly(), ffi.from_buffer(c_type, data)


def read_column(cells: Cells, index: int, field: Field, rows: int) -> Column:
    """Copy a column, asking for the size of strings first (B-6).

    Raises UnsupportedError for an unknown type.
    """
    states, out_ptr = _allocate(rows)
    check(cells.states(index, out_ptr, rows))
    count = rows
    offsets = {}
    for level, outer in enumerate(field.levels[:-1]):
        if outer.type == Type.LIST:
            ends, out_ptr = _allocate((count + 1) * 8, "uint64_t[]")
            check(cells.offsets(index, level, out_ptr, count + 1))
            offsets[level] = ends.cast("Q")
            count = offsets[level][-1]
        else:
            count *= outer.length
    level = len(field.levels) - 1
    kind = field.levels[-1].type
    if value_format := column_type(kind).format:
        size = count * struct.calcsize(value_format)
        values, out_ptr = _allocate(size)
        check(cells.fixed(index, level, out_ptr, size))
        return Column(field, states, values.cast(value_format), offsets)
    if kind not in (Type.STRING, Type.BYTES):
        raise UnsupportedError(
            f"column {field.name} has type {field.type_name}, which this version cannot read"
        )
    length = ffi.new("size_t *")
    check(cells.varlen(index, level, NULL, 0, NULL, 0, length))
    values, data = _allocate(length[0])
    ends, out_ptr = _allocate((count + 1) * 8, "uint64_t[]")
    check(cells.varlen(index, level, out_ptr, count + 1, data, length[0], length))
    offsets[level] = ends.cast("Q")
    return Column(field, states, values, offsets)


def read_batch_column(batch: CData, index: int, field: Field, rows: int) -> Column:
    functions = lib.nx_batch_states, lib.nx_batch_fixed, lib.nx_batch_varlen, lib.nx_batch_offsets
    cells = Cells(*(partial(function, batch) for function in functions))
    return read_column(cells, index, field, rows)
