"""Putting a thread or a greenlet to sleep until the core, or other Python code, wakes it."""

from __future__ import annotations

import math
import os
import select
import threading
from types import BuiltinFunctionType
from typing import Protocol

from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.marshal import call_with_outputs, check
from nervix_ffi._native.owner import Owner
from nervix_ffi._util.platform import register_at_fork
from nervix_ffi.errors import ClosedError

#: The main thread's longest sleep, and so how long a signal can wait for its handler.
SIGNAL_DELAY_S = 0.1

#: A greenlet's longest sleep while the process has no descriptor left to wake it with.
POLL_INTERVAL_S = 0.005

#: Longer timeouts overflow in some system calls.
MAX_SLEEP_S = 86_400.0

#: How many keys are taken from the library at once.
MAX_KEYS = 64


class Waiter(Protocol):
    """Something that waits."""

    def wake(self) -> None:
        """Make it check whether its wait is over. Safe in any thread and in signal handlers."""


class Waiters(set[Waiter]):
    """Everything that waits for one object to change. A waiter joins first, and then checks."""

    __slots__ = ()

    def wake(self) -> None:
        for waiter in list(self):
            waiter.wake()


class Waker:
    """A queue of wake-ups for one sleeper: a blocking call or an event loop.

    Blocking calls never share one, so a signal handler, a finalizer or another greenlet that makes
    a call of its own cannot take the wake-up of the call that it interrupted.
    """

    def __init__(self) -> None:
        waker = Owner("nxx_waker", lib.nxx_waker_free)
        check(lib.nxx_waker_new(waker.address))
        self._pointer = waker.pointer
        self._keys = ffi.new("uint64_t[]", MAX_KEYS)
        #: It works only in this process. Some servers fork without running Python's fork hooks.
        self.pid = os.getpid()

    def new_token(self, key: int) -> CData:
        """Return a native token whose calls never block, and queue ``key`` when they can resume."""
        token = Owner("nx_cancel", lib.nx_cancel_free)
        check(lib.nxx_cancel_with_waker(self._pointer, key, token.address))
        return token.pointer

    def wake(self, key: int = 0) -> None:
        lib.nxx_waker_wake(self._pointer, key)

    def take(self, seconds: float = 0.0) -> list[int]:
        """Take the queued keys. A wait for the first one blocks greenlets and signal handlers."""
        count = self._take(seconds)
        return [self._keys[index] for index in range(count)]

    def descriptor(self) -> int | None:
        """Return a socket that is readable while keys are queued, or None if none can be opened."""
        values = call_with_outputs(lib.nxx_waker_descriptor, self._pointer, out="int32_t")
        return None if values is None else int(values[0])

    def sleep(self, seconds: float) -> None:
        """Wait for a wake-up, while signal handlers and other greenlets run. May return early."""
        if self.pid != os.getpid():
            raise ClosedError("the call was made before the fork; open a new session")
        if not isinstance(select.select, BuiltinFunctionType):  # Patched by gevent or eventlet.
            self._poll(seconds)
            self._take(0)
        elif threading.get_ident() == threading.main_thread().ident:
            self._take(min(seconds, SIGNAL_DELAY_S))
        else:
            self._take(seconds)

    def _take(self, seconds: float) -> int:
        return lib.nxx_waker_take(self._pointer, _milliseconds(seconds), self._keys, MAX_KEYS)

    def _poll(self, seconds: float) -> None:
        readable = self.descriptor()
        if readable is None:
            select.select([], [], [], min(seconds, POLL_INTERVAL_S))
            return
        try:
            _polled[self] = readable
            if self.pid != os.getpid():  # A signal handler has just forked.
                return
            if hasattr(select, "poll"):  # On Unix, select() refuses descriptors above 1023.
                poller = select.poll()
                poller.register(readable, select.POLLIN)
                poller.poll(_milliseconds(seconds))
            else:
                select.select([readable], [], [], min(seconds, MAX_SLEEP_S))
        finally:
            _polled.pop(self, None)


def _milliseconds(seconds: float) -> int:
    return math.ceil(min(seconds, MAX_SLEEP_S) * 1000)


#: The sockets that greenlets are polling.
_polled: dict[Waker, int] = {}


def _end_inherited_polls() -> None:
    """Detach a forked child from its parent's sockets, and end the polls that it continues."""
    while _polled:
        ended, other_end = os.pipe()
        os.write(other_end, b"\0")  # Closing is not enough: gevent defers it until its loop wakes.
        os.dup2(ended, _polled.popitem()[1], inheritable=False)
        os.close(ended)
        os.close(other_end)


register_at_fork(after_in_child=_end_inherited_polls)
