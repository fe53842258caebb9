"""Calls that suspend a task. One descriptor per event loop signals which calls to resume."""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial, wraps
from itertools import count
from threading import Thread
from typing import Any, NoReturn, ParamSpec, TypeVar
from weakref import WeakKeyDictionary, finalize, ref

from nervix_ffi._native.call import Call, Pause, Wait
from nervix_ffi._native.deadline import NO_DEADLINE, Deadline
from nervix_ffi._native.handle import Handle
from nervix_ffi._native.library import CData
from nervix_ffi._native.marshal import require
from nervix_ffi._native.wait import MAX_IDLE_CALLS
from nervix_ffi._native.waker import Waiters, Waker
from nervix_ffi.errors import Error

P = ParamSpec("P")
T = TypeVar("T")

#: The key that ends a watcher thread.
_LOOP_CLOSED = 0


class _Dispatcher:
    """Runs a callback on one event loop for each wake-up."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        require("nxx_cancel_with_waker", "asyncio")
        self.waker = Waker()
        self.keys = count(_LOOP_CLOSED + 1)
        #: They must not raise, so they only schedule the work.
        self.callbacks: dict[int, Callable[[], object]] = {}
        self.idle_calls: list[Call] = []
        if (descriptor := self.waker.descriptor()) is not None:
            # The default loop on Windows cannot watch a descriptor.
            with suppress(NotImplementedError, OSError):
                loop.add_reader(descriptor, lambda: self._dispatch(self.waker.take()))
                return
        self._start_watcher(loop)

    def _dispatch(self, keys: list[int]) -> None:
        for key in keys:
            if (callback := self.callbacks.get(key)) is not None:
                callback()

    def _start_watcher(self, loop: asyncio.AbstractEventLoop) -> None:
        def never_called() -> None:
            """Loops have no hook for closing, but they drop their timers then."""

        loop.call_later(math.inf, never_called, context=Context())
        finalize(never_called, self.waker.wake, _LOOP_CLOSED).atexit = False
        Thread(target=self._watch, args=[ref(loop)], name="nervix-waker", daemon=True).start()

    def _watch(self, loop_ref: ref[asyncio.AbstractEventLoop]) -> None:
        with suppress(RuntimeError):  # The loop can be closed at any point.
            while _LOOP_CLOSED not in (keys := self.waker.take(math.inf)):
                if (loop := loop_ref()) is not None:
                    loop.call_soon_threadsafe(self._dispatch, keys)
                del loop

    async def suspend(self, state: Wait) -> None:
        """Suspend the task until its wait is woken or runs out of time."""
        loop = asyncio.get_running_loop()
        future = loop.create_future()
        resume = partial(_resolve, future)
        seconds = state.remaining()
        # A loop may fire a timer early by its clock's resolution.
        timer = None if seconds == math.inf else loop.call_later(seconds + 0.001, resume)
        try:
            self.callbacks[state.key] = resume
            await future
        finally:
            self.callbacks.pop(state.key, None)
            if timer is not None:
                timer.cancel()

    def on_wake(self, key: int, callback: Callable[[], object], context: Context) -> None:
        """Run a callback after each wake-up of ``key``, until it is removed from ``callbacks``."""
        self.callbacks[key] = lambda: asyncio.get_running_loop().call_soon(
            callback, context=context
        )


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)


_dispatchers: WeakKeyDictionary[asyncio.AbstractEventLoop, _Dispatcher] = WeakKeyDictionary()


def _running_dispatcher() -> _Dispatcher:
    loop = asyncio.get_running_loop()
    dispatcher = _dispatchers.get(loop)
    if dispatcher is None or dispatcher.waker.pid != os.getpid():
        dispatcher = _dispatchers[loop] = _Dispatcher(loop)
    return dispatcher


async def wait(
    handle: Handle | None,
    function: Callable[..., CData],
    deadline: Deadline,
    *arguments: object,
    between: Callable[[], object] | None = None,
) -> None:
    """Await a call: see ``nervix_ffi._native.wait.wait``. Cancelling the task cancels the call."""
    dispatcher = _running_dispatcher()
    idle_calls = dispatcher.idle_calls
    call = idle_calls.pop() if idle_calls else Call(dispatcher.waker, next(dispatcher.keys))
    try:
        call.start(handle, function, deadline, arguments)
        while not call.poll():
            if between is not None:
                between()
            await dispatcher.suspend(call)
    except BaseException:
        try:
            call.abandon()
        finally:
            call.end()
        raise
    if call.reset() and len(idle_calls) < MAX_IDLE_CALLS:
        idle_calls.append(call)


async def pause(
    handle: Handle | None,
    deadline: Deadline,
    seconds: float = math.inf,
    *,
    until: Callable[[], object] | None = None,
    waiters: Waiters | None = None,
) -> None:
    """Wait outside the library: see ``nervix_ffi._native.wait.pause``."""
    dispatcher = _running_dispatcher()
    state = Pause(dispatcher.waker, next(dispatcher.keys))
    try:
        state.start(handle, deadline, seconds, until, waiters)
        while not state.poll():
            await dispatcher.suspend(state)
    finally:
        state.end()


def follow_log(handle: Handle) -> None:
    """Forward a session's log from the running loop, also while no call waits."""
    if handle.log is None:
        return
    dispatcher = _running_dispatcher()
    key = next(dispatcher.keys)
    token = dispatcher.waker.new_token(key)
    # The loop may outlive any number of sessions.
    log_ref = ref(handle.log, lambda _: dispatcher.callbacks.pop(key, None))

    def read() -> None:
        is_watching = False
        try:
            is_watching = (log := log_ref()) is None or log.watch(token)
        except Error:  # After a fork.
            is_watching = True
        finally:
            if not is_watching:
                dispatcher.waker.wake(key)

    dispatcher.on_wake(key, read, Context())
    dispatcher.waker.wake(key)


def watch(
    handle: Handle,
    function: Callable[..., CData],
    *arguments: object,
    on_done: Callable[[Error | None], object],
) -> None:
    """Make a call without a task. ``on_done`` runs later on the loop, in the caller's context."""
    dispatcher = _running_dispatcher()
    call = Call(dispatcher.waker, next(dispatcher.keys))
    call.start(handle, function, NO_DEADLINE, arguments)

    def resume() -> None:
        if call.key not in dispatcher.callbacks:  # It was woken twice.
            return
        failure = None
        try:
            if not call.poll():
                if call.remaining() == 0:  # The handle was closed before the call joined it.
                    call.wake()
                return
        except Error as error:
            failure = error
        del dispatcher.callbacks[call.key]
        call.end()
        on_done(failure)

    dispatcher.on_wake(call.key, resume, copy_context())
    call.wake()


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

    async def __aexit__(self, *error: object) -> None:
        await self._opened.__aexit__(*error)


def opens(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Opening[T]]:
    """Make a coroutine function's result usable in ``async with``."""

    @wraps(function)
    def wrapper(*arguments: P.args, **options: P.kwargs) -> Opening[T]:
        return Opening(function(*arguments, **options))

    return wrapper
