"""The warning for a process that exits during a load, whose caller then gets no result."""

from __future__ import annotations

from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.log import logger


class ExitReport:
    """A load, as ``shutdown.exit_flush`` tracks it. Only the load itself can send its rows."""

    def __init__(self, endpoint: str) -> None:
        self.is_loading = False
        self._endpoint = endpoint

    def start_flush(self) -> None:
        pass

    def wait(self, deadline: Deadline) -> None:
        pass

    def report(self, event: str) -> None:
        if self.is_loading:
            logger.warning(
                "an unfinished load into %s %s: it may have taken rows from its source that it "
                "never sent",
                self._endpoint,
                event,
            )
