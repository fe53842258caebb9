"""Objects of the library that can be closed, and calls that wait in them.

``wait`` makes such a call. There are two of it: ``nervix_ffi._wait`` blocks the thread, ``nervix_ffi.aio._wait`` only the task.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from nervix_ffi._library import extension, ffi, lib
from nervix_ffi._native import NULL, read_error
from nervix_ffi.errors import CancelledError, ClosedError, Error

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData
    from nervix_ffi._log import Log
    from nervix_ffi.cancel import Limit

#: Whether the library can interrupt a wait every 50 ms, so that Python runs signal handlers.
SLICES = extension("nxx_cancel_in_slices")

#: Stands for the native cancellation token among the arguments of ``wait``.
TOKEN: Final = object()


class Handle:
    """A native object. After ``close`` its calls raise ClosedError. The object is freed with the last reference to the pointer."""

    __slots__ = ("_calls", "_pointer", "log", "what")

    def __init__(self, what: str, pointer: CData, log: Log | None = None) -> None:
        self.what = what
        self._pointer: CData | None = pointer
        #: The log of its session, which is read at each call.
        self.log = log
        #: The tokens of the calls that wait in the object.
        self._calls: set[CData] = set()

    @property
    def pointer(self) -> CData:
        """The object, to be passed to the library. Raises ClosedError after ``close``."""
        pointer = self._pointer
        if pointer is None:
            raise ClosedError(f"the {self.what} was closed")
        return pointer

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return self._pointer is None

    def read_log(self) -> None:
        """Logs what is new in the session."""
        log = self.log
        if log is not None:
            log.read()

    def close(self) -> None:
        """Ends the calls that wait in the object. Never waits. Any thread may call it."""
        self._pointer = self.log = None
        for token in list(self._calls):
            lib.nx_cancel_trigger(token)


class Call:
    """A call that waits. Make it until ``is_over``, then ``end`` it."""

    __slots__ = ("_arguments", "_function", "_handle", "_owners", "_token")

    def __init__(
        self,
        handle: Handle | None,
        function: Callable[..., CData],
        limit: Limit,
        arguments: tuple[object, ...],
        token: CData,
    ) -> None:
        self._handle, self._function, self._token = handle, function, token
        self._arguments = [token if argument is TOKEN else argument for argument in arguments]
        #: Each of them can end the call.
        self._owners: list[Any] = [owner for owner in (handle, limit.cancel) if owner is not None]
        for owner in self._owners:
            owner._calls.add(token)
        if limit.cancel is not None and limit.cancel.triggered:
            self.stop()

    def is_over(self) -> bool:
        """Makes the call. False when it goes on: then make it again. Raises its error."""
        handle = self._handle
        if handle is None:
            error = self._function(*self._arguments)
        else:
            error = self._function(handle.pointer, *self._arguments)
            handle.read_log()
        if error != NULL:
            raise _failure(ffi.gc(error, lib.nx_error_free), handle)
        return not (SLICES and lib.nxx_cancel_goes_on(self._token))

    def stop(self) -> None:
        """Has the call end as soon as it is made again, with what has arrived or with CancelledError."""
        lib.nx_cancel_trigger(self._token)

    def end(self) -> None:
        """Releases the native token. A traceback may keep this object alive, and must not keep the token."""
        for owner in self._owners:
            owner._calls.discard(self._token)
        self._arguments.clear()
        del self._token, self._function


def _failure(error: CData, handle: Handle | None) -> Error:
    failure = read_error(error)
    if handle is not None and handle.closed and isinstance(failure, CancelledError):
        return ClosedError(f"the {handle.what} was closed while the call waited: {failure}")
    return failure
