"""A thread that is safe to wait for under Ctrl-C."""

from __future__ import annotations

import threading
from collections.abc import Callable


class Thread(threading.Thread):
    """A daemon thread whose ``join`` can be interrupted, and then called again.

    Before Python 3.13, an interrupt inside ``threading.Thread.join`` or ``is_alive`` marks a
    running thread as finished for good.
    """

    def __init__(self, name: str, function: Callable[..., object], *arguments: object) -> None:
        super().__init__(target=function, args=arguments, name=name, daemon=True)
        self._returned = threading.Event()

    def run(self) -> None:
        try:
            super().run()
        finally:
            self._returned.set()

    def join(self, timeout: float | None = None) -> None:
        """Wait for the function to return, unless the thread does not run in this process."""
        if self in threading.enumerate() and self._returned.wait(timeout):
            super().join()
