"""The file of a write journal, and the processes that share it."""

from __future__ import annotations

import fcntl
import math
import os
import sqlite3
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple, TypeVar

from nervix_ffi.errors import ClosedError, Error

#: Seconds between two looks at what other processes did.
LOOK = 0.25

_VERSION = 1

_SCHEMA = f"""
CREATE TABLE writes (
    number INTEGER PRIMARY KEY,
    batch_id TEXT NOT NULL UNIQUE,
    destination TEXT NOT NULL,
    kind TEXT NOT NULL,
    note TEXT NOT NULL,
    data BLOB NOT NULL,
    idempotent INTEGER NOT NULL,
    written_at REAL NOT NULL,
    expires_at REAL,
    state TEXT NOT NULL,
    attempts INTEGER NOT NULL,
    attempted_at REAL NOT NULL,
    doubt INTEGER NOT NULL DEFAULT 0, -- whether an earlier attempt may have been accepted
    code TEXT NOT NULL DEFAULT '',
    reason TEXT NOT NULL DEFAULT '',
    process TEXT, -- the process that looks after the write, or NULL when any may
    reported INTEGER NOT NULL DEFAULT 0, -- whether the program was told that the write was rejected
    compensation TEXT -- the process whose handler runs, then 'done' or 'unfinished'
);
CREATE INDEX by_state ON writes (state, destination);
CREATE INDEX by_expiry ON writes (expires_at) WHERE state = 'waiting';
CREATE INDEX unreported ON writes (number) WHERE state = 'rejected' AND reported = 0;
CREATE INDEX uncompensated ON writes (kind) WHERE state = 'rejected' AND compensation IS NULL;
CREATE TABLE processes (name TEXT NOT NULL);
PRAGMA user_version = {_VERSION}
"""

T = TypeVar("T")


class JournalError(Error):
    """The file of a journal cannot be read or written. What it held is still there, and a write that raised this was not sent."""


class Record(NamedTuple):
    """What a journal holds of a write. Times are seconds since 1970.

    ``destination`` is where the write goes, for example ``ingestor shop.till``. ``data`` is the batch as an Arrow IPC stream, or the
    command. It is empty once the write was accepted. ``state`` is one of these:

    * waiting: it will be sent as soon as that is possible
    * sent: it has no outcome yet
    * undetermined: it may have been accepted, and a person has to find out
    * accepted or rejected: this never changes
    """

    batch_id: str
    destination: str
    kind: str
    note: str
    data: bytes | str
    written_at: float
    expires_at: float | None
    state: str
    attempts: int
    code: str
    reason: str
    reported: int
    compensation: str | None


class JournalFile:
    """An open journal. In its SQL conditions, ``:process`` is this process, and ``:now`` is the time."""

    def __init__(self, path: str) -> None:
        self.path = path
        #: Protects the database, and wakes threads when it has changed.
        self.changed = threading.Condition()
        self.changes = 0
        self.process = uuid.uuid4().hex[:12]
        self._owner: int | None = os.getpid()
        with self._use():
            self._db = sqlite3.connect(
                path, timeout=30, isolation_level=None, check_same_thread=False
            )
        try:
            self._open()
        except BaseException:
            self._db.close()
            raise

    def _open(self) -> None:
        with self.step() as db:
            if not db.execute("SELECT 1 FROM sqlite_master").fetchone():
                for statement in _SCHEMA.split(";"):
                    db.execute(statement)
            elif db.execute("PRAGMA user_version").fetchone() != (_VERSION,):
                raise JournalError(
                    f"{self.path} is the journal of a newer nervix-ffi, or a database of another program"
                )
        with self._use():
            self._db.execute("PRAGMA journal_mode = WAL")
            self._db.execute("PRAGMA synchronous = FULL")
        # Locked until this process ends, whatever ends it.
        self._lock = open(self._lock_path(self.process), "x")  # noqa: SIM115
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        with self.step() as db:
            db.execute("INSERT INTO processes VALUES (?)", [self.process])

    def close(self) -> None:
        """Leaves the file to other processes, and to the next run."""
        self.forget(self.process)
        with self._use():
            self._owner = None
            self._db.close()
            self._lock.close()

    @contextmanager
    def _use(self) -> Iterator[None]:
        if os.getpid() != self._owner:
            raise ClosedError("the journal was closed, or opened before a fork: open it again")
        try:
            with self.changed:
                yield
        except sqlite3.Error as failure:
            raise JournalError(f"the journal {self.path} cannot be used: {failure}") from failure

    @contextmanager
    def step(self) -> Iterator[sqlite3.Connection]:
        """A change of the file, which is on disk at the end of the block. A step inside of another one is a part of that."""
        with self._use():
            if self._db.in_transaction:
                yield self._db
                return
            changes = self._db.total_changes
            with self._db:
                self._db.execute("BEGIN IMMEDIATE")
                yield self._db
            if self._db.total_changes > changes:
                self.wake()

    def wake(self) -> None:
        """Has every thread look again."""
        with self.changed:
            self.changes += 1
            self.changed.notify_all()

    def until(self, condition: Callable[[], T], timeout: float | None = None) -> T:
        """Waits until a condition holds, or for ``timeout`` seconds. Returns what the condition returned last."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        with self.changed:
            while not (found := condition()) and (left := deadline - time.monotonic()) > 0:
                self.changed.wait(min(left, LOOK))
            return found

    def add(self, **columns: object) -> None:
        """Stores a new write. It wakes no thread."""
        columns |= {"process": self.process, "written_at": time.time(), "attempted_at": time.time()}
        with self._use():
            self._db.execute(
                f"INSERT INTO writes ({', '.join(columns)}) VALUES (:{', :'.join(columns)})",
                columns,
            )

    def remove(self, where: str, **values: object) -> None:
        """Removes the writes for which an SQL condition holds."""
        with self.step() as db:
            db.execute(f"DELETE FROM writes WHERE {where}", values)

    def records(self, where: str, **values: object) -> list[Record]:
        """The writes for which an SQL condition holds."""
        with self._use():
            found = self._db.execute(
                f"SELECT {', '.join(Record._fields)} FROM writes WHERE {where}", self._named(values)
            )
            return [Record(*row) for row in found]

    def change(self, changes: str, where: str, **values: object) -> bool:
        """Changes the writes for which an SQL condition holds. False when there is none."""
        with self.step() as db:
            return (
                db.execute(
                    f"UPDATE writes SET {changes} WHERE {where}", self._named(values)
                ).rowcount
                > 0
            )

    def _named(self, values: dict[str, object]) -> dict[str, object]:
        return {"process": self.process, "now": time.time(), **values}

    def _lock_path(self, process: str) -> str:
        return f"{self.path}-{process}.lock"

    def ended(self) -> list[str]:
        """The processes that have ended, and whose writes nobody looks after."""
        with self._use():
            others = self._db.execute(
                "SELECT name FROM processes WHERE name != ?", [self.process]
            ).fetchall()
        return [name for (name,) in others if self._has_ended(name)]

    def _has_ended(self, process: str) -> bool:
        try:
            with open(self._lock_path(process)) as lock:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        except FileNotFoundError:
            pass
        return True

    def forget(self, process: str) -> None:
        """Forgets a process that has ended."""
        with self.step() as db:
            db.execute("DELETE FROM processes WHERE name = ?", [process])
        with suppress(FileNotFoundError):
            os.unlink(self._lock_path(process))
