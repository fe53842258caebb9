"""Keeping the objects that stand for native ones out of pickles and copies."""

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


class _Attributes(dict[str, object]):
    """The ``__dict__`` of an exception, whose pickles leave the execution behind."""

    def __reduce__(self) -> tuple[object, ...]:
        return dict, (self | {"execution": None},)


def annotate(error: BaseException, execution: object, reference: str) -> bool:
    """Set ``execution`` and ``reference`` on a foreign exception, unless it uses those names."""
    is_annotated = isinstance(vars(error), _Attributes)
    if not is_annotated and (hasattr(error, "execution") or hasattr(error, "reference")):
        return False
    attributes = _Attributes(vars(error), execution=execution, reference=reference)
    BaseException.__setattr__(error, "__dict__", attributes)
    return True
