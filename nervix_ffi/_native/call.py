"""The state of a wait. Both ``wait`` modules poll it, and sleep on its waker in between."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress

from nervix_ffi._native.deadline import NO_DEADLINE, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.log import Log
from nervix_ffi._native.marshal import NULL, check
from nervix_ffi._native.waker import Waiters, Waker
from nervix_ffi.errors import CancelledError, ClosedError, Error, InterruptedReadError


class Wait:
    """A wait that a deadline, a cancel token or the closing of a handle can end."""

    __slots__ = ("_deadline", "_handle", "_joined", "_log", "key", "token", "waker")

    def __init__(self, waker: Waker, key: int = 0) -> None:
        self.waker = waker
        self.key = key
        self.token = NULL
        self._deadline = NO_DEADLINE
        self._handle: Handle | None = None
        self._log: Log | None = None
        self._joined: list[Waiters] = []

    def wake(self) -> None:
        """End the current or the next sleep."""
        self.waker.wake(self.key)

    def remaining(self) -> float:
        """Return the seconds to sleep, unless it is woken."""
        return 0.0 if self._is_cancelled() else self._deadline.remaining()

    def end(self) -> None:
        """Let go of every native object now, because a traceback may keep this one alive."""
        self.token = NULL
        self._leave()

    def _is_cancelled(self) -> bool:
        cancel = self._deadline.cancel
        if cancel is not None and cancel.triggered:
            return True
        return self._handle is not None and self._handle.closed

    def _join(self) -> None:
        if self._handle is not None:
            self._joined.append(self._handle.waiters)
        if self._deadline.cancel is not None:
            self._joined.append(self._deadline.cancel._waiters)
        for waiters in self._joined:
            waiters.add(self)

    def _leave(self) -> None:
        for waiters in self._joined:
            waiters.discard(self)
        self._joined.clear()
        self._deadline = NO_DEADLINE
        self._handle = self._log = None


class Call(Wait):
    """A call of the library that may have to wait. After ``reset``, it can make another one."""

    __slots__ = ("_arguments", "_function", "_is_stopped")

    def __init__(self, waker: Waker, key: int = 0) -> None:
        super().__init__(waker, key)
        self.token = self._new_token()
        self._function: Callable[..., CData] = _no_function
        self._arguments: list[object] = []
        self._is_stopped = False

    def start(
        self,
        handle: Handle | None,
        function: Callable[..., CData],
        deadline: Deadline,
        arguments: tuple[object, ...],
    ) -> None:
        """Choose the call. The arguments are those of ``wait``."""
        self._arguments += [self.token if value is TOKEN else value for value in arguments]
        if handle is not None:
            self._arguments.insert(0, handle.pointer)
            self._log = handle.log
        self._handle = handle
        self._function = function
        self._deadline = deadline

    def poll(self) -> bool:
        """Make or resume the call. Return False while it is pending, and raise if it fails."""
        if self._is_cancelled():
            self._stop(lib.nx_cancel_trigger)
        elif self._deadline.remaining() == 0:
            self._stop(lib.nxx_cancel_expire)
        try:
            self._invoke()
        except InterruptedReadError:
            # It is reported only once, so a log handler must not replace it. The next call logs.
            self._log = None
            raise
        finally:
            if self._log is not None:
                self._log.read()
        if not lib.nxx_cancel_is_pending(self.token):
            return True
        if not self._joined:
            self._deadline.start()
            self._join()
        return False

    def abandon(self) -> None:
        """Cancel a pending call and resume it once, so that it writes a result that has arrived."""
        if lib.nxx_cancel_is_pending(self.token):
            self._stop(lib.nx_cancel_trigger)
            with suppress(Error):
                self._invoke()

    def reset(self) -> bool:
        """Forget a call that succeeded, and return whether the token can serve another."""
        self._leave()
        return not self._is_stopped

    def _new_token(self) -> CData:
        return self.waker.new_token(self.key)

    def _stop(self, stop: Callable[[CData], None]) -> None:
        self._is_stopped = True
        stop(self.token)

    def _invoke(self) -> None:
        try:
            check(self._function(*self._arguments))
        except Error as error:
            # The frames below this one would keep the native object alive after ``close``.
            error.__traceback__ = None
            handle = self._handle
            if isinstance(error, CancelledError) and handle is not None and handle.closed:
                # A command's advice, to run it again, would not work on a closed session.
                detail = "" if error._problem else f": {error}"
                message = f"the {handle.label} was closed while the call waited{detail}"
                raise ClosedError(message) from None
            raise error

    def _leave(self) -> None:
        self._arguments.clear()
        self._function = _no_function
        super()._leave()


def _no_function() -> CData:
    return NULL


class Pause(Wait):
    """A wait for time to pass, or for a change in Python's state."""

    __slots__ = ("_timer", "_until")

    def start(
        self,
        handle: Handle | None,
        deadline: Deadline,
        seconds: float,
        until: Callable[[], object] | None,
        waiters: Waiters | None,
    ) -> None:
        """Choose what to wait for. The arguments are those of ``pause``."""
        self._handle = handle
        self._log = None if handle is None else handle.log
        self._deadline = deadline
        self._timer = NO_DEADLINE if seconds == math.inf else Deadline(seconds, None)
        self._until = until
        if waiters is not None:
            self._joined.append(waiters)
        if self._log is not None:
            self.token = self.waker.new_token(self.key)
            self._joined.append(self._log.waiters)
        self._join()

    def poll(self) -> bool:
        """Return whether the wait is over."""
        if self._log is not None and not self._log.watch(self.token):
            self.wake()
        return self.remaining() == 0 or (self._until is not None and bool(self._until()))

    def remaining(self) -> float:
        return min(super().remaining(), self._timer.remaining())
