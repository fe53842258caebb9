"""Timestamps and durations in nanoseconds, and the one conversion from other libraries' types."""

from __future__ import annotations

import operator
import sys
from collections.abc import Callable
from datetime import date, datetime, time, timedelta, timezone
from typing import Any, SupportsIndex, final, overload

_EPOCH = datetime(1970, 1, 1)
EPOCH_UTC = _EPOCH.replace(tzinfo=timezone.utc)
_EPOCH_DAY = _EPOCH.toordinal()
_MICROSECOND = timedelta(microseconds=1)
_DAY_NS = 86_400 * 10**9


def _ordering(name: str, kind: str) -> Callable[[int, float | datetime | timedelta], bool]:
    """Extend a comparison of ``int`` to the values that ``measure_time`` reports as ``kind``."""
    compare_integers = getattr(int, name)

    def compare(self: int, other: object) -> Any:
        if not isinstance(other, int):
            measured, nanoseconds = measure_time(other)
            if measured == "local_timestamp" and kind == "timestamp":
                raise TypeError("cannot compare a Timestamp with a datetime that has no zone")
            if measured == kind:
                other = nanoseconds
        return compare_integers(self, other)

    return compare


@final
class Duration(int):
    """A DURATION value: an ``int`` that counts nanoseconds (guide: "Row classes and times").

    >>> from datetime import timedelta
    >>> nervix_ffi.Duration(timedelta(minutes=90)) + 1
    <Duration 1:30:00.000000001>

    Adding or subtracting an ``int`` or a ``timedelta``, negating, and multiplying by an ``int``
    return a Duration. It can be ordered against a ``timedelta``, but never equals one. ``str`` and
    ``json`` write the number.

    Args:
        value: Nanoseconds, or a ``timedelta``. The nanoseconds of pandas and numpy are kept.

    Raises:
        TypeError: The value is neither.
    """

    __slots__ = ()

    def __new__(cls, value: SupportsIndex | timedelta = 0) -> Duration:
        nanoseconds = _span_ns(value)
        if nanoseconds is None:
            raise TypeError(f"expected nanoseconds or a timedelta, not {type(value).__name__}")
        return int.__new__(cls, nanoseconds)

    def to_timedelta(self) -> timedelta:
        """Convert to a ``timedelta``, rounding down to microseconds."""
        return timedelta(microseconds=self // 1000)

    def __repr__(self) -> str:
        seconds, fraction = divmod(abs(int(self)), 10**9)
        minutes, seconds = divmod(seconds, 60)
        hours, minutes = divmod(minutes, 60)
        sign = "-" if self < 0 else ""
        return f"<Duration {sign}{hours}:{minutes:02}:{seconds:02}{_format_fraction(fraction)}>"

    __str__ = int.__repr__

    __lt__ = _ordering("__lt__", "duration")
    __le__ = _ordering("__le__", "duration")
    __gt__ = _ordering("__gt__", "duration")
    __ge__ = _ordering("__ge__", "duration")

    @overload  # type: ignore[override]
    def __add__(self, other: Timestamp | datetime) -> Timestamp: ...  # type: ignore[overload-overlap]

    @overload
    def __add__(self, other: int | timedelta) -> Duration: ...

    def __add__(self, other: Any) -> Any:
        if isinstance(other, (Timestamp, datetime)):
            return Timestamp(other) + self
        return _shift(self, operator.add, other)

    __radd__ = __add__

    def __sub__(self, other: int | timedelta) -> Duration:
        return _shift(self, operator.sub, other)  # type: ignore[no-any-return]

    @overload
    def __rsub__(self, other: int | timedelta) -> Duration: ...

    @overload
    def __rsub__(self, other: datetime) -> Timestamp: ...

    def __rsub__(self, other: Any) -> Any:
        return (-self).__add__(other)

    def __mul__(self, factor: int) -> Duration:
        product = int.__mul__(self, factor)
        return product if product is NotImplemented else Duration(product)

    __rmul__ = __mul__

    def __neg__(self) -> Duration:
        return Duration(-int(self))

    def __abs__(self) -> Duration:
        return Duration(abs(int(self)))

    @classmethod
    def __get_pydantic_core_schema__(cls, *_: object) -> dict[str, Any]:
        return _pydantic_schema(cls, timedelta)


@final
class Timestamp(int):
    """A DATETIME value: an ``int`` of nanoseconds since 1970 (guide: "Row classes and times").

    >>> noon = nervix_ffi.Timestamp(1_735_732_800_000_000_000)
    >>> noon + 5
    <Timestamp 2025-01-01T12:00:00.000000005Z>
    >>> print(noon.to_datetime())
    2025-01-01 12:00:00+00:00

    Adding or subtracting an ``int`` or a ``timedelta`` returns a Timestamp, and the difference of
    two Timestamps is a Duration. It can be ordered against a ``datetime`` with a zone, but never
    equals one. ``str`` and ``json`` write the number.

    Args:
        value: Nanoseconds, as from ``time.time_ns()``, or a timezone-aware ``datetime``. The
            nanoseconds of pandas' and Google's subclasses are kept.

    Raises:
        TypeError: The value is neither.
        ValueError: The datetime has no time zone.
    """

    __slots__ = ()

    def __new__(cls, value: SupportsIndex | datetime) -> Timestamp:
        if type(value) is int or type(value) is cls:
            return int.__new__(cls, value)
        match measure_time(value):
            case "timestamp", nanoseconds:
                return int.__new__(cls, nanoseconds)
            case "local_timestamp", _:
                raise ValueError(
                    "the datetime has no zone; set one, for example with "
                    ".replace(tzinfo=timezone.utc)"
                )
            case "unsupported", _ if _is_count(value):
                return int.__new__(cls, operator.index(value))  # type: ignore[arg-type]
        raise TypeError(
            f"{type(value).__name__} is not a timestamp; pass a timezone-aware datetime, or "
            "nanoseconds since 1970 as from time.time_ns()"
        )

    def to_datetime(self) -> datetime:
        """Convert to a ``datetime`` in UTC, rounding down to microseconds."""
        return EPOCH_UTC + timedelta(microseconds=self // 1000)

    def isoformat(self) -> str:
        """Format as RFC 3339 in UTC, with the 0, 3, 6 or 9 fractional digits that are needed."""
        return f"{self.to_datetime():%Y-%m-%dT%H:%M:%S}{_format_fraction(self % 10**9)}Z"

    def __repr__(self) -> str:
        return f"<Timestamp {self.isoformat() if self.bit_length() <= 64 else int(self)}>"

    __str__ = int.__repr__

    __lt__ = _ordering("__lt__", "timestamp")
    __le__ = _ordering("__le__", "timestamp")
    __gt__ = _ordering("__gt__", "timestamp")
    __ge__ = _ordering("__ge__", "timestamp")

    def __add__(self, other: int | timedelta) -> Timestamp:
        if type(other) is Timestamp:  # No point in time, but a step towards a mean.
            return int(self) + int(other)  # type: ignore[return-value]
        return _shift(self, operator.add, other)  # type: ignore[no-any-return]

    __radd__ = __add__

    @overload  # type: ignore[override]
    def __sub__(self, other: Timestamp | datetime) -> Duration: ...  # type: ignore[overload-overlap]

    @overload
    def __sub__(self, other: int | timedelta) -> Timestamp: ...

    def __sub__(self, other: Any) -> Any:
        if isinstance(other, (Timestamp, datetime)):
            return Duration(int(self) - int(Timestamp(other)))
        return _shift(self, operator.sub, other)

    def __rsub__(self, other: int | datetime) -> Duration:
        if not isinstance(other, (int, datetime)):
            return NotImplemented
        return Timestamp(other) - self

    @classmethod
    def __get_pydantic_core_schema__(cls, *_: object) -> dict[str, Any]:
        return _pydantic_schema(cls, datetime)


def _format_fraction(nanoseconds: int) -> str:
    digits = f".{nanoseconds:09}"
    while digits.endswith("000"):
        digits = digits[:-3]
    return digits.rstrip(".")


def _is_count(value: object) -> bool:
    """Return whether a value is an integer that has no other meaning."""
    is_integer = hasattr(type(value), "__index__") and not getattr(value, "ndim", 0)  # No array.
    return is_integer and type(value) not in (bool, Timestamp, Duration)


def _span_ns(value: Any) -> int | None:
    """Return the nanoseconds of an integer or a duration, and None for anything else."""
    if type(value) is int:
        return value
    kind, nanoseconds = measure_time(value)
    if kind == "duration":
        return nanoseconds
    return operator.index(value) if kind == "unsupported" and _is_count(value) else None


def _shift(value: int, operation: Callable[[int, int], int], span: object) -> Any:
    nanoseconds = _span_ns(span)
    if nanoseconds is None:
        return NotImplemented
    return int.__new__(type(value), operation(int(value), nanoseconds))


def _pydantic_schema(model: Any, standard: type) -> dict[str, Any]:
    """Validate as a row is validated: a bare number has no unit, except in our own JSON."""

    def validate(value: object) -> object:
        if not isinstance(value, (model, standard)):
            raise ValueError(f"expected a {model.__name__} or a {standard.__name__}")
        return model(value)

    return {
        "type": "json-or-python",
        "json_schema": {
            "type": "function-after",
            "function": {"type": "no-info", "function": model},
            "schema": {"type": "int"},
        },
        "python_schema": {
            "type": "function-plain",
            "function": {"type": "no-info", "function": validate},
        },
        "serialization": {
            "type": "function-plain",
            "function": int,
            "return_schema": {"type": "int"},
            "when_used": "json",
        },
    }


def measure_time(value: Any) -> tuple[str, int]:
    """Return the kind of a temporal value, such as "local_timestamp", and its nanoseconds.

    Subclasses override attributes with other meanings, so only the base classes' methods are used.
    """
    kind = type(value)
    if kind is Timestamp or kind is Duration:
        return kind.__name__.lower(), int(value)
    pandas: Any = sys.modules.get("pandas")
    if kind.__name__ == "NaTType":
        return "unsupported", 0
    if issubclass(kind, datetime):
        if issubclass(kind, getattr(pandas, "Timestamp", ())):  # Its range exceeds its base's.
            name = "local_timestamp" if value.tzinfo is None else "timestamp"
            return _measure_pandas(name, pandas.Timestamp, value)
        nanoseconds = date_ns(value) + _time_ns(datetime.time(value))
        nanoseconds += _below_microsecond(value, "nanosecond")
        offset = datetime.utcoffset(value)
        if offset is None:
            return "local_timestamp", nanoseconds
        return "timestamp", nanoseconds - _timedelta_ns(offset)
    if issubclass(kind, timedelta):
        if issubclass(kind, getattr(pandas, "Timedelta", ())):
            return _measure_pandas("duration", pandas.Timedelta, value)
        return "duration", _timedelta_ns(value) + _below_microsecond(value, "nanoseconds")
    if issubclass(kind, date):
        return "date", date_ns(value)
    if issubclass(kind, time) and _TIME_ZONE(value) is None:
        return "time", _time_ns(value)
    if issubclass(kind, getattr(sys.modules.get("arrow"), "Arrow", ())):
        return measure_time(value.datetime)
    if kind.__name__ in ("datetime64", "timedelta64") and kind.__module__ == "numpy":
        return _measure_numpy(value)
    return "unsupported", 0


_TIME_ZONE = vars(time)["tzinfo"].__get__


def _timedelta_ns(span: timedelta) -> int:
    return timedelta.__floordiv__(span, _MICROSECOND) * 1000


def date_ns(day: date) -> int:
    return (date.toordinal(day) - _EPOCH_DAY) * _DAY_NS


def _time_ns(moment: time) -> int:
    return _timedelta_ns(datetime.combine(_EPOCH, moment) - _EPOCH)


def _below_microsecond(value: object, attribute: str) -> int:
    """Return the last three digits. Some types count them alone, others the whole fraction."""
    nanoseconds = getattr(value, attribute, 0)
    return nanoseconds % 1000 if type(nanoseconds) is int else 0


def _measure_pandas(name: str, base: Any, value: object) -> tuple[str, int]:
    try:
        return name, base.value.__get__(value)  # Nanoseconds, whatever its unit.
    except OverflowError:
        return "out_of_range", 0


def _measure_numpy(value: Any) -> tuple[str, int]:
    kind = type(value).__name__
    unit, _ = sys.modules["numpy"].datetime_data(value.dtype)
    if unit == "generic" or (kind == "timedelta64" and unit in ("Y", "M")):  # No fixed length.
        return "unsupported", 0
    try:
        exact = value.astype(f"{kind}[ns]")
        if exact.astype(value.dtype) != value:  # Older versions of numpy wrap around.
            raise OverflowError
    except OverflowError:
        return "out_of_range", 0
    return "local_timestamp" if kind == "datetime64" else "duration", int(exact.astype("int64"))
