"""The one way from Python rows to the core, for writers and for batches."""

from __future__ import annotations

import re
import struct
import sys
from collections.abc import Callable, Iterable
from datetime import timedelta
from functools import partial
from typing import Any, TypeAlias

from nervix_ffi._capi import new_packer
from nervix_ffi._data.column import read_batch_column, to_dicts
from nervix_ffi._data.column_types import column_type
from nervix_ffi._data.convert import CoreOptions, convert_text
from nervix_ffi._data.fields import Level
from nervix_ffi._data.models import as_dict, find_layout
from nervix_ffi._data.rows import encode_row, find_reader
from nervix_ffi._data.schema import Schema
from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.marshal import BudgetError, check
from nervix_ffi._native.owner import Owner, address_of
from nervix_ffi._util.times import EPOCH_UTC, Duration, Timestamp
from nervix_ffi.errors import DataError, InvalidArgumentError

#: An immutable copy of a row: packed, or in the ``rows`` format if it needs the conversion table.
RowCopy: TypeAlias = bytes | str

_HELPERS = (as_dict, encode_row, Timestamp, Duration, EPOCH_UTC, timedelta())
_TOO_LARGE = "the data is too large for one batch; send it in parts"


class RowPacker:
    """Copies rows of one schema, and joins the copies into batches. Thread-safe.

    ``packer.c`` packs a row whose values need no conversion. Every other row, and every error,
    goes to the core's conversion table.

    Attributes:
        pack: Returns the copy of a dict or a model, and None for anything else.
        append: Packs a row into the writer's batch with the given number, in one native step, and
            returns True. If the row needs converting or that batch is closed, it acts as ``pack``.
    """

    def __init__(self, schema: Schema, options: CoreOptions, writer: CData | None = None) -> None:
        self._schema = schema
        self._options = options
        rename = options.get("rename") or {}
        fields = tuple(
            (
                # The keys of a dict literal are interned, and so are the names of attributes.
                object() if field.name in rename else sys.intern(field.name),
                field.nullable,
                b"".join([_describe(level, options) for level in field.levels]),
            )
            for field in schema.fields
        )
        find_position = partial(_find_position, schema.names, rename)
        self.pack, self.append = new_packer(
            fields,
            (find_position, {}),
            (partial(_plan_model, find_position), {}),
            (find_reader, {}),
            _HELPERS,
            0 if writer is None else address_of(writer),
            writer,
        )

    def pack_all(self, data: object) -> list[RowCopy]:
        """Copy the rows of an iterable, which may reuse one object for all of them."""
        if (
            isinstance(data, (str, bytes))
            or not isinstance(data, Iterable)
            or as_dict(data) is not None
        ):
            raise TypeError(f"pass a list of rows or Arrow data, not {type(data).__name__}")
        if type(data) is list:  # It can be read again, to find the error.
            copies: list[Any] = list(map(self.pack, data))
            if len(copies) == len(data) and all(copies):  # StopIteration would end `map` silently.
                return copies
        rows: list[RowCopy] = []
        for item in data:
            if (row := self.pack(item)) is None:
                kind = type(item).__name__
                raise TypeError(f"row {len(rows)} is of type {kind}, not a dict or model")
            rows.append(row)
        return rows

    def join(self, rows: list[Any]) -> CData:
        """Return a native batch of copied rows, or raise DataError."""
        try:
            packed = b"".join(rows)
        except TypeError:
            packed = None
        if packed is None:
            lines = {number: row for number, row in enumerate(rows) if type(row) is str}
            converted = self._convert(lines)
            if len(lines) == len(rows):
                return converted
            repacked = dict(zip(lines, self._repack(converted, len(lines))))
            packed = b"".join([repacked.get(number, row) for number, row in enumerate(rows)])
        batch = Owner("nx_batch", lib.nx_batch_release)
        arguments = self._schema._native, packed, len(packed), len(rows), batch.address
        try:
            check(lib.nxx_batch_from_packed(*arguments))
        except InvalidArgumentError:  # The rows are well-formed.
            raise BudgetError(_TOO_LARGE) from None
        return batch.pointer

    def convert_row(self, line: str) -> bytes:
        """Pack the copy of a row that needs the conversion table, or raise DataError."""
        return self._repack(self._convert({None: line}), 1)[0]

    def _convert(self, lines: dict[Any, str]) -> CData:
        """Convert rows, which are keyed by the numbers that an error should report."""
        # JSON would join two escaped surrogates into one character, but never two leading ones.
        text = re.sub("[\udc00-\udfff]", "\ud800", "\n".join(lines.values()))
        block = text.encode(errors="backslashreplace")
        try:
            return convert_text(self._schema, block, {**self._options, "format": "rows"})[0]
        except DataError as error:
            row = None if error.row is None else list(lines)[error.row]
            raise type(error)(error.reason, row=row, column=error.column) from None

    def _repack(self, batch: CData, count: int) -> list[bytes]:
        fields = enumerate(self._schema.fields)
        columns = [read_batch_column(batch, index, field, count) for index, field in fields]
        # The rows now have the names of the fields.
        packer = RowPacker(self._schema, {}) if self._options.get("rename") else self
        rows: list[Any] = packer.pack_all(to_dicts(columns, count))
        if str in map(type, rows):
            raise BudgetError(_TOO_LARGE)
        return rows


def _describe(level: Level, options: CoreOptions) -> bytes:
    """Return a level as a ``packer_level``."""
    kind = column_type(level.type)
    size = struct.calcsize(kind.format) or level.length
    if kind.time is not None:
        size = options.get(kind.time.unit_option) == "ns"
    return struct.pack("II", ord(kind.code), size)


def _plan_model(
    find_position: Callable[[str], int], model: Any
) -> tuple[tuple[str, ...], bytes, bool] | None:
    """Add positions to a model's layout, if each attribute always goes to a field of its own."""
    if (layout := find_layout(model)) is None or layout.exclude_if:
        return None
    names = layout.names
    positions = [find_position(name) for name in names]
    if -1 in positions or len(set(positions)) < len(names):
        return None
    return names, struct.pack(f"{len(names)}I", *positions), layout.may_have_extra


def _find_position(names: tuple[str, ...], rename: dict[str, str], key: str) -> int:
    """Match a key that is a field's name, in any case. The conversion table matches the others."""
    name = rename.get(key, key)
    # A name that ends in a hash stands for one spelling of a key, and takes precedence.
    if name not in names and not any(re.search("(?i)_[0-9a-f]{8}$", field) for field in names):
        name = next((field for field in names if _is_same_ascii(field, name)), name)
    return names.index(name) if name in names else -1


def _is_same_ascii(first: str, second: str) -> bool:
    return (first + second).isascii() and first.lower() == second.lower()
