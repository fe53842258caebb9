"""Taking items from a queue, so that Ctrl-C cannot lose them on the way to the caller.

CPython runs signal handlers when a function starts, when a loop repeats, and after a call of
anything but a Python function. The code between taking an item and returning it must do none of
these, unless it puts the item back after an exception. ``tests/faults/interruptions`` checks this.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import compress, repeat, starmap
from typing import Any, TypeVar

T = TypeVar("T")


def call_atomically(function: Callable[..., T], *arguments: object) -> T:
    """Call a C function. Unpacking, unlike a call instruction, runs no signal handler after it."""
    [result] = starmap(function, [arguments])
    return result


def take_first(queue: deque[T]) -> T | None:
    """Take the first item of a queue that threads share, or return None if it is empty."""
    try:
        return call_atomically(queue.popleft) if queue else None
    except IndexError:  # Another thread came first.
        return None


def take_claimed(items: dict[int, T], claims: dict[int, Any]) -> list[T]:
    """Remove the items' keys from a dict that threads share. Return those whose key was there."""
    removed = map(claims.pop, items, repeat(None))
    return call_atomically(list, compress(items.values(), removed))


def take_all(take: Callable[[], T | None], queue: deque[T]) -> list[T]:
    """Call ``take`` until it returns None. After an exception, put the items back on ``queue``."""
    taken: list[T] = []
    try:
        while True:
            item = take()
            if item is None:
                return taken
            taken.append(item)
    except BaseException:
        queue.extendleft(reversed(taken))
        raise
