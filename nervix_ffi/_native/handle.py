"""Closable native objects."""

from __future__ import annotations

from typing import Final

from nervix_ffi._native.library import CData
from nervix_ffi._native.log import Log, clear_log_frames
from nervix_ffi._native.waker import Waiters
from nervix_ffi._util.pickling import refuse_pickling
from nervix_ffi.errors import ClosedError

#: Placeholder for the call's native cancel token in the arguments of ``wait``.
TOKEN: Final = object()


class Handle:
    """A native object that can be closed. It is freed after its last call has returned."""

    __slots__ = ("_log", "_pointer", "label", "waiters")

    def __init__(self, label: str, pointer: CData, log: Log | Handle | None = None) -> None:
        self.label = label
        self._pointer: CData | None = pointer
        #: A log keeps its session connected, so a handle that is never closed borrows another's.
        self._log = log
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
    def log(self) -> Log | None:
        """The session's log, drained after each call."""
        return getattr(self._log, "log", self._log)  # type: ignore[arg-type]

    @property
    def closed(self) -> bool:
        return self._pointer is None

    def require_open(self) -> None:
        """Raise ClosedError after ``close``."""
        if self._pointer is None:
            raise ClosedError(f"the {self.label} was closed")

    def read_log(self) -> None:
        """Forward the session's new log records."""
        try:
            if (log := self.log) is not None:
                log.read()
        except BaseException:
            log = None
            clear_log_frames()
            raise

    def close(self) -> None:
        """Cancel the pending calls. Thread-safe and non-blocking."""
        self._pointer = self._log = None
        self.waiters.wake()
