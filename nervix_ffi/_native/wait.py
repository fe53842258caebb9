"""Waits that block a thread. ``aio/_wait.py`` has the same functions for asyncio."""

from __future__ import annotations

import math
import os
from collections.abc import Callable

from nervix_ffi._native.call import Call, Pause
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.handle import Handle
from nervix_ffi._native.library import CData, library
from nervix_ffi._native.waker import Waiters, Waker

__all__ = ["follow_log", "pause", "wait"]

#: Bounds the descriptors that a burst of concurrent calls leaves open.
MAX_IDLE_CALLS = 16

#: Reusing calls saves creating a native token and a waker for each.
_idle_calls: list[Call] = []


def _take_call() -> Call:
    try:
        while (call := _idle_calls.pop()).waker.pid != os.getpid():
            pass
    except IndexError:
        return Call(Waker())
    return call


def wait(
    handle: Handle | None,
    function: Callable[..., CData],
    deadline: Deadline,
    *arguments: object,
    between: Callable[[], object] | None = None,
) -> None:
    """Call a blocking function of the library, and forward the session's log meanwhile.

    The library never calls back, so no call is made from one of its Tokio threads (B-5).

    Args:
        handle: The object to pass as the first argument, if any. Closing it ends the call.
        function: The C function.
        deadline: The deadline and the cancel token.
        *arguments: The other arguments, with TOKEN in place of the native token.
        between: Called before each sleep, so also after each wake-up that leaves the call pending.
            Another library never calls it.
    """
    call = _take_call()
    try:
        call.start(handle, function, deadline, arguments)
        while not call.poll():
            if between is not None:
                between()
            call.waker.sleep(call.remaining())
    except BaseException:
        try:
            call.abandon()
        finally:
            call.end()
        raise
    if call.reset() and len(_idle_calls) < MAX_IDLE_CALLS:
        _idle_calls.append(call)


def pause(
    handle: Handle | None,
    deadline: Deadline,
    seconds: float = math.inf,
    *,
    until: Callable[[], object] | None = None,
    waiters: Waiters | None = None,
) -> None:
    """Wait outside the library, and forward the session's log meanwhile.

    Args:
        handle: An object whose closing ends the wait.
        deadline: Ends the wait, without raising.
        seconds: The longest time to wait.
        until: Ends the wait when it returns true. It is called after each wake-up.
        waiters: The set that is woken when the result of ``until`` may have changed. A notice
            wakes the wait too.
    """
    state = Pause(Waker())
    try:
        state.start(handle, deadline, seconds, until, waiters)
        while not state.poll():
            state.waker.sleep(state.remaining())
    finally:
        state.end()


def follow_log(handle: Handle) -> None:
    """Do nothing. Between blocking calls, no thread is there to forward a session's log."""


if not library().bundled:
    from nervix_ffi._adapter.calls import wait
