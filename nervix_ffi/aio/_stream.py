"""Objects that arrive one by one, such as events."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar

from nervix_ffi._native.deadline import MIN_WAIT_S, CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.marshal import NULL, Out, Release
from nervix_ffi.aio._wait import wait
from nervix_ffi.errors import ClosedError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

Item = TypeVar("Item")


class Source:
    """Objects that the library hands out.

    An object can arrive just when the wait for it is interrupted, for example by Ctrl-C. Then the next call returns it.
    """

    def __init__(self, c_type: str, free: Release) -> None:
        self._new = partial(Out, c_type, free)
        #: What arrived for an interrupted call.
        self.missed: list[Out] = []

    async def next(
        self,
        call: Callable[..., Awaitable[None]],
        limit: Deadline,
    ) -> Any:
        """Wait for an object with ``call``, a partial ``wait``. Return None at the end."""
        try:
            out = self.missed.pop()
        except IndexError:
            out = self._new()
        try:
            if out.pointer == NULL:
                await call(limit, TOKEN, out.address)
            await asyncio.sleep(0)  # A loop over what has arrived lets other tasks run.
            return None if out.pointer == NULL else out.take()
        except BaseException:
            if out.pointer != NULL:
                self.missed.append(out)
            raise


def of_session(
    session: Handle, function: Callable[..., CData], pointer: CData
) -> Callable[..., Awaitable[None]]:
    """``wait`` for a function of another object, as a call of the session. So the call ends when the session is closed."""
    return partial(wait, session, lambda _, *arguments: function(pointer, *arguments))


class CallIterator(Generic[Item]):
    """Calls a function until it returns None. Unlike a generator, it survives an exception."""

    def __init__(self, function: Callable[[], Awaitable[Item | None]]) -> None:
        self._function = function

    def __aiter__(self) -> AsyncIterator[Item]:
        return self

    async def __anext__(self) -> Item:
        if (item := await self._function()) is None:
            raise StopAsyncIteration
        return item


class Stream(Generic[Item]):
    """Iterating it waits for one item after the other. Tasks can share it, and each item goes to one of them."""

    #: Why there is no next item, and what to do.
    _over: ClassVar[str]

    async def _wait(self, limit: Deadline) -> Item | None:
        """The next item, None when there will be no more."""
        raise NotImplementedError

    def __aiter__(self) -> AsyncIterator[Item]:
        return CallIterator(partial(self._wait, Deadline(None, None)))

    async def next(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> Item:
        """Waits for the next one. ``timeout`` is in seconds; 0 takes what has arrived.

        Raises DeadlineError when the time is over, and ClosedError when there will be no more.
        """
        item = await self._wait(Deadline(timeout, cancel, MIN_WAIT_S))
        if item is None:
            raise ClosedError(self._over)
        return item
