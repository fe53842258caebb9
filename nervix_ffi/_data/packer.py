"""The one way from Python rows to the core, for writers and for batches."""

from __future__ import annotations

import json
import struct
import sys
from collections.abc import Callable, Iterable, Sized
from datetime import timedelta
from functools import lru_cache, partial
from itertools import takewhile
from typing import Any, Literal, NamedTuple, TypeAlias

from nervix_ffi._capi import new_packer
from nervix_ffi._data.column_types import column_type
from nervix_ffi._data.convert import CoreOptions, new_converter
from nervix_ffi._data.fields import Level
from nervix_ffi._data.models import as_dict, find_layout, is_row
from nervix_ffi._data.rows import READERS, model_tags, plain
from nervix_ffi._data.schema import Schema
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.marshal import NULL, BudgetError, call_with_outputs, check
from nervix_ffi._native.owner import Owner, address_of
from nervix_ffi._util.times import EPOCH_UTC, Duration, Timestamp
from nervix_ffi.errors import DataError, InvalidArgumentError


class Refusal(NamedTuple):
    """Why a row does not fit. It is false, and is raised later, when the row's number is known."""

    kind: type[DataError]
    reason: str
    column: str | None

    def __bool__(self) -> bool:
        return False

    def to_error(self, row: int | None = None) -> DataError:
        return self.kind(self.reason, row=row, column=self.column)


#: An immutable copy of a row: packed, or else its refusal.
RowCopy: TypeAlias = bytes | Refusal

_TIMES = (Timestamp, Duration, EPOCH_UTC, timedelta())
_TOO_LARGE = "the data is too large for one batch; send it in parts"


class RowPacker:
    """Copies rows of one schema, and joins the copies into batches. Thread-safe.

    ``packer.c`` packs the values that need no conversion. It passes each other value to the core's
    conversion table, which packs it or words the error.

    Attributes:
        pack: Returns the copy of a dict or a model, and None for anything else.
        append: Packs a row into the writer's batch with the given number, in one native step, and
            returns True. If the row is refused or that batch is closed, it acts as ``pack``.
    """

    def __init__(self, schema: Schema, options: CoreOptions, writer: CData | None = None) -> None:
        self._native_schema = schema._native
        converter = new_converter(schema, options)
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
        own_keys = {field[0]: position for position, field in enumerate(fields)}
        find_position = partial(_find_position, converter, own_keys)
        check_keys = partial(_check_keys, converter)
        read_row: Callable[[Any], dict[Any, Any] | None] = as_dict
        if options.get("ignore_extra"):
            is_ignored = lru_cache(maxsize=1024, typed=True)(lambda key: find_position(key) < 0)
            read_row = partial(as_dict, is_ignored=is_ignored)
        self.pack, self.append = new_packer(
            fields,
            (find_position, {}),
            (check_keys, {}),
            (partial(_plan_model, find_position, check_keys), {}),
            READERS,
            read_row,
            partial(_refuse_value, converter),
            _TIMES,
            address_of(converter),
            0 if writer is None else address_of(writer),
            (converter, writer),
        )

    def pack_all(self, data: object) -> list[RowCopy]:
        """Copy the rows of an iterable, which may reuse one object for all of them."""
        if isinstance(data, (str, bytes)) or not isinstance(data, Iterable) or is_row(data):
            raise TypeError(f"pass a list of rows or Arrow data, not {type(data).__name__}")
        if is_foreign_row(data):
            raise not_a_row(data, "pass a list of rows; this one")
        rows: list[Any] = []
        items: Iterable[object] = data
        if type(data) is list:  # The row that stops this can be read again, to find the error.
            rows += takewhile(bool, map(self.pack, data))
            items = data[len(rows) :]
        for item in items:
            if (row := self.pack(item)) is None:
                raise not_a_row(item, f"row {len(rows)}")
            rows.append(row)
            if isinstance(row, Refusal):  # `join` reports only the first.
                break
        return rows

    def join(self, rows: list[Any]) -> CData:
        """Return a native batch of copied rows, or raise DataError."""
        try:
            packed = b"".join(rows)
        except TypeError:
            number = list(map(type, rows)).index(Refusal)
            raise rows[number].to_error(number) from None
        batch = Owner("nx_batch", lib.nx_batch_release)
        arguments = self._native_schema, packed, len(packed), len(rows), batch.address
        try:
            check(lib.nxx_batch_from_packed(*arguments))
        except InvalidArgumentError:  # The rows are well-formed.
            raise BudgetError(_TOO_LARGE) from None
        return batch.pointer


def is_foreign_row(item: object) -> bool:
    """Return whether an item that is no dict or model still is one row, as from a database."""
    kind = type(item)
    has_keys = hasattr(kind, "keys") and not hasattr(kind, "columns")  # Not a table.
    return hasattr(kind, "_asdict") or (has_keys and isinstance(item, Sized))


def not_a_row(item: Any, subject: str = "the row") -> TypeError:
    """Return the error for an item that ``pack`` does not take, with the way to convert it."""
    message = f"{subject} is of type {type(item).__name__}, not a dict or model"
    if not is_foreign_row(item):
        return TypeError(message)
    conversion = "row._asdict()" if hasattr(type(item), "_asdict") else "dict(row)"
    return TypeError(f"{message}; pass {conversion}, which keeps one column of each name")


def _describe(level: Level, options: CoreOptions) -> bytes:
    """Return a level as a ``packer_level``."""
    kind = column_type(level.type)
    size = struct.calcsize(kind.format) or level.length
    if kind.time is not None:
        size = options.get(kind.time.unit_option) == "ns"
    return struct.pack("II", ord(kind.code), size)


class _ModelPlan(NamedTuple):
    """How ``packer.c`` reads the rows of one class.

    Attributes:
        names: The attributes that have a field, or None if ``as_dict`` must read each row.
        positions: Their fields, as 32-bit numbers.
        may_have_extra: Whether an instance may have values that the model does not declare.
        tags: The tags of each value that is converted.
    """

    names: tuple[str, ...] | None
    positions: bytes
    may_have_extra: bool
    tags: bytes


def _plan_model(
    find_position: Callable[[str], int], check_keys: Callable[[Iterable[str]], object], model: Any
) -> _ModelPlan:
    layout = find_layout(model)
    unplanned = _ModelPlan(None, b"", False, model_tags(model))
    if layout is None or layout.exclude_if:
        return unplanned
    fields = {name: position for name in layout.names if (position := find_position(name)) >= 0}
    if len(set(fields.values())) < len(layout.names) and check_keys(layout.names) is not True:
        return unplanned
    positions = struct.pack(f"{len(fields)}I", *fields.values())
    return _ModelPlan(tuple(fields), positions, layout.may_have_extra, unplanned.tags)


def _key_name(key: object) -> bytes:
    return str(plain(key)).encode(errors="backslashreplace")


def _find_position(converter: CData, own_keys: dict[object, int], key: object) -> int:
    """Return the position of a key's field, or -1."""
    if type(key) is str and key in own_keys:
        return own_keys[key]
    name = _key_name(key)
    found = call_with_outputs(lib.nxx_converter_field, converter, name, len(name), out="size_t")
    return -1 if found is None else int(found[0])


def _check_keys(converter: CData, keys: Iterable[object]) -> Literal[True] | Refusal:
    names = json.dumps([_key_name(key).decode() for key in keys]).encode()
    refusal = _find_refusal(lib.nxx_converter_check_keys, converter, names, len(names))
    return True if refusal is None else refusal


def _refuse_value(converter: CData, position: int, value: bytes) -> Refusal:
    arguments = converter, position, value, len(value), NULL, 0, ffi.new("size_t *")
    refusal = _find_refusal(lib.nxx_converter_pack, *arguments)
    assert refusal is not None, "the core has just refused this value"
    return refusal


def _find_refusal(function: Callable[..., CData], *arguments: object) -> Refusal | None:
    try:
        check(function(*arguments))
    except DataError as error:
        return Refusal(type(error), error.reason, error.column)
    return None
