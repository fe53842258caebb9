"""Python values as the core's conversion table reads them: its ``rows`` format."""

from __future__ import annotations

import inspect
import json
import math
import struct
import sys
from collections.abc import Callable
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from operator import attrgetter
from types import NoneType
from typing import Any

from nervix_ffi._data.models import as_dict, is_secret
from nervix_ffi._data.values import REDACTED
from nervix_ffi._util.times import Duration, Timestamp, measure_time

_TIMES = {datetime, timedelta, date, Timestamp, Duration}
_IMMUTABLE = {NoneType, bool, int, float, str, bytes, Decimal} | _TIMES
_MAX_DEPTH = 64
_encode_json = json.JSONEncoder(ensure_ascii=False).encode
_BASE_VALUES: tuple[tuple[type, Callable[[Any], object]], ...] = (
    (str, str.__str__),
    (int, int.__int__),
    (float, float.__float__),
    (bytes, lambda value: bytes.__getitem__(value, slice(None))),
    (bytearray, lambda value: bytes(bytearray.copy(value))),
    (memoryview, bytes),
    (Decimal, Decimal),
)


def plain(value: Any) -> Any:
    """Return a scalar or a numpy array as built-in types, and pandas' missing values as None.

    A subclass gives the value of its base class, whatever it overrides.
    """
    kind = type(value)
    if kind in _IMMUTABLE or is_secret(value):
        return value
    for base, read in _BASE_VALUES:
        if issubclass(kind, base):
            return read(value)
    if kind.__name__ in ("NaTType", "NAType"):
        return None
    if kind.__module__ != "numpy" or not hasattr(value, "dtype"):
        return value
    if value.dtype.kind not in "mM":
        return value.tolist()
    # tolist() would turn times into bare integers.
    return list(value) if value.ndim else None if value != value else value[()]


def _unwrap(value: Any) -> Any:
    """Like ``plain``, also for an Enum member or a UUID."""
    if isinstance(value, Enum):
        return _unwrap(value.value)
    uuid = getattr(sys.modules.get("uuid"), "UUID", None)
    return uuid.__str__(value) if uuid and isinstance(value, uuid) else plain(value)


@lru_cache(maxsize=256)
def find_reader(kind: Any) -> Callable[[Any], Any] | None:
    """Return the fastest ``_unwrap`` for a class, or None for UUID, which the packer formats."""
    if kind is getattr(sys.modules.get("uuid"), "UUID", None):
        return None
    is_ordinary_enum = (
        issubclass(kind, Enum)
        and inspect.getattr_static(kind, "value") is vars(Enum)["value"]
        and inspect.ismethoddescriptor(kind.__getattribute__)
    )
    return attrgetter("_value_") if is_ordinary_enum else _unwrap


def encode_row(row: dict[Any, Any]) -> str:
    """Return a row as one line. Surrogates stay as they are."""
    return _encode_json({str(plain(key)): _tag(value) for key, value in row.copy().items()})


def _tag(value: Any, depth: int = 0) -> object:
    """Encode a value. JSON has few types, so most become an object with a tag."""
    if type(value) not in _IMMUTABLE:
        value = _unwrap(value)
    kind = type(value)
    if value is None or kind is str or kind is bool:
        return value
    if kind is int or kind is Timestamp or kind is Duration:
        if value.bit_length() > 2048:  # Python refuses to print very long integers.
            return {"out_of_range": None}
        return value if kind is int else {f"{kind.__name__.lower()}_ns": value}
    if kind is float:
        bits = struct.unpack("Q", struct.pack("d", value))[0]
        return value if math.isfinite(value) else {"float": bits}
    if kind is bytes:
        return {"bytes": value.hex()}
    if kind is Decimal:
        if value.is_snan():
            return {"out_of_range": None}
        return {"decimal": str(value)} if value.is_finite() else _tag(float(value))
    if value is REDACTED:
        return {"redacted": None}
    if depth < _MAX_DEPTH:
        if is_secret(value):
            return {"secret": _tag(value.get_secret_value(), depth + 1)}
        if getattr(kind, "__pydantic_root_model__", False):
            return _tag(value.root, depth + 1)
        if isinstance(value, (list, tuple)):
            return [_tag(item, depth + 1) for item in value]
        nested = as_dict(value)
        if nested is not None and set(map(type, nested)) <= {str}:
            return {"object": {key: _tag(item, depth + 1) for key, item in nested.items()}}
    return dict([measure_time(value)])
