"""Closable native objects."""

from __future__ import annotations

from typing import Final

from nervix_ffi._native.library import CData
from nervix_ffi._native.log import Log
from nervix_ffi._native.waker import Waiters
from nervix_ffi._util.pickling import refuse_pickling
from nervix_ffi.errors import ClosedError

#: Placeholder for the call's native cancel token in the arguments of ``wait``.
TOKEN: Final = object()


class Handle:
    """A native object that can be closed. It is freed after its last call has returned."""

    __slots__ = ("_pointer", "label", "log", "waiters")

    def __init__(self, label: str, pointer: CData, log: Log | None = None) -> None:
        self.label = label
        self._pointer: CData | None = pointer
        #: The session's log, drained after each call.
        self.log = log
        #: Its pending calls.
        self.waiters = Waiters()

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
        return self._pointer is None

    def require_open(self) -> None:
        """Raise ClosedError after ``close``."""
        if self._pointer is None:
            raise ClosedError(f"the {self.label} was closed")

    def read_log(self) -> None:
        """Forward the session's new log records."""
        if self.log is not None:
            self.log.read()

    def close(self) -> None:
        """Cancel the pending calls. Thread-safe and non-blocking."""
        self._pointer = None
        self.waiters.wake()
