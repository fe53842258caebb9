"""What ends a call that waits: its timeout, or a Cancel."""

from __future__ import annotations

import math
import time
from typing import TYPE_CHECKING

from nervix_ffi._native.library import lib
from nervix_ffi._pickling import refuse_pickling
from nervix_ffi.errors import CancelledError, DeadlineError, InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: What a timeout of 0 waits, in seconds. The library ends a call whose time is over before it hands out what has arrived.
MIN_WAIT_S = 0.01

#: How often a wait outside the library checks its cancel token.
POLL_INTERVAL_S = 0.05


def _deadline(timeout: float | None, least: float = 0.0) -> float:
    """The monotonic time ``timeout`` seconds from now, infinity for None."""
    if timeout is None:
        return math.inf
    if not isinstance(timeout, (int, float)):
        raise TypeError(f"timeout is a number of seconds or None, not {type(timeout).__name__}")
    if not timeout >= 0:
        raise InvalidArgumentError(
            f"timeout is a number of seconds, 0 or more, or None for no limit; {timeout} is neither"
        )
    return time.monotonic() + max(timeout, least)


class CancelToken:
    """Ends the calls that it is given to, from any thread.

    >>> cancel = nervix_ffi.CancelToken()
    >>> cancel.trigger()
    >>> session.execute("SHOW CLUSTER STATUS;", cancel=cancel)
    Traceback (most recent call last):
    nervix_ffi.errors.CancelledError: ...

    ``CancelToken(timeout=2.5)`` also ends them with DeadlineError 2.5 seconds after it was made, so that several calls share one timeout.
    A command that was sent before goes on at the server.
    """

    def __init__(self, timeout: float | None = None) -> None:
        self._deadline = _deadline(timeout)
        #: The native tokens of the calls that wait.
        self._calls: set[CData] = set()
        #: Whether ``trigger`` was called.
        self.triggered = False

    def __reduce__(self) -> str:
        refuse_pickling("cancel token", "pass a timeout instead")

    def trigger(self) -> None:
        """Ends the calls that wait, and every later call, with CancelledError."""
        self.triggered = True
        for token in list(self._calls):
            lib.nx_cancel_trigger(token)


class Deadline:
    """The deadline of one public call, fixed when the call was made, and its Cancel."""

    __slots__ = ("cancel", "deadline")

    def __init__(
        self, timeout: float | None, cancel: CancelToken | None, least: float = 0.0
    ) -> None:
        self.cancel = cancel
        self.deadline = _deadline(timeout, least)
        if cancel is not None:
            if not isinstance(cancel, CancelToken):
                raise TypeError(f"cancel must be a nervix_ffi.Cancel, not {type(cancel).__name__}")
            self.deadline = min(self.deadline, cancel._deadline)

    @property
    def is_over(self) -> bool:
        """Whether the call has to end."""
        return self.remaining() == 0 or (self.cancel is not None and self.cancel.triggered)

    def check(self, consequence: str) -> None:
        """Raise CancelledError or DeadlineError if the call has to end."""
        if self.cancel is not None and self.cancel.triggered:
            raise CancelledError(f"cancelled: {consequence}")
        if self.remaining() == 0:
            raise DeadlineError(f"timeout: {consequence}")

    def remaining(self) -> float:
        """Seconds until the deadline, 0 when it has passed, infinity without one."""
        return max(0.0, self.deadline - time.monotonic())
