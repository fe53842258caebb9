"""The error for pickling an object that only works in its own process."""

from __future__ import annotations

from typing import NoReturn

RECONNECT = "pass the server's URL instead, and call connect() in the worker"
COPY_ROWS = "pass its rows instead, from to_arrow() or rows()"


def refuse_pickling(label: str, advice: str = RECONNECT) -> NoReturn:
    """Raise the TypeError that explains what to pass to the other process."""
    raise TypeError(f"cannot pickle the {label}, which belongs to this process; {advice}")
