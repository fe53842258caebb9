"""Results of which the loaded library reports only some fields."""

from __future__ import annotations

from dataclasses import fields
from functools import cache
from typing import Any, TypeVar

from nervix_ffi._native.marshal import unsupported_error

T = TypeVar("T")


def partial_result(cls: type[T], known: dict[str, Any]) -> T:
    """Create a dataclass instance whose other fields raise UnsupportedError when read.

    A default such as None or False would pass for an answer. ``vars()`` returns the known fields.
    """
    result: T = object.__new__(_subclass(cls))  # type: ignore[arg-type]
    vars(result).update(known)
    return result


def replace_fields(result: T, **changes: Any) -> T:
    """Like ``dataclasses.replace``, but a partial result stays partial."""
    values = vars(result) | changes
    if isinstance(result, _Partial):
        return partial_result(type(result).__bases__[1], values)
    return type(result)(**values)


def reported(result: object, name: str) -> Any:
    """Return a field that the caller can do without, or None if it is not reported."""
    return vars(result).get(name)


class _UnknownField:
    """A non-data descriptor, so a value in the instance takes precedence."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = f"{owner.__name__}.{name}"

    def __get__(self, instance: object, owner: type) -> _UnknownField:
        if instance is None:
            return self
        raise unsupported_error(self._name)


class _Partial:
    def __repr__(self) -> str:
        known = ", ".join(f"{name}={value!r}" for name, value in vars(self).items())
        return f"{type(self).__name__}({known})"

    def __eq__(self, other: object) -> bool:
        return type(self) is type(other) and vars(self) == vars(other)

    def __hash__(self) -> int:
        return hash(tuple(vars(self).values()))

    def __reduce__(self) -> tuple[object, ...]:
        return partial_result, (type(self).__bases__[1], vars(self))


@cache
def _subclass(cls: type) -> type:
    members: dict[str, object] = {field.name: _UnknownField() for field in fields(cls)}
    if not vars(cls)["__dataclass_params__"].repr:  # A handwritten one, which may redact.
        members["__repr__"] = cls.__repr__
    return type(cls.__name__, (_Partial, cls), members)
