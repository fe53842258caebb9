"""The REDACTED sentinel and conversions for nanosecond timestamps."""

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
    _instance: Redacted | None = None

    def __new__(cls) -> Redacted:
        if cls._instance is None:
            cls._instance = super().__new__(cls)
        return cls._instance

    def __repr__(self) -> str:
        return "REDACTED"

    def __bool__(self) -> bool:
        return False

    @classmethod
    def __get_pydantic_core_schema__(cls, *_: object) -> dict[str, Any]:
        return {"type": "is-instance", "cls": cls}

    def __reduce__(self) -> str:
        return "REDACTED"  # Copying and pickling preserve the singleton.


#: The placeholder that subscriptions return for the value of a SENSITIVE field.
REDACTED: Final = Redacted()

#: A cell value. By default, DATETIME (since the Unix epoch) and DURATION are integer nanoseconds.
Value: TypeAlias = (
    bool | int | float | str | bytes | datetime | timedelta | list[Any] | Redacted | None
)

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)


def to_datetime(nanoseconds: int) -> datetime:
    """Convert a DATETIME value to an aware UTC datetime, rounding down to microseconds.

    >>> print(nervix_ffi.to_datetime(1_700_000_000_000_000_000))
    2023-11-14 22:13:20+00:00

    Args:
        nanoseconds: Nanoseconds since the Unix epoch.
    """
    return _EPOCH + timedelta(microseconds=nanoseconds // 1000)


def from_datetime(timestamp: datetime) -> int:
    """Convert a datetime to a DATETIME value, in nanoseconds since the Unix epoch.

    Args:
        timestamp: An aware ``datetime`` or ``pandas.Timestamp``.

    Raises:
        ValueError: ``timestamp`` has no time zone.
    """
    if timestamp.utcoffset() is None:
        raise ValueError(
            "the datetime has no zone; set one, for example with .replace(tzinfo=timezone.utc)"
        )
    return (timestamp - _EPOCH) // timedelta(microseconds=1) * 1000 + int(
        getattr(timestamp, "nanosecond", 0)
    )
