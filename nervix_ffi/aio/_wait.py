"""Calls that block only the task.

The library never waits in such a call. It names the calls that are worth making again, and makes one descriptor for each event loop
readable then. So waiting takes no thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextlib import suppress
from functools import wraps
from itertools import count
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar
from weakref import WeakKeyDictionary

from nervix_ffi._handle import Call, Handle
from nervix_ffi._library import ffi, lib
from nervix_ffi._native import Out, check, require
from nervix_ffi._wait import SLICE, milliseconds
from nervix_ffi.errors import Error

if TYPE_CHECKING:
    from types import TracebackType

    from nervix_ffi._ffi import CData
    from nervix_ffi.cancel import Limit

P = ParamSpec("P")
T = TypeVar("T")

#: How often a call that waits looks for something to log, in seconds.
LOG_INTERVAL = 1.0

#: How many calls are taken from the library at once.
MAX_WOKEN = 64


class _Waker:
    """Wakes the tasks of one event loop when their calls can go on."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        require("nxx_waker_", "asyncio")
        descriptor, out = ffi.new("int32_t *"), Out("nxx_waker", lib.nxx_waker_free)
        check(lib.nxx_waker_new(descriptor, out.place))
        self._pointer = out.take()
        self._keys, self._room = count(1), ffi.new("uint64_t[]", MAX_WOKEN)
        self._asleep: dict[int, asyncio.Future[None]] = {}
        loop.add_reader(descriptor[0], self._wake)

    def token(self, limit: Limit) -> tuple[int, CData]:
        """A token for one call, and its key."""
        key, out = next(self._keys), Out("nx_cancel", lib.nx_cancel_free)
        check(
            lib.nxx_cancel_woken_by(self._pointer, key, milliseconds(limit.remaining()), out.place)
        )
        return key, out.take()

    def _wake(self) -> None:
        for index in range(lib.nxx_waker_take(self._pointer, self._room, MAX_WOKEN)):
            _end(self._asleep.get(self._room[index]))

    async def sleep(self, key: int, seconds: float) -> None:
        """Waits until the call can go on, or for ``seconds``."""
        loop = asyncio.get_running_loop()
        self._asleep[key] = future = loop.create_future()
        timer = loop.call_later(seconds, _end, future)
        try:
            await future
        finally:
            timer.cancel()
            del self._asleep[key]


def _end(future: asyncio.Future[None] | None) -> None:
    if future is not None and not future.done():
        future.set_result(None)


_WAKERS: WeakKeyDictionary[asyncio.AbstractEventLoop, _Waker] = WeakKeyDictionary()


async def wait(
    handle: Handle | None,
    function: Callable[..., CData],
    limit: Limit,
    *arguments: object,
    between: Callable[[], object] | None = None,
) -> None:
    """Makes a call that waits: see ``nervix_ffi._wait.wait``. A task that is cancelled ends its call, and loses nothing."""
    loop = asyncio.get_running_loop()
    waker = _WAKERS.get(loop) or _WAKERS.setdefault(loop, _Waker(loop))
    key, token = waker.token(limit)
    call = Call(handle, function, limit, arguments, token)
    longest = LOG_INTERVAL if between is None else SLICE / 1000
    try:
        while not call.is_over():
            try:
                await waker.sleep(key, min(longest, limit.remaining() + 0.001))
            except BaseException:
                # What has arrived meanwhile is written to the arguments, so that the caller can keep it.
                call.stop()
                with suppress(Error):
                    call.is_over()
                raise
            if between is not None:
                between()
    finally:
        call.end()


class Opening(Coroutine[Any, Any, T]):
    """Something that is being opened: ``await`` it, or use it in an ``async with`` block."""

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine = coroutine
        self._opened: Any = None

    def __await__(self) -> Generator[Any, Any, T]:
        return self._coroutine.__await__()

    # asyncio.run and create_task take coroutines only.
    def send(self, value: Any) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(
            f"this is not open yet, so it has no {name}: write await before the call that opens it, or async with"
        )

    async def __aenter__(self) -> T:
        self._opened = await self._coroutine
        entered: T = await self._opened.__aenter__()
        return entered

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._opened.__aexit__(kind, error, traceback)


def opens(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Opening[T]]:
    """Makes a coroutine function return an Opening."""

    @wraps(function)
    def begin(*arguments: P.args, **options: P.kwargs) -> Opening[T]:
        return Opening(function(*arguments, **options))

    return begin


async def result_of(value: T | Awaitable[T]) -> T:
    """What a function of the user returned, which may be a coroutine function."""
    return await value if isinstance(value, Awaitable) else value
