"""The loops of ``cells.c``. They are called through ctypes, because cffi releases the GIL."""

from __future__ import annotations

import ctypes
import struct
from collections.abc import Sequence
from typing import Any, NamedTuple

from nervix_ffi._ffi import ffi, lib

_pack, _split, _mask, _zip = (
    ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object)(int(ffi.cast("uintptr_t", address)))
    for address in (
        lib.nervix_cells_pack(),
        lib.nervix_cells_split(),
        lib.nervix_cells_mask(),
        lib.nervix_cells_zip(),
    )
)


class PackedCells(NamedTuple):
    """The buffers of a column.

    Attributes:
        states: One CellState per row.
        slots: The values of a fixed-width type, or 64-bit offsets into ``data``.
        data: The joined strings or bytes.
        found: The number of rows that have the key.
    """

    states: bytes
    slots: bytes
    data: bytearray
    found: int


def pack_cells(
    rows: Sequence[Any], key: str | int | None, code: str, nullable: bool
) -> PackedCells:
    """Pack ``row[key]`` of each row, or the rows themselves if ``key`` is None.

    ``code`` is a number format of ``struct``, ``s`` for str or ``y`` for bytes. Raises TypeError
    unless every value has exactly that type and fits.
    """
    width = 8 if code in "sy" else struct.calcsize(code)
    return PackedCells(*_pack((tuple(rows), key, code, width, nullable)))


def split_cells(data: bytes, offsets: bytes, decode: bool) -> list[Any]:
    """Split joined bytes at 64-bit offsets, and optionally decode each part as UTF-8."""
    cells: list[Any] = _split((data, offsets, decode))
    return cells


def mask_cells(cells: list[Any], states: bytes, redacted: object) -> None:
    """Replace each cell whose CellState is not VALUE with None or ``redacted``."""
    _mask((cells, states, redacted))


def zip_cells(
    names: Sequence[str], columns: Sequence[list[Any]], count: int
) -> list[dict[str, Any]]:
    """Return ``count`` dicts with one value from each column."""
    rows: list[dict[str, Any]] = _zip((tuple(names), tuple(columns), count))
    return rows
