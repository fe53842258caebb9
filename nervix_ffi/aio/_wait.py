"""Calls that suspend a task. One descriptor per event loop signals which calls to resume."""

from __future__ import annotations

import asyncio
import select
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from functools import wraps
from itertools import count
from threading import Thread
from typing import TYPE_CHECKING, Any, NoReturn, ParamSpec, TypeVar
from weakref import WeakKeyDictionary, ref

from nervix_ffi._native.handle import Call, Handle
from nervix_ffi._native.library import ffi, lib
from nervix_ffi._native.marshal import check, require
from nervix_ffi._native.owner import Owner
from nervix_ffi._runtime.wait import SLICE_MS, milliseconds

if TYPE_CHECKING:
    from types import TracebackType

    from nervix_ffi._ffi import CData
    from nervix_ffi._native.deadline import Deadline

P = ParamSpec("P")
T = TypeVar("T")

#: How often a pending call drains the session's log.
LOG_INTERVAL_S = 1.0

#: How often a watcher thread checks whether its loop was closed.
LOOP_POLL_INTERVAL_S = 0.5

#: How many ready calls are fetched from the library at once.
MAX_WOKEN = 64


class _Waker:
    """Wakes the tasks of one event loop when their calls can be resumed."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        require("nxx_waker_", "asyncio")
        descriptor, out = ffi.new("int32_t *"), Owner("nxx_waker", lib.nxx_waker_free)
        check(lib.nxx_waker_new(descriptor, out.address))
        self._pointer = out.pointer
        self._keys, self._ready_keys = count(1), ffi.new("uint64_t[]", MAX_WOKEN)
        self._waiters: dict[int, asyncio.Future[None]] = {}
        try:
            loop.add_reader(descriptor[0], lambda: self._wake(self._take_keys()))
        except NotImplementedError:  # The default loop on Windows cannot watch a descriptor.
            Thread(target=self._watch, args=(descriptor[0], ref(loop)), daemon=True).start()

    def token(self, deadline: Deadline) -> tuple[int, CData]:
        """Return the key and the token for a new call."""
        key, out = next(self._keys), Owner("nx_cancel", lib.nx_cancel_free)
        check(
            lib.nxx_cancel_woken_by(
                self._pointer, key, milliseconds(deadline.remaining()), out.address
            )
        )
        return key, out.pointer

    def _take_keys(self) -> list[int]:
        taken = lib.nxx_waker_take(self._pointer, self._ready_keys, MAX_WOKEN)
        return [self._ready_keys[index] for index in range(taken)]

    def _wake(self, keys: list[int]) -> None:
        for key in keys:
            _resolve(self._waiters.get(key))

    def _watch(self, descriptor: int, loop_ref: ref[asyncio.AbstractEventLoop]) -> None:
        """Forward wake-ups from a thread, until the loop is closed or collected."""
        with suppress(RuntimeError):  # The loop can be closed at any point.
            while True:
                select.select([descriptor], [], [], LOOP_POLL_INTERVAL_S)
                if (loop := loop_ref()) is None or loop.is_closed():
                    return
                if keys := self._take_keys():
                    loop.call_soon_threadsafe(self._wake, keys)
                del loop

    async def sleep(self, key: int, seconds: float) -> None:
        """Wait until the call can be resumed, for at most ``seconds``."""
        loop = asyncio.get_running_loop()
        self._waiters[key] = future = loop.create_future()
        timer = loop.call_later(seconds, _resolve, future)
        try:
            await future
        finally:
            timer.cancel()
            del self._waiters[key]


def _resolve(future: asyncio.Future[None] | None) -> None:
    if future is not None and not future.done():
        future.set_result(None)


_WAKERS: WeakKeyDictionary[asyncio.AbstractEventLoop, _Waker] = WeakKeyDictionary()


async def wait(
    handle: Handle | None,
    function: Callable[..., CData],
    deadline: Deadline,
    *arguments: object,
    between: Callable[[], object] | None = None,
) -> None:
    """Await a call: see ``nervix_ffi._runtime.wait.wait``. Cancelling the task cancels the call."""
    loop = asyncio.get_running_loop()
    waker = _WAKERS.get(loop) or _WAKERS.setdefault(loop, _Waker(loop))
    key, token = waker.token(deadline)
    call = Call(handle, function, deadline, arguments, token)
    max_sleep_s = LOG_INTERVAL_S if between is None else SLICE_MS / 1000
    try:
        while not call.poll():
            await waker.sleep(key, min(max_sleep_s, deadline.remaining() + 0.001))
            if between is not None:
                between()
    except BaseException:
        call.abandon()
        raise
    finally:
        call.end()


class Opening(Coroutine[Any, Any, T]):
    """A coroutine that opens a resource. Await it, or use it in an ``async with`` block."""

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
            f"coroutine has no attribute {name!r}; use await or async with to open it first"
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
    """Make a coroutine function's result usable in ``async with``."""

    @wraps(function)
    def wrapper(*arguments: P.args, **options: P.kwargs) -> Opening[T]:
        return Opening(function(*arguments, **options))

    return wrapper
