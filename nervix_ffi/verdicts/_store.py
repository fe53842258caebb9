"""SQLite storage for the write journal, shared between threads and processes.

KeyboardInterrupt can arrive between any two bytecodes, so locks and transactions are held only
through context managers implemented in C. ``threading.Condition`` and ``contextmanager`` can both
be interrupted with the lock still held.
"""

from __future__ import annotations

import math
import os
import random
import sqlite3
import threading
import time
import uuid
import weakref
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass, field, fields
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import IO, Any, TypeVar

from nervix_ffi import Timestamp
from nervix_ffi._util import make_private, register_at_fork, try_lock
from nervix_ffi.errors import ClosedError, Error, InvalidArgumentError

#: How often to check for changes that send no notification, such as those of other processes.
POLL_S = 0.25

#: How long to wait for another process to unlock the file.
_BUSY_S = 30

#: Version 1 stored times in seconds, which would be misread as long expired.
_VERSION = 2

_SCHEMA = f"""
CREATE TABLE writes (
    number INTEGER PRIMARY KEY,
    batch_id TEXT NOT NULL UNIQUE,
    destination TEXT NOT NULL,
    kind TEXT NOT NULL,
    note TEXT NOT NULL,
    data BLOB NOT NULL,
    idempotent INTEGER NOT NULL,
    written_at INTEGER NOT NULL,
    expires_at INTEGER,
    state TEXT NOT NULL DEFAULT 'waiting',
    attempts INTEGER NOT NULL DEFAULT 0,
    attempted_at REAL NOT NULL DEFAULT 0, -- on the monotonic clock of the owning process
    doubt INTEGER NOT NULL DEFAULT 0, -- whether an earlier attempt may have been accepted
    code TEXT NOT NULL DEFAULT '',
    reason TEXT NOT NULL DEFAULT '',
    process TEXT, -- the owning process, or NULL if any process may claim the write
    reported INTEGER NOT NULL DEFAULT 0, -- whether the rejection reached the application
    compensation TEXT -- the process running the handler, then 'done' or 'unfinished'
);
CREATE INDEX by_state ON writes (state, destination);
CREATE INDEX by_expiry ON writes (expires_at) WHERE state = 'waiting';
CREATE INDEX unreported ON writes (number) WHERE state = 'rejected' AND reported = 0;
CREATE INDEX uncompensated ON writes (kind) WHERE state = 'rejected' AND compensation IS NULL;
CREATE TABLE processes (name TEXT NOT NULL);
PRAGMA user_version = {_VERSION}
"""

UNFINISHED = "state = 'rejected' AND compensation = 'unfinished'"
UNCOMPENSATED = "state = 'rejected' AND compensation IS NULL"
#: A write without a kind does not ask for compensation.
AWAITS_HANDLER = f"{UNCOMPENSATED} AND kind != ''"

T = TypeVar("T")


class JournalError(Error):
    """The journal file cannot be read or written. Writes recorded earlier are intact."""


@dataclass(frozen=True)
class Record:
    """A snapshot of a journalled write.

    Attributes:
        batch_id: The unique ID. For a command, this is its execution reference.
        destination: For example ``ingestor shop.till`` or ``domain shop``.
        kind: Selects the compensation handler.
        note: The application's own text.
        data: The Arrow IPC stream or the statement. Empty once the server has accepted it.
        written_at: When the write was recorded.
        expires_at: The deadline, if the write has one.
        state: ``waiting``, ``sent``, ``undetermined``, ``accepted`` or ``rejected``.
        attempts: How many times the write was sent.
        code: The machine-readable result of the last attempt.
        reason: The human-readable result. Do not match on it.
        reported: 1 once a rejection has reached ``wait`` or a listener.
        compensation: None, the ID of the process running the handler, ``done`` or ``unfinished``.
    """

    batch_id: str
    destination: str
    kind: str
    note: str
    data: bytes | str = field(repr=False)  # May contain passwords and SENSITIVE values.
    written_at: Timestamp
    expires_at: Timestamp | None
    state: str
    attempts: int
    code: str
    reason: str
    reported: int
    compensation: str | None


_RECORD_NAMES = [column.name for column in fields(Record)]
_RECORD_COLUMNS = ", ".join(_RECORD_NAMES)


def _read_record(row: tuple[Any, ...]) -> Record:
    values = dict(zip(_RECORD_NAMES, row))
    for name in ("written_at", "expires_at"):
        if values[name] is not None:
            values[name] = Timestamp(values[name])
    return Record(**values)


def read_summary(path: str, limit: int) -> tuple[dict[str, int], dict[str, list[Record]]]:
    """Read a journal without changing it or its log.

    Returns:
        The number of writes in each state, and the oldest ``limit`` writes that are undetermined,
        unfinished, unhandled, compensating, waiting and sent.
    """
    file = Path(os.path.realpath(path))
    # With mode=ro alone, SQLite would create a log for a closed journal, and leave it behind.
    options = "mode=ro" if os.path.exists(f"{file}-wal") else "mode=ro&immutable=1"
    unresolved = {
        "undetermined": "state = 'undetermined'",
        "unfinished": UNFINISHED,
        "unhandled": AWAITS_HANDLER,
        "compensating": "state = 'rejected' AND compensation NOT IN ('done', 'unfinished')",
        "waiting": "state = 'waiting'",
        "sent": "state = 'sent'",
    }
    try:
        with closing(sqlite3.connect(f"{file.as_uri()}?{options}", _BUSY_S, uri=True)) as db:
            db.execute("BEGIN")
            _check_version(db, path)
            counts = dict(db.execute("SELECT state, count(*) FROM writes GROUP BY state"))
            oldest = {}
            for name, where in unresolved.items():
                query = f"SELECT {_RECORD_COLUMNS} FROM writes WHERE {where} ORDER BY number"
                rows = db.execute(f"{query} LIMIT ?", [limit])
                oldest[name] = [_read_record(row) for row in rows]
            return counts, oldest
    except (sqlite3.Error, TypeError, ValueError) as error:  # Damage can be in names and values.
        raise JournalError(f"the journal {path} cannot be read: {error}") from error


def _check_version(db: sqlite3.Connection, path: str) -> None:
    # Other applications number their schemas too.
    tables = db.execute("SELECT name FROM sqlite_master WHERE name IN ('writes', 'processes')")
    if len(tables.fetchall()) != 2 or db.execute("PRAGMA user_version").fetchall() != [(_VERSION,)]:
        raise JournalError(f"{path} is not a journal of this version of nervix-ffi")


class Countdown:
    """The time that is left of a timeout in seconds. None never expires."""

    def __init__(self, timeout: float | None) -> None:
        if timeout is not None and not timeout >= 0:
            raise InvalidArgumentError(f"timeout must be 0 or more seconds, or None; got {timeout}")
        self._end = math.inf if timeout is None else time.monotonic() + timeout

    def remaining(self) -> float:
        return max(0.0, self._end - time.monotonic())


class JournalFile:
    """An open journal. In SQL, ``:process`` is this process and ``:now`` the time in ns."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        # Lock files are named after the journal, so every process must use the same path.
        self.path = os.path.realpath(path)
        self.process = uuid.uuid4().hex[:12]
        self.closed = False
        #: Once set, ``claim`` refuses, so that what this process releases stays released.
        self.closing = False
        #: Incremented by every ``wake``.
        self.changes = 0
        #: Called by every ``wake``.
        self.on_change: Callable[[], object] = lambda: None
        self._mutex = threading.RLock()
        self._waiters: set[SimpleQueue[None]] = set()
        self._db: sqlite3.Connection | None = None
        self._lock_file: IO[str] | None = None
        try:
            with _fork_mutex:
                _files.add(self)
                self._open()
        except BaseException as error:
            self._detach()
            if isinstance(error, OSError):
                raise JournalError(f"the journal {self.path} cannot be used: {error}") from error
            raise

    def _open(self) -> None:
        # Never open an existing database here: closing it would drop SQLite's POSIX locks.
        with suppress(FileExistsError):
            _create_private(self.path).close()
        self.atomically(lambda: self._with_db(self._ensure_schema))
        for suffix in ("", "-wal", "-shm"):
            with suppress(FileNotFoundError):
                make_private(self.path + suffix)
        self._enable_wal()
        # The kernel releases this lock however the process exits.
        self._lock_file = _create_private(self._lock_path(self.process))
        if not try_lock(self._lock_file):
            raise JournalError(f"cannot lock {self._lock_file.name}")
        self._write("INSERT INTO processes VALUES (:process)")

    def _enable_wal(self) -> None:
        # SQLite does not wait for this statement's lock, which other processes may hold too.
        countdown = Countdown(_BUSY_S)
        while True:
            try:
                self._execute("PRAGMA journal_mode = WAL")
                return
            except JournalError as error:
                # Python 3.10 reports no error code.
                is_busy = str(error.__cause__) == "database is locked"
                if not (is_busy and countdown.remaining()):
                    raise
            time.sleep(random.uniform(0, 0.01))

    def _ensure_schema(self, db: sqlite3.Connection) -> None:
        if not db.execute("SELECT 1 FROM sqlite_master").fetchall():
            for statement in _SCHEMA.split(";"):
                db.execute(statement)
        _check_version(db, self.path)

    def close(self) -> None:
        """Unregister this process and close the file."""
        if self._lock_file is not None:
            self._lock_file.close()  # Windows cannot delete an open file.
        self.forget(self.process)
        self._detach()

    def _detach(self) -> None:
        with self._mutex:
            self.closed = True
            self._disconnect()
            if self._lock_file is not None:
                self._lock_file.close()

    def _disconnect(self) -> None:
        db, self._db = self._db, None
        if db is not None:
            db.close()

    def _with_db(self, function: Callable[[sqlite3.Connection], T]) -> T:
        try:
            with self._mutex:
                if self.closed:
                    raise ClosedError(
                        "the journal was closed, or opened before a fork: open it again"
                    )
                if self._db is None:
                    self._db = sqlite3.connect(
                        self.path, timeout=_BUSY_S, isolation_level=None, check_same_thread=False
                    )
                    self._db.execute("PRAGMA synchronous = FULL")
                return function(self._db)
        except (sqlite3.Error, UnicodeDecodeError) as error:  # SQLite quotes a damaged schema.
            raise JournalError(f"the journal {self.path} cannot be used: {error}") from error

    def _execute(self, sql: str, **params: object) -> list[Any]:
        params |= {"process": self.process, "now": time.time_ns()}
        return self._with_db(lambda db: db.execute(sql, params).fetchall())

    def _write(self, sql: str, **params: object) -> bool:
        def write() -> bool:
            self._execute(sql, **params)
            return self._execute("SELECT changes()") != [(0,)]

        return self.atomically(write)

    def atomically(self, function: Callable[[], T]) -> T:
        """Run ``function`` in a durable transaction. Nested calls join the outer transaction."""

        def transact(db: sqlite3.Connection) -> T:
            if db.in_transaction:
                return function()
            before = db.total_changes
            with db:
                db.execute("BEGIN IMMEDIATE")
                result = function()
            if db.total_changes > before:
                self.wake()
            return result

        return self._with_db(transact)

    def wake(self) -> None:
        """Make every thread in ``until`` recheck its condition."""
        self.changes += 1
        self.on_change()
        for waiter in self._waiters.copy():
            waiter.put(None)

    def until(self, condition: Callable[[], T], timeout: float | None = None) -> T:
        """Wait up to ``timeout`` seconds for ``condition``, and return its last result."""
        countdown = Countdown(timeout)
        while True:
            waiter: SimpleQueue[None] = SimpleQueue()
            try:
                self._waiters.add(waiter)
                if (result := condition()) or not countdown.remaining():
                    return result
                with suppress(Empty):
                    waiter.get(timeout=min(countdown.remaining(), POLL_S))
            finally:
                self._waiters.discard(waiter)

    def add(self, **columns: object) -> None:
        """Record a waiting write."""
        self._write(
            f"INSERT INTO writes (process, written_at, {', '.join(columns)}) "
            f"VALUES (:process, :now, :{', :'.join(columns)})",
            **columns,
        )

    def remove(self, where: str, **params: object) -> None:
        self._write(f"DELETE FROM writes WHERE {where}", **params)

    def select(self, columns: str, where: str, **params: object) -> list[Any]:
        """Return a tuple of ``columns`` for each matching write."""
        return self._execute(f"SELECT {columns} FROM writes WHERE {where}", **params)

    def ids(self, where: str, **params: object) -> list[str]:
        return [batch_id for (batch_id,) in self.select("batch_id", where, **params)]

    def records(self, where: str, **params: object) -> list[Record]:
        return [_read_record(row) for row in self.select(_RECORD_COLUMNS, where, **params)]

    def change(self, changes: str, where: str, **params: object) -> bool:
        """Update the matching writes, and return whether there were any."""
        return self._write(f"UPDATE writes SET {changes} WHERE {where}", **params)

    def claim(self, changes: str, where: str, batch_id: str, **params: object) -> Record | None:
        """Update a write and return it, unless another process or thread changed it first."""

        def update() -> Record | None:
            unchanged = f"batch_id = :id AND {where}"
            if self.closing or not self.change(changes, unchanged, id=batch_id, **params):
                return None
            return self.records("batch_id = :id", id=batch_id)[0]

        return self.atomically(update)

    def _lock_path(self, process: str) -> str:
        return f"{self.path}-{process}.lock"

    def dead_processes(self) -> list[str]:
        """Return the processes that exited without closing the journal."""
        others = self._execute("SELECT name FROM processes WHERE name != :process")
        return [name for (name,) in others if not self._is_alive(name)]

    def _is_alive(self, process: str) -> bool:
        try:
            with open(self._lock_path(process)) as lock:
                return not try_lock(lock)
        except FileNotFoundError:
            return False

    def forget(self, process: str) -> None:
        """Unregister a process and delete its lock file."""
        self._write("DELETE FROM processes WHERE name = :name", name=process)
        with suppress(FileNotFoundError, PermissionError):
            os.unlink(self._lock_path(process))


def _create_private(path: str) -> IO[str]:
    return open(path, "x", opener=lambda name, flags: os.open(name, flags, 0o600))


_files: weakref.WeakSet[JournalFile] = weakref.WeakSet()
_fork_mutex = threading.RLock()


def _before_fork() -> None:
    # A child that inherits a connection believes that it holds the parent's file locks, even
    # on connections it opens later. The parent reconnects on its next query.
    _fork_mutex.acquire()
    for file in _files:
        file._mutex.acquire()
        file._disconnect()


def _after_fork() -> None:
    for file in _files:
        file._mutex.release()
    _fork_mutex.release()


def _after_fork_in_child() -> None:
    # An inherited lock file would make a dead parent look alive.
    for file in _files:
        file._detach()
    _after_fork()


register_at_fork(
    before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child
)
