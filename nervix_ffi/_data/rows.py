"""Python values as the core's conversion table reads them ("Host values" in its header)."""

from __future__ import annotations

import inspect
import math
import sys
from collections.abc import Callable
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from operator import attrgetter
from types import NoneType
from typing import Any, TypeAlias, get_args, get_origin

from nervix_ffi._data.models import as_dict, find_layout, is_secret, pydantic_fields
from nervix_ffi._data.values import REDACTED
from nervix_ffi._util.times import Duration, Timestamp, date_ns, measure_time

#: Tags, and the simpler value that they apply to. ``encoder.c`` continues with that value.
Description: TypeAlias = tuple[bytes, object]

_TIMES = {datetime, timedelta, date, Timestamp, Duration}
_IMMUTABLE = {NoneType, bool, int, float, str, bytes, Decimal} | _TIMES
_TIME_TAGS = {
    "timestamp": b"T",
    "local_timestamp": b"L",
    "date": b"A",
    "time": b"C",
    "duration": b"D",
    "out_of_range": b"O",
}
#: IP addresses, paths and URLs, by package and name so that none is imported.
_LOCATORS = {
    *(("ipaddress", f"IPv{version}{kind}") for version in "46" for kind in ("Address", "Network")),
    ("pathlib", "PurePath"),
    ("pydantic", "AnyUrl"),
    ("pydantic", "_BaseMultiHostUrl"),
    ("pydantic_core", "Url"),
    ("pydantic_core", "MultiHostUrl"),
}
_MISSING_VALUES = ("NaTType", "NAType")
#: A broadcast numpy array can have any number of elements, in a few bytes.
_MAX_ARRAY_SIZE = 1 << 24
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
    if kind.__name__ in _MISSING_VALUES:
        return None
    if kind.__module__ != "numpy" or not hasattr(value, "dtype") or _is_huge_array(value):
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


def _is_huge_array(value: Any) -> bool:
    if type(value).__module__ != "numpy":
        return False
    lists = math.prod(max(length, 1) for length in getattr(value, "shape", ()))
    return lists > _MAX_ARRAY_SIZE or getattr(value, "nbytes", 0) > 16 * _MAX_ARRAY_SIZE


def find_readers(kind: Any) -> tuple[Callable[[Any], Any] | bool, Callable[[Any], Description]]:
    """Return the fastest equivalents of ``_unwrap`` and ``describe`` for a class.

    The first is False if it would gain nothing, and True for UUID, which the packer formats.
    """
    uuid = getattr(sys.modules.get("uuid"), "UUID", ())
    if kind is uuid:
        return True, describe
    if issubclass(kind, Enum):
        has_own_value = inspect.getattr_static(kind, "value") is not vars(Enum)["value"]
        is_ordinary = not has_own_value and inspect.ismethoddescriptor(kind.__getattribute__)
        return attrgetter("_value_") if is_ordinary else _unwrap, describe
    if issubclass(kind, uuid) or kind.__name__ in _MISSING_VALUES or kind.__module__ == "numpy":
        return _unwrap, describe
    if hasattr(kind, "get_secret_value"):
        return False, _describe_secret
    if kind is Decimal:
        return False, _describe_decimal
    if kind is date:
        return False, _describe_date
    if issubclass(kind, (date, timedelta)):
        return False, _describe_time
    if any(issubclass(kind, base) and kind is not base for base, _ in _BASE_VALUES):
        return _unwrap, describe
    return plain if kind is bytearray or kind is memoryview else False, describe


#: ``find_readers`` and its results, which all packers share.
READERS: tuple[Callable[[Any], object], dict[Any, Any]] = find_readers, {}


def describe(value: Any) -> Description:
    """Describe a value that ``encoder.c`` cannot encode as it is."""
    kind = type(value)
    if kind is str:
        return b"G", None
    if kind is int:  # Python refuses to print very long integers.
        return (b"I", str(value)) if value.bit_length() <= 2048 else (b"O", None)
    if kind is Timestamp or kind is Duration:
        return b"N" if kind is Timestamp else b"E", int(value)
    if kind is Decimal:
        return _describe_decimal(value)
    if kind is dict:
        others = (type(key) for key in value.copy() if type(key) is not str)
        return b"K", _name_class(next(others, object))
    if value is REDACTED:
        return b"R", None
    if type(unwrapped := _unwrap(value)) is not kind:
        return b"", unwrapped
    if is_secret(value):
        return _describe_secret(value)
    model: Any = kind
    if getattr(kind, "__pydantic_root_model__", False):
        return model_tags(model), value.root
    if isinstance(value, (list, tuple)):
        return b"", list(value)
    if (nested := as_dict(value)) is not None:
        return b"" if find_layout(model) is None else b"M" + model_tags(model), nested
    if any(
        (str(base.__module__).partition(".")[0], base.__name__) in _LOCATORS
        for base in kind.__mro__
    ):
        return b"X", str(value)
    return (b"Z", None) if _is_huge_array(value) else _describe_time(value)


@lru_cache(maxsize=256)
def model_tags(model: Any) -> bytes:
    """Return the tags of the values in a model."""
    if not hasattr(model, "__pydantic_fields__"):
        return b""
    sent = (info for info in pydantic_fields(model).values() if info.exclude is not True)
    return b"Q" if _has_typed_dict([info.annotation for info in sent]) else b"P"


def _has_typed_dict(annotations: list[Any]) -> bool:
    """Return whether a TypedDict is among them, or among their arguments, origins and aliases."""
    seen = {}
    while annotations:
        annotation = annotations.pop()
        if hasattr(annotation, "__required_keys__"):
            return True
        if id(annotation) not in seen:  # An alias can refer to itself.
            seen[id(annotation)] = annotation
            alias = getattr(annotation, "__value__", None)
            annotations += [*get_args(annotation), get_origin(annotation), alias]
    return False


def _describe_secret(value: Any) -> Description:
    return b"S", value.get_secret_value()


def _describe_decimal(value: Decimal) -> Description:
    return b"F", str(value)


def _describe_date(value: date) -> Description:
    return b"A", date_ns(value)


def _describe_time(value: object) -> Description:
    name, nanoseconds = measure_time(value)
    if name == "unsupported":
        return b"U", _name_class(type(value))
    return _TIME_TAGS[name], nanoseconds


def _name_class(kind: type) -> str:
    """Name a class with its package, which tells ``uuid_utils.UUID`` from the one that works."""
    package = str(kind.__module__).partition(".")[0]
    return kind.__name__ if package in ("builtins", "__main__") else f"{package}.{kind.__name__}"
