"""Putting a thread or a greenlet to sleep until the core, or other Python code, wakes it."""

from __future__ import annotations

import math
import os
import select
import signal
import threading
from contextlib import suppress
from functools import partial
from types import BuiltinFunctionType
from typing import TYPE_CHECKING, Protocol

from nervix_ffi._native.library import ffi, lib
from nervix_ffi._native.marshal import call_with_outputs, check
from nervix_ffi._native.owner import Owner
from nervix_ffi._util.platform import register_at_fork
from nervix_ffi.errors import ClosedError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: Most waits end within this time, so the main thread only prepares for signals after it.
SIGNAL_DELAY_S = 0.02

#: Longer timeouts overflow in some system calls.
MAX_SLEEP_S = 86_400.0

#: How many keys are taken from the library at once.
MAX_KEYS = 64

# A socket that is full, or that the core is writing to, wakes its reader without the signal's byte.
_set_wakeup_socket = partial(signal.set_wakeup_fd, warn_on_full_buffer=False)


class Waiter(Protocol):
    """Something that waits."""

    def wake(self) -> None:
        """Make it check whether its wait is over. Safe in any thread and in signal handlers."""


class Waiters(set[Waiter]):
    """Everything that waits for one object to change. A waiter joins first, and then checks."""

    __slots__ = ()

    def wake(self) -> None:
        """Wake all of them."""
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
        self._descriptors: tuple[int, int] | None = None
        #: The signal wake-up descriptor that this waker is standing in for, if any.
        self._replaced: list[int] = []
        #: It works only in this process. Some servers fork without running Python's fork hooks.
        self.pid = os.getpid()

    def new_token(self, key: int) -> CData:
        """Return a native token whose calls never block, and queue ``key`` when they can resume."""
        token = Owner("nx_cancel", lib.nx_cancel_free)
        check(lib.nxx_cancel_with_waker(self._pointer, key, token.address))
        return token.pointer

    def wake(self, key: int = 0) -> None:
        """Queue a key."""
        lib.nxx_waker_wake(self._pointer, key)

    def take(self, seconds: float = 0.0) -> list[int]:
        """Take the queued keys. A wait for the first one blocks greenlets and signal handlers."""
        count = self._take(seconds)
        return [self._keys[index] for index in range(count)]

    def descriptors(self) -> tuple[int, int]:
        """Return a socket that is readable while keys are queued, and its other end."""
        if self._descriptors is None:
            self._descriptors = tuple(
                call_with_outputs(lib.nxx_waker_descriptors, self._pointer, out="int32_t int32_t")
            )
        return self._descriptors

    def sleep(self, seconds: float) -> None:
        """Wait for a wake-up, while signal handlers and other greenlets run. May return early."""
        if self.pid != os.getpid():
            raise ClosedError("the call was made before the fork; open a new session")
        if not isinstance(select.select, BuiltinFunctionType):  # Patched by gevent or eventlet.
            self._poll(seconds)
            self._take(0)
        elif seconds <= SIGNAL_DELAY_S or threading.get_ident() != threading.main_thread().ident:
            self._take(seconds)
        elif not self._take(SIGNAL_DELAY_S):
            self._poll_with_signals(seconds - SIGNAL_DELAY_S)
            self._take(0)

    def _take(self, seconds: float) -> int:
        return lib.nxx_waker_take(self._pointer, _milliseconds(seconds), self._keys, MAX_KEYS)

    def _poll(self, seconds: float) -> None:
        readable, _ = self.descriptors()
        try:
            _polled.add(self)
            if self.pid != os.getpid():  # A signal handler has just forked.
                return
            if hasattr(select, "poll"):  # On Unix, select() refuses descriptors above 1023.
                poller = select.poll()
                poller.register(readable, select.POLLIN)
                poller.poll(_milliseconds(seconds))
            else:
                select.select([readable], [], [], min(seconds, MAX_SLEEP_S))
        finally:
            if not self._replaced:
                _polled.discard(self)

    def _poll_with_signals(self, seconds: float) -> None:
        """Poll, and let Python's signal handler write to the socket meanwhile.

        A signal by itself ends no wait on Windows, nor anywhere if another thread receives it.
        """
        readable, writable = self.descriptors()
        # Signal handlers run after call instructions, but not while an iterator is consumed. So
        # neither step can be separated from its bookkeeping.
        install = map(_set_wakeup_socket, [writable])
        restore = map(signal.set_wakeup_fd, self._replaced)
        try:
            _polled.add(self)
            with suppress(ValueError):  # Only the main interpreter handles signals.
                self._replaced += install
            self._poll(seconds)
        finally:
            try:
                for current in [*restore]:
                    if current != writable:  # A signal handler has chosen another one.
                        signal.set_wakeup_fd(current)
            except (OSError, ValueError):  # The previous one has been closed.
                signal.set_wakeup_fd(-1)
            else:
                if self._replaced:
                    _forward_signals(readable, self._replaced[-1])
            finally:
                self._replaced.clear()
                _polled.discard(self)


def _milliseconds(seconds: float) -> int:
    return math.ceil(min(seconds, MAX_SLEEP_S) * 1000)


def _forward_signals(source: int, target: int) -> None:
    """Pass on the bytes from which event loops learn their signals. The core writes zeros."""
    if target != -1 and os.name == "posix":
        with suppress(OSError):
            os.write(target, os.read(source, 256).replace(b"\0", b""))


#: The wakers whose sockets are being polled. This also keeps a signal wake-up descriptor open.
_polled: set[Waker] = set()


def _end_inherited_polls() -> None:
    """Detach a forked child from its parent's sockets, and end the polls that it continues."""
    for waker in list(_polled):
        if waker._replaced:
            waker._replaced.clear()
            signal.set_wakeup_fd(-1)
        ended, other_end = os.pipe()
        os.write(other_end, b"\0")  # Closing is not enough: gevent defers it until its loop wakes.
        os.dup2(ended, waker.descriptors()[0], inheritable=False)
        os.close(ended)
        os.close(other_end)
    _polled.clear()


register_at_fork(after_in_child=_end_inherited_polls)
