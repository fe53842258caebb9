"""Values that Python has no type for: withheld ones, and instants in nanoseconds."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone
from typing import Any, Final, TypeAlias, final


@final
class Redacted:
    """The type of REDACTED, for annotating a SENSITIVE field (guide: "Typed rows").

    >>> card: str | nervix_ffi.Redacted = nervix_ffi.REDACTED
    >>> bool(card)
    False
    """

    __slots__ = ()
    _only: Redacted | None = None

    def __new__(cls) -> Redacted:
        if cls._only is None:
            cls._only = super().__new__(cls)
        return cls._only

    def __repr__(self) -> str:
        return "REDACTED"

    def __bool__(self) -> bool:
        return False

    @classmethod
    def __get_pydantic_core_schema__(cls, *_: object) -> dict[str, Any]:
        return {"type": "is-instance", "cls": cls}

    def __reduce__(self) -> str:
        return "REDACTED"  # A copy and a pickle are the one object again.


#: Stands for the value of a sensitive field, which a subscription does not show.
REDACTED: Final = Redacted()

#: A value in Python. A null is None. Unless datetimes were asked for, a DATETIME is an int of nanoseconds since 1970, and a DURATION
#: an int of nanoseconds.
Value: TypeAlias = (
    bool | int | float | str | bytes | datetime | timedelta | list[Any] | Redacted | None
)

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


def to_datetime(nanoseconds: int) -> datetime:
    """A DATETIME as an aware datetime in UTC, which has no nanoseconds: it is rounded down to microseconds.

    >>> print(nervix_ffi.to_datetime(1_700_000_000_000_000_000))
    2023-11-14 22:13:20+00:00
    """
    return _EPOCH + timedelta(microseconds=nanoseconds // 1000)


def from_datetime(instant: datetime) -> int:
    """An aware datetime or pandas.Timestamp as a DATETIME. Raises ValueError for one without a time zone."""
    if instant.utcoffset() is None:
        raise ValueError(
            "the datetime has no zone; give it one, for example instant.replace(tzinfo=timezone.utc)"
        )
    return (instant - _EPOCH) // timedelta(microseconds=1) * 1000 + int(
        getattr(instant, "nanosecond", 0)
    )
