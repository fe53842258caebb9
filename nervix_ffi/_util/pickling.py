"""The errors for pickling or copying an object that stands for a native one."""

from __future__ import annotations

from typing import NoReturn

RECONNECT = "pass the server's URL instead, and call connect() in the worker"
COPY_ROWS = "pass its rows instead, from to_arrow() or rows()"


def refuse_pickling(label: str, advice: str = RECONNECT) -> NoReturn:
    """Raise the TypeError that explains what to pass to the other process."""
    raise TypeError(f"cannot pickle the {label}, which belongs to this process; {advice}")


class Uncopyable:
    """A base class that refuses copies and pickles, because they would close the same resource."""

    __slots__ = ()

    def __copy__(self) -> NoReturn:
        raise TypeError(f"cannot copy a {type(self).__name__}; share the same object instead")

    def __reduce__(self) -> NoReturn:
        refuse_pickling(type(self).__name__.lower())
