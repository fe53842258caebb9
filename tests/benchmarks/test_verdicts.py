"""Write journal overhead, compared with an equally durable SQLite insert."""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import WriteJournal
from tests.benchmarks.support import timed
from tests.support import TIMEOUT_S, connect
from tests.support.endpoints import GRAPH, producer, rows

WRITES = 100_000


@pytest.fixture(scope="module")
def quick() -> Iterator[nervix_ffi.Producer]:
    """A producer whose batches complete at once."""
    with LoopbackNode(load=GRAPH) as node, connect(node) as session:
        yield producer(session)


@pytest.fixture
def full(tmp_path: Path) -> Path:
    """A large journal of mostly accepted writes, with a few in every other state."""
    path = tmp_path / "full.journal"
    WriteJournal(path).close()
    states = ["accepted"] * 96 + ["rejected", "undetermined", "waiting", "waiting"]
    values = ((f"write-{number}", states[number % 100], number) for number in range(WRITES))
    db = sqlite3.connect(path)
    with db:
        db.executemany(
            "INSERT INTO writes (batch_id, destination, kind, note, data, idempotent,"
            " written_at, state, attempts, attempted_at,"
            " reported)"
            " VALUES (?, 'ingestor lab.gated', 'hold', '', x'00', 0, 0, ?, 1, ?, 1)",
            values,
        )
    db.close()
    return path


@pytest.fixture
def insert(quick: nervix_ffi.Producer, tmp_path: Path) -> Iterator[Callable[[], object]]:
    """A bare insert into SQLite."""
    db = sqlite3.connect(tmp_path / "bare", isolation_level=None)
    db.execute("PRAGMA journal_mode = WAL")
    db.execute("PRAGMA synchronous = FULL")
    db.execute("CREATE TABLE writes (batch_id TEXT PRIMARY KEY, data BLOB)")
    numbers, data = itertools.count(), bytes(quick.batch(rows(1)).ipc)
    yield lambda: db.execute("INSERT INTO writes VALUES (?, ?)", [str(next(numbers)), data])
    db.close()


@pytest.mark.parametrize(
    "operation", ["send", "a journalled write", "a journalled write with its verdict"]
)
def test_write(
    compare: Callable[..., None],
    quick: nervix_ffi.Producer,
    insert: Callable[[], object],
    tmp_path: Path,
    operation: str,
) -> None:
    with WriteJournal(tmp_path / "journal") as journal:
        calls: dict[str, Callable[[], object]] = {
            "send": lambda: quick.send(rows(1), timeout=TIMEOUT_S),
            "a journalled write": lambda: journal.submit(quick, rows(1)),
            "a journalled write with its verdict": lambda: journal.submit(quick, rows(1)).wait(
                timeout=TIMEOUT_S
            ),
        }
        compare(
            operation,
            timed(calls[operation], calls=20),
            "a bare insert into SQLite",
            timed(insert, calls=20),
        )


@pytest.mark.parametrize("operation", ["a verdict", "a write", "the undetermined ones"])
def test_large_journal(
    compare: Callable[..., None], quick: nervix_ffi.Producer, full: Path, operation: str
) -> None:
    with WriteJournal(full) as journal:
        calls: dict[str, Callable[[], object]] = {
            "a verdict": lambda: journal.find("write-50000").wait(),
            "a write": lambda: journal.submit(quick, rows(1)).wait(),
            "the undetermined ones": journal.undetermined,
        }
        compare(f"{operation} of a journal of {WRITES:,}", timed(calls[operation], calls=10))
