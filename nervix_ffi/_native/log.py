"""Forward a session's log records to the ``nervix_ffi`` logger, and keep its server notices."""

from __future__ import annotations

import json
import logging
import time
from collections import deque
from contextlib import suppress
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakKeyDictionary

from nervix_ffi._native.atomic import take_first
from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.marshal import check, read_text
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.waker import Waiters
from nervix_ffi._util.text import one_line
from nervix_ffi._util.times import Timestamp
from nervix_ffi.errors import Error

logger = logging.getLogger("nervix_ffi")

MAX_NOTICES = 1000

#: Whether the current code runs inside a log handler, for one of a session's records.
IN_HANDLER = ContextVar("in_handler", default=False)

#: A record of ``nxx_session_records``.
_Record = dict[str, Any]

#: The logs that exist. Unlike a WeakSet, it can be copied while another thread adds one.
_logs: WeakKeyDictionary[Log, None] = WeakKeyDictionary()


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
        received_at: When the notice arrived.
    """

    level: str
    message: str
    kind: str | None = None
    error_class: str | None = None
    node_kind: str | None = None
    node: str | None = None
    received_at: Timestamp = field(default=Timestamp(0), compare=False)

    def __str__(self) -> str:
        return f"{self.level}: {one_line(self.message)}"


class Log:
    """A session's log. Calls and the exit drain it. It does not keep the session connected."""

    def __init__(self, session: CData) -> None:
        weak = Owner("nx_session", lib.nx_session_free)
        check(lib.nxx_session_weak_handle(session, weak.address))
        self._session = weak.pointer
        self.notices: deque[Notice] = deque(maxlen=MAX_NOTICES)
        self.notices_dropped = 0
        #: The calls that wait for a notice.
        self.waiters = Waiters()
        #: Records that were taken but not logged, because a handler raised.
        self._unlogged: list[_Record] = []
        #: Records that an interrupted call had taken but not yet parsed.
        self._missed: deque[Owner] = deque()
        _logs[self] = None

    def read(self) -> None:
        """Log the new records, and keep the notices among them."""
        if self._missed or self._unlogged or lib.nxx_session_has_records(self._session):
            while self._missed:
                self._receive()
            self._receive()
            _log_records(self._unlogged)

    def watch(self, token: CData) -> bool:
        """Read, then make the next record wake a token. Return False if one has arrived already."""
        self.read()
        check(lib.nxx_session_wait_for_records(self._session, token))
        return lib.nxx_cancel_is_pending(token)

    def _receive(self) -> None:
        """Queue a set of records for logging, and their notices for reading."""
        text = take_first(self._missed) or Owner("nxx_text", lib.nxx_text_free)
        try:
            if not text and not lib.nxx_session_records(self._session, text.address):
                return
            records = json.loads(read_text(text))
            notices = [_read_notice(record) for record in records if record["notice"]]
            dropped = max(0, len(self.notices) + len(notices) - MAX_NOTICES)
        except BaseException:
            if text:
                self._missed.append(text)
            raise
        # No call separates these lines, so Ctrl-C cannot either.
        self._unlogged += records
        self.notices += notices
        self.notices_dropped += dropped
        if notices:
            self.waiters.wake()


def read_logs() -> None:
    """Log the new records of every session."""
    for reference in _logs.keyrefs():
        if (log := reference()) is not None:
            log.read()


def warn_about_batches(message: str, batches: dict[str, int]) -> None:
    """Log a ledger's warning in this thread. In the session's queue, any thread could take it."""
    now = time.time_ns() // 1_000_000
    record = {"level": "warning", "notice": False, "unix_millis": now}
    _log_record(record | {"message": message, "batches": batches})


def _read_notice(record: _Record) -> Notice:
    error = record["error"] or {}
    details = record["kind"], error.get("class"), error.get("kind"), error.get("node")
    received_at = Timestamp(record["unix_millis"] * 1_000_000)
    return Notice(record["level"], record["message"], *details, received_at)


def _log_records(unlogged: list[_Record]) -> None:
    """Empty the list into the log. If a handler raises, the rest stays in it."""
    # A private queue, or a handler that makes a call would recurse once for every record.
    queue = deque[_Record]()
    try:
        with suppress(IndexError):
            while True:
                queue.appendleft(unlogged.pop())
        while queue:
            _log_record(queue.popleft())
    finally:
        unlogged.extend(queue)


def _log_record(record: _Record) -> None:
    """Log a record with the time of its event instead of the current time."""
    level = getattr(logging, record["level"].upper())
    if logger.isEnabledFor(level):
        message = one_line(("server notice: " if record["notice"] else "") + record["message"])
        entry = logger.makeRecord(
            logger.name, level, __file__, 0, "%s", (message,), None, extra=record["batches"]
        )
        unix_millis = record["unix_millis"]
        entry.relativeCreated += unix_millis - entry.created * 1000
        entry.created, entry.msecs = unix_millis / 1000, unix_millis % 1000
        copy_context().run(_handle, entry)


def _handle(record: logging.LogRecord) -> None:
    IN_HANDLER.set(True)
    try:
        logger.handle(record)
    except Error:
        # It would pass for the error of the call that is logging, which may have succeeded.
        logging.Handler().handleError(record)
