"""Single rows to the packed form that a writer buffers (see "Writers" in nervix_client_ext.h)."""

from __future__ import annotations

import ctypes
import struct
import sys
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING

from nervix_ffi._data.batch import to_batch
from nervix_ffi._data.column import FORMATS
from nervix_ffi._data.fields import Level
from nervix_ffi._data.models import as_dict
from nervix_ffi._data.rows import snapshot
from nervix_ffi._data.schema import Schema
from nervix_ffi._native.library import compiled
from nervix_ffi._native.owner import address_of
from nervix_ffi._util.times import Duration, Timestamp
from nervix_ffi.enums import Type
from nervix_ffi.errors import DataError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

_bind = ctypes.PYFUNCTYPE(ctypes.py_object, ctypes.py_object)(
    address_of(compiled.nervix_packer_new())
)

_TIMES = (Timestamp, Duration, datetime(1970, 1, 1, tzinfo=timezone.utc), timedelta())
_CODES: dict[Type | int, str] = {
    **FORMATS,
    Type.STRING: "s",
    Type.BYTES: "y",
    Type.DATETIME: "t",
    Type.DURATION: "u",
    Type.LIST: "v",
    Type.FIXED_LIST: "a",
}


class RowPacker:
    """Packs rows for one writer. Thread-safe.

    ``packer.c`` packs a dict whose values need no conversion. Every other row, and every error,
    goes through the same conversion as a batch.

    Attributes:
        append: Adds such a dict to the open batch with the given number, in one native step.
            Returns False and does nothing for any other row or batch.
    """

    def __init__(self, schema: Schema, cast: bool, writer: CData) -> None:
        self._schema = schema
        self._cast = cast
        # The keys of a dict literal are interned, and compare faster with interned names.
        fields = tuple(
            (sys.intern(field.name), field.nullable, b"".join(map(_describe, field.levels)))
            for field in schema.fields
        )
        self.append: Callable[[int, object], bool]
        self._pack: Callable[[object], bytes | None]
        self._pack, self.append = _bind((fields, _TIMES, address_of(writer), writer))

    def pack(self, row: object) -> bytes:
        """Return a packed copy of a row.

        Raises:
            DataError: The row does not fit the schema.
            TypeError: It is neither a dict nor a model.
        """
        cells = as_dict(row)
        if cells is None:
            raise TypeError(f"a row must be a dict or a model, not {type(row).__name__}")
        packed = self._pack(cells)
        if packed is None:
            with suppress(RecursionError):  # The conversion refuses a list that contains itself.
                packed = self._pack(snapshot(cells))  # Unwraps enums, UUIDs and numpy values.
        if packed is not None:
            return packed
        try:
            [converted] = to_batch(self._schema, [cells], self._cast).rows()
        except DataError as error:
            raise DataError(error.reason, column=error.column) from None
        packed = self._pack(converted)
        if packed is None:
            raise DataError("the row is too large")
        return packed


def _describe(level: Level) -> bytes:
    """Return a level as a ``packer_level``."""
    size = struct.calcsize(FORMATS[level.type]) if level.type in FORMATS else level.length
    return struct.pack("II", ord(_CODES[level.type]), size)
