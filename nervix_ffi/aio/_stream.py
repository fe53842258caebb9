"""Iteration over events and deliveries."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any, ClassVar, Generic, TypeVar

from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.marshal import NULL
from nervix_ffi._native.owner import Owner
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi.aio._wait import wait
from nervix_ffi.errors import ClosedError

Item = TypeVar("Item")

_UNREAD: dict[str, Callable[[CData, CData], None]] = {
    "nx_delivery": lambda consumer, delivery: lib.nxx_consumer_unread(consumer, delivery),
    "nx_event": lambda session, event: lib.nxx_session_unread(session, event, NULL),
    "nx_clock_event": lambda session, event: lib.nxx_session_unread(session, NULL, event),
}


async def receive(
    handle: Handle,
    function: Callable[..., CData],
    c_type: str,
    deadline: Deadline,
    wrap: Callable[[CData], Item],
) -> Item | None:
    """Wait for a delivery of a consumer or an event of a session. Return None at the end.

    If this is interrupted, the item returns to the core's queue, where other readers find it. The
    caller must return the result without calling anything, or it could still be lost.
    """
    await asyncio.sleep(0)  # A backlog must not starve other tasks.
    received = Owner(c_type, getattr(lib, f"{c_type}_release"))
    try:
        await wait(handle, function, deadline, TOKEN, received.address)
        return wrap(received.pointer) if received else None
    except BaseException:
        if received:
            with suppress(ClosedError):  # Nothing can read it any more.
                _UNREAD[c_type](handle.pointer, received.pointer)
        raise


class CallIterator(Generic[Item]):
    """Calls a function until it returns None. Unlike a generator, it survives an exception."""

    def __init__(self, function: Callable[[Any], Awaitable[Item | None]], argument: object) -> None:
        # Not a partial: CPython runs signal handlers after calling one, which loses its result.
        self._function = function
        self._argument = argument

    def __aiter__(self) -> AsyncIterator[Item]:
        return self

    async def __anext__(self) -> Item:
        if (item := await self._function(self._argument)) is None:
            raise StopAsyncIteration
        return item


class Stream(Uncopyable, Generic[Item]):
    """An iterable that waits for items. Tasks can share it; each item goes to one of them."""

    #: The message of the ClosedError that is raised at the end.
    _closed_message: ClassVar[str]

    async def _wait(self, deadline: Deadline) -> Item | None:
        """Wait for the next item. Return None at the end."""
        raise NotImplementedError

    def __aiter__(self) -> AsyncIterator[Item]:
        return CallIterator(self._wait, Deadline(None, None))

    async def next(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> Item:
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
        item = await self._wait(Deadline(timeout, cancel, deferred=True))
        if item is None:
            raise ClosedError(self._closed_message)
        return item
