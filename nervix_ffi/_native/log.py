"""Forward a session's log records to the ``nervix_ffi`` logger, and keep its server notices."""

from __future__ import annotations

import json
import logging
import weakref
from collections import deque
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from nervix_ffi._native.library import has_extension, lib
from nervix_ffi._native.marshal import read_text
from nervix_ffi._native.owner import Owner
from nervix_ffi._text import one_line

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

logger = logging.getLogger("nervix_ffi")

MAX_NOTICES = 1000


@dataclass(frozen=True)
class Notice:
    """An unsolicited message from the server (guide: "Logging and metrics").

    Attributes:
        level: "info", "warning" or "error".
        message: The server's text.
        kind: On ``nxel`` servers, "membership", "leadership", "cluster parameters", "runtime",
            "control plane" or "licensing".
        error_class: Why a row failed in the graph. "unavailable", "throttled", "timeout",
            "interrupted" and "internal" are transient; any other class points to the data.
        node_kind: The kind of the model in which the row failed.
        node: That model's name.
        received_at: When the notice arrived, in seconds since the Unix epoch.
    """

    level: str
    message: str
    kind: str | None = None
    error_class: str | None = None
    node_kind: str | None = None
    node: str | None = None
    received_at: float = field(default=0.0, compare=False)

    def __str__(self) -> str:
        return f"{self.level}: {one_line(self.message)}"


class Log:
    """A session's log. It has no thread: every call drains it, and so does its finalizer."""

    def __init__(self, session: CData) -> None:
        self._session = session
        self.notices: deque[Notice] = deque(maxlen=MAX_NOTICES)
        self.notices_dropped = 0
        weakref.finalize(self, _drain, session)

    def read(self) -> None:
        """Log the new records, and keep the notices among them."""
        for notice in _drain(self._session):
            self.notices_dropped += len(self.notices) == MAX_NOTICES
            self.notices.append(notice)


def _drain(session: CData) -> list[Notice]:
    out = Owner("nxx_text", lib.nxx_text_free)
    if not lib.nxx_session_records(session, out.address):
        return []
    notices = []
    for record in json.loads(read_text(out)):
        level, message, millis = record["level"], record["message"], record["unix_millis"]
        if record["notice"]:
            error = record["error"] or {}
            details = record["kind"], error.get("class"), error.get("kind"), error.get("node")
            notices.append(Notice(level, message, *details, millis / 1000))
            message = f"server notice: {message}"
        _log_at(millis, getattr(logging, level.upper()), one_line(message))
    return notices


def _log_at(unix_millis: int, level: int, message: str) -> None:
    """Log a record with the time of its event instead of the current time."""
    if logger.isEnabledFor(level):
        record = logger.makeRecord(logger.name, level, __file__, 0, "%s", (message,), None)
        record.relativeCreated += unix_millis - record.created * 1000
        record.created, record.msecs = unix_millis / 1000, unix_millis % 1000
        logger.handle(record)


def open_log(session: CData) -> Log | None:
    """Return a session's log, or None if the library keeps none."""
    return Log(session) if has_extension("nxx_session_records") else None
