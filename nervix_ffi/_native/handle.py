"""Closable native objects, and the blocking calls that both ``_wait`` modules make on them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from nervix_ffi._native.library import has_extension, lib
from nervix_ffi._native.marshal import check
from nervix_ffi._pickling import refuse_pickling
from nervix_ffi.errors import CancelledError, ClosedError, Error

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData
    from nervix_ffi._native.deadline import Deadline
    from nervix_ffi._native.log import Log

#: Whether a call can return while it is still pending, to be resumed later.
SLICES = has_extension("nxx_cancel_in_slices")

#: Placeholder for the call's native cancel token in the arguments of ``wait``.
TOKEN: Final = object()


class Handle:
    """A native object that can be closed. It is freed after its last call has returned."""

    __slots__ = ("_calls", "_pointer", "label", "log")

    def __init__(self, label: str, pointer: CData, log: Log | None = None) -> None:
        self.label = label
        self._pointer: CData | None = pointer
        #: The session's log, drained after each call.
        self.log = log
        #: The tokens of its pending calls.
        self._calls: set[CData] = set()

    def __reduce__(self) -> str:
        refuse_pickling(self.label)

    @property
    def pointer(self) -> CData:
        """The native pointer. Raises ClosedError after ``close``."""
        pointer = self._pointer
        if pointer is None:
            raise ClosedError(f"the {self.label} was closed")
        return pointer

    @property
    def closed(self) -> bool:
        """Whether ``close`` was called."""
        return self._pointer is None

    def read_log(self) -> None:
        """Forward the session's new log records."""
        log = self.log
        if log is not None:
            log.read()

    def close(self) -> None:
        """Cancel the pending calls. Thread-safe and non-blocking."""
        self._pointer = self.log = None
        for token in list(self._calls):
            lib.nx_cancel_trigger(token)


class Call:
    """A blocking call. Poll ``poll`` until it returns True, then call ``end``."""

    __slots__ = ("_arguments", "_function", "_handle", "_owners", "_token")

    def __init__(
        self,
        handle: Handle | None,
        function: Callable[..., CData],
        deadline: Deadline,
        arguments: tuple[object, ...],
        token: CData,
    ) -> None:
        self._handle, self._function, self._token = handle, function, token
        self._arguments = [token if argument is TOKEN else argument for argument in arguments]
        #: The objects that can cancel the call.
        self._owners: list[Any] = [
            owner for owner in (handle, deadline.cancel) if owner is not None
        ]
        for owner in self._owners:
            owner._calls.add(token)
        if deadline.cancel is not None and deadline.cancel.triggered:
            self.stop()

    def poll(self) -> bool:
        """Start or resume the call. Return False while it is pending, and raise if it fails."""
        handle = self._handle
        try:
            if handle is None:
                error_ptr = self._function(*self._arguments)
            else:
                error_ptr = self._function(handle.pointer, *self._arguments)
                handle.read_log()
            check(error_ptr)
        except Error as error:
            # The frames below this one would keep the native object alive after ``close``.
            error.__traceback__ = None
            if isinstance(error, CancelledError) and handle is not None and handle.closed:
                message = f"the {handle.label} was closed while the call waited: {error}"
                raise ClosedError(message) from None
            raise error
        return not (SLICES and lib.nxx_cancel_is_pending(self._token))

    def stop(self) -> None:
        """Cancel the call. It still returns a result that has already arrived."""
        lib.nx_cancel_trigger(self._token)

    def abandon(self) -> None:
        """Cancel a pending call and resume it once, so that it writes a result that has arrived."""
        if SLICES and lib.nxx_cancel_is_pending(self._token):
            self.stop()
            with suppress(Error):
                self.poll()

    def end(self) -> None:
        """Release the native token now, because a traceback may keep this object alive."""
        for owner in self._owners:
            owner._calls.discard(self._token)
        self._arguments.clear()
        del self._token, self._function
