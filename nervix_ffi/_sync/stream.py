# Made by `python tools/codegen/make_sync.py` from aio/_stream.py. Do not edit.
"""Iteration over events and deliveries."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar

from nervix_ffi._native.deadline import MIN_WAIT_S, CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.owner import Owner, Release
from nervix_ffi._runtime.wait import wait
from nervix_ffi.errors import ClosedError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

Item = TypeVar("Item")


class Source:
    """Receives native objects without losing any to an interruption.

    If an object arrives just as its wait is interrupted, the next call returns it.
    """

    def __init__(self, c_type: str, free: Release) -> None:
        self._new = partial(Owner, c_type, free)
        #: Objects that arrived for interrupted calls.
        self.missed: list[Owner] = []

    def next(
        self,
        call: Callable[..., None],
        deadline: Deadline,
    ) -> Any:
        """Wait for an object with ``call``, a partial ``wait``. Return None at the end."""
        try:
            out = self.missed.pop()
        except IndexError:
            out = self._new()
        try:
            if not out:
                call(deadline, TOKEN, out.address)
            return out.pointer if out else None
        except BaseException:
            if out:
                self.missed.append(out)
            raise


def bind_wait(
    session: Handle, function: Callable[..., CData], pointer: CData
) -> Callable[..., None]:
    """Bind ``wait`` to a function of ``pointer``, so that closing the session ends the call."""
    return partial(wait, session, lambda _, *arguments: function(pointer, *arguments))


class CallIterator(Generic[Item]):
    """Calls a function until it returns None. Unlike a generator, it survives an exception."""

    def __init__(self, function: Callable[[], Item | None]) -> None:
        self._function = function

    def __iter__(self) -> Iterator[Item]:
        return self

    def __next__(self) -> Item:
        if (item := self._function()) is None:
            raise StopIteration
        return item


class Stream(Generic[Item]):
    """An iterable that waits for items. Threads can share it; each item goes to one of them."""

    #: The message of the ClosedError that is raised at the end.
    _closed_message: ClassVar[str]

    def _wait(self, deadline: Deadline) -> Item | None:
        """Wait for the next item. Return None at the end."""
        raise NotImplementedError

    def __iter__(self) -> Iterator[Item]:
        return CallIterator(partial(self._wait, Deadline(None, None)))

    def next(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> Item:
        """Wait for the next event or delivery.

        Args:
            timeout: Seconds to wait. None waits forever, and 0 polls.
            cancel: A token that ends the wait.

        Returns:
            The oldest unread item.

        Raises:
            DeadlineError: The timeout expired.
            ClosedError: The stream was closed or has ended.
        """
        item = self._wait(Deadline(timeout, cancel, MIN_WAIT_S))
        if item is None:
            raise ClosedError(self._closed_message)
        return item
