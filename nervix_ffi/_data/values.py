"""The REDACTED sentinel."""

from __future__ import annotations

from typing import Any, Final, final


@final
class Redacted:
    """The type of REDACTED, for annotating a SENSITIVE field (guide: "Redacted values").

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
