"""Support for the generated enumerations."""

from __future__ import annotations

from enum import IntEnum
from typing import TypeVar

E = TypeVar("E", bound=IntEnum)


def enum_or_int(kind: type[E], value: int) -> E | int:
    """Return the member with this value, or the number itself when there is none."""
    try:
        return kind(value)
    except ValueError:
        return value


class NamedEnum(IntEnum):
    """A number that prints as its name."""

    def __str__(self) -> str:
        return self.name

    def __format__(self, spec: str) -> str:
        return format(self.name, spec)
