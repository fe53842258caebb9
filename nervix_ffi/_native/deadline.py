"""Deadlines and cancellation for blocking calls."""

from __future__ import annotations

import math
import time
from types import SimpleNamespace

from nervix_ffi._native.waker import Waiters
from nervix_ffi._util.pickling import refuse_pickling
from nervix_ffi.errors import CancelledError, DeadlineError, InvalidArgumentError

#: Out of the reach of freezegun, under which timeouts would never expire.
_clock = SimpleNamespace(now=time.monotonic)


def _expiry_time(timeout: float | None) -> float:
    """Return the monotonic time ``timeout`` seconds from now, or infinity for None."""
    if timeout is None:
        return math.inf
    if not isinstance(timeout, (int, float)):
        raise TypeError(
            f"timeout must be a number of seconds or None, not {type(timeout).__name__}"
        )
    if not timeout >= 0:
        raise InvalidArgumentError(
            f"timeout must be a number of seconds, 0 or more, or None for no limit; got {timeout}"
        )
    now: float = _clock.now()
    return now + timeout


class CancelToken:
    """A thread-safe token that cancels every call that receives it as ``cancel``.

    >>> cancel = nervix_ffi.CancelToken()
    >>> cancel.trigger()
    >>> session.next_event(cancel=cancel)
    Traceback (most recent call last):
    nervix_ffi.errors.CancelledError: ...

    Cancelling only ends the wait: a command that was already sent keeps running on the server. See
    the guide "Errors and recovery".

    Args:
        timeout: Seconds from now after which the calls raise DeadlineError, so that they share one
            deadline. None sets no deadline.

    Attributes:
        triggered: Whether ``trigger`` has been called.

    Raises:
        InvalidArgumentError: ``timeout`` is negative or NaN.
    """

    def __init__(self, timeout: float | None = None) -> None:
        self._expires_at = _expiry_time(timeout)
        self._waiters = Waiters()
        self.triggered = False

    def __reduce__(self) -> str:
        refuse_pickling("cancel token", "pass a timeout instead")

    def trigger(self) -> None:
        """Make all pending and future calls that use this token raise CancelledError."""
        self.triggered = True
        self._waiters.wake()


class Deadline:
    """The absolute deadline and the cancel token of one public call.

    A ``deferred`` timeout starts only when the call has made an attempt and must wait. However late
    that attempt is, it takes what is ready. The token's own deadline is never deferred.
    """

    __slots__ = ("cancel", "deferred_timeout", "expires_at")

    def __init__(
        self, timeout: float | None, cancel: CancelToken | None, *, deferred: bool = False
    ) -> None:
        self.cancel = cancel
        expires_at = _expiry_time(timeout)
        self.expires_at = math.inf if deferred else expires_at
        self.deferred_timeout = timeout if deferred else None
        if cancel is not None:
            if not isinstance(cancel, CancelToken):
                raise TypeError(
                    f"cancel must be a nervix_ffi.CancelToken, not {type(cancel).__name__}"
                )
            self.expires_at = min(self.expires_at, cancel._expires_at)

    def start(self, min_timeout: float = 0.0) -> None:
        """Start a deferred timeout, unless it has started."""
        if (timeout := self.deferred_timeout) is not None:
            self.expires_at = min(self.expires_at, _expiry_time(max(timeout, min_timeout)))
            self.deferred_timeout = None

    @property
    def expired(self) -> bool:
        """Whether the call has timed out or been cancelled."""
        return self.remaining() == 0 or (self.cancel is not None and self.cancel.triggered)

    def check(self, consequence: str) -> None:
        """Raise CancelledError if the call was cancelled, or DeadlineError if it timed out."""
        if self.cancel is not None and self.cancel.triggered:
            raise CancelledError(f"cancelled: {consequence}")
        if self.remaining() == 0:
            raise DeadlineError(f"timeout: {consequence}")

    def check_token(self, consequence: str) -> None:
        """Like ``check``, but only for the token: a timeout of 0 limits nothing but waiting."""
        if self.cancel is not None:
            Deadline(None, self.cancel).check(consequence)

    def remaining(self) -> float:
        """Return the seconds left: 0 after the deadline, and infinity without one."""
        if self.expires_at == math.inf:
            return math.inf
        now: float = _clock.now()
        return max(0.0, self.expires_at - now)


NO_DEADLINE = Deadline(None, None)
