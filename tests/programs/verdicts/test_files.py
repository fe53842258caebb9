"""Journal file errors, and the inspection command."""

from __future__ import annotations

import logging
import re
import sqlite3
import subprocess
import sys
import threading
import time
from contextlib import closing
from datetime import datetime, timezone
from pathlib import Path
from unittest.mock import Mock

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import JournalError, WriteJournal, WriteUndetermined, _journal, _store
from nervix_ffi.verdicts.__main__ import main
from tests.programs.verdicts.helpers import rejection, resume, suspend
from tests.support import TIMEOUT_S, BackgroundCall, eventually, full_disk, wait
from tests.support.endpoints import override_reply, rows
from tests.support.programs import run_python

COLUMNS = {
    "batch_id": "a",
    "destination": "",
    "kind": "",
    "note": b"seat A1",
    "data": "",
    "idempotent": False,
}


@pytest.mark.unix
def test_full_disk_refuses_write(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    before = journal.submit(quick, rows(1))
    before.wait(timeout=TIMEOUT_S)
    with full_disk(after=100_000), pytest.raises(JournalError) as caught:
        journal.submit(quick, [{"id": 2, "note": "x" * 200_000}])
    assert isinstance(caught.value.__cause__, sqlite3.OperationalError)
    before.wait(timeout=0)
    journal.submit(quick, rows(3)).wait(timeout=TIMEOUT_S)
    assert node.counts()["batches"]["received"] == 2


@pytest.mark.unix
def test_outcome_is_saved_after_disk_recovers(
    node: LoopbackNode,
    quick: nervix_ffi.Producer,
    journal: WriteJournal,
    caplog: pytest.LogCaptureFixture,
) -> None:
    node.control("delay", kind="SubmitBatchRequest", when="after")
    write = journal.submit(quick, rows(1))
    wait(node, held=1)
    with full_disk(after=1), caplog.at_level(logging.ERROR):
        node.control("release")
        eventually(lambda: "JournalError" in caplog.text)
    write.wait(timeout=TIMEOUT_S)


def test_corrupt_file_is_left_untouched(path: Path) -> None:
    path.write_bytes(b"no journal at all, but notes on something else" * 100)
    before = path.read_bytes()
    with pytest.raises(JournalError, match=path.name) as caught:
        WriteJournal(path)
    assert type(caught.value.__cause__) is sqlite3.DatabaseError
    assert path.read_bytes() == before
    assert list(path.parent.iterdir()) == [path]


@pytest.mark.parametrize("version", [1, 99])
def test_other_version_is_left_untouched(path: Path, version: int) -> None:
    WriteJournal(path).close()
    db = sqlite3.connect(path)
    db.execute(f"PRAGMA user_version = {version}")
    db.close()
    before = path.read_bytes()
    with pytest.raises(JournalError, match=path.name) as caught:
        WriteJournal(path)
    assert caught.value.__cause__ is None
    assert path.read_bytes() == before


@pytest.mark.parametrize("version", [0, 2])
def test_foreign_database_is_left_untouched(path: Path, version: int) -> None:
    with closing(sqlite3.connect(path)) as db:
        db.executescript(f"CREATE TABLE customers (name TEXT); PRAGMA user_version = {version}")
    before = path.read_bytes(), path.stat().st_mode
    with pytest.raises(JournalError, match=path.name) as caught:
        WriteJournal(path)
    assert caught.value.__cause__ is None
    assert (path.read_bytes(), path.stat().st_mode) == before
    assert list(path.parent.iterdir()) == [path]


def test_opening_waits_for_the_lock_that_enables_wal(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another process writes just after this one has created the schema."""
    other = sqlite3.connect(":memory:")

    def lock(_: str) -> None:
        if not other.in_transaction:
            other.execute("ATTACH ? AS journal", [str(path)])
            other.execute("BEGIN IMMEDIATE")

    monkeypatch.setattr(_store, "make_private", lock)
    monkeypatch.setattr(_store.random, "uniform", lambda *_: other.close() or 0)
    WriteJournal(path).close()


def test_closed_journal_raises(path: Path) -> None:
    journal = WriteJournal(path)
    journal.close()
    with pytest.raises(nervix_ffi.ClosedError):
        journal.undetermined()
    journal.close()


def test_no_full_table_scans(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    seen: set[str] = set()
    journal.deadlines_enforced = True
    journal.on_rejected(lambda _: None)
    journal.add_compensation("hold", lambda _: None)
    # With the mutex, or this could deadlock with a traced statement of the journal's threads.
    journal._file._with_db(lambda db: db.set_trace_callback(seen.add))
    journal._housekeeping()
    override_reply(node, "SubmitBatchRequest", "SchemaMismatch")
    rejection(journal.submit(quick, rows(1), kind="hold"))
    suspend(node, quick)
    waiting = journal.submit(quick, rows(2))
    resume(node, quick)
    waiting.wait(timeout=TIMEOUT_S)
    eventually(
        lambda: not journal.pending() and not journal.undetermined() and not journal.unfinished()
    )
    journal._file._with_db(lambda db: db.set_trace_callback(None))
    plans = {
        statement: str(journal._file._execute(f"EXPLAIN QUERY PLAN {statement}"))
        for statement in seen
        if statement.startswith(("SELECT", "UPDATE")) and " writes " in statement
    }
    assert len(plans) > 15
    assert [statement for statement, plan in plans.items() if "SCAN writes" in plan] == []


def test_cli_lists_unresolved_writes(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal, path: Path
) -> None:
    override_reply(node, "SubmitBatchRequest", "OwnerLost")
    lost = journal.submit(quick, rows(1), kind="hold", note="seat A1\n\x1b[31m")
    with pytest.raises(WriteUndetermined):
        lost.wait(timeout=TIMEOUT_S)
    suspend(node, quick)
    waiting = journal.submit(quick, rows(2))

    def printed(file: Path) -> subprocess.CompletedProcess[str]:
        return run_python("-m", "nervix_ffi.verdicts", str(file))

    run = printed(path)
    assert (run.returncode, run.stderr) == (0, "")
    assert run.stdout.startswith("1 undetermined, 1 waiting\n")
    assert lost.batch_id in run.stdout
    assert re.search(r"outcome_unknown: .*OUTCOME_UNKNOWN OWNER_LOST", run.stdout)
    assert "\x1b" not in run.stdout
    assert waiting.batch_id in run.stdout
    assert waiting.record.state == "waiting", "inspection must be read-only"
    missing = printed(path.parent / "missing")
    assert (missing.returncode, missing.stdout) == (1, "")
    assert not (path.parent / "missing").exists()


def list_journal(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the listing, and check that it changes and creates no file."""
    monkeypatch.setattr(sys, "argv", ["verdicts", str(path)])
    before = {file: file.read_bytes() for file in path.parent.iterdir()}
    try:
        main()
    finally:
        assert {file: file.read_bytes() for file in path.parent.iterdir()} == before


@pytest.mark.parametrize("content", ["empty", "text", "database", "truncated", "schema", "value"])
def test_cli_refuses_other_files(path: Path, monkeypatch: pytest.MonkeyPatch, content: str) -> None:
    path.write_text("not a journal\n" * (content == "text"))
    if content == "database":
        with closing(sqlite3.connect(path)) as db:
            db.execute("CREATE TABLE writes (name TEXT)")
    if content == "truncated":
        WriteJournal(path).close()
        path.write_bytes(path.read_bytes()[:5000])
    if content == "schema":
        WriteJournal(path).close()
        path.write_bytes(path.read_bytes().replace(b"CREATE INDEX", b"CREATE INDE\xff"))
        with pytest.raises(JournalError):
            WriteJournal(path)
    if content == "value":
        with closing(_store.JournalFile(path)) as file:
            file.add(**COLUMNS, expires_at="soon")
    with pytest.raises(SystemExit, match=rf"\A.*{path.name}.*\Z"):
        list_journal(path, monkeypatch)


@pytest.mark.parametrize("count", [0, 20, 21])
def test_cli_lists_the_oldest_writes(
    node: LoopbackNode,
    quick: nervix_ffi.Producer,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    count: int,
) -> None:
    path = tmp_path / "50% of #1.journal"
    suspend(node, quick)
    with WriteJournal(path) as journal:
        ids = [journal.submit(quick, rows(number)).batch_id for number in range(count)]
    list_journal(path, monkeypatch)
    summary, *lines = capsys.readouterr().out.splitlines()
    assert summary == (f"{count} waiting" if count else "no writes")
    assert [line.split()[0] for line in lines[2:]] == ids[:20] + ["and"] * (count > 20)


@pytest.mark.parametrize("compensation", ["a dead process", "unfinished", "done"])
def test_cli_lists_compensations_that_did_not_finish(
    path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    compensation: str,
) -> None:
    with closing(_store.JournalFile(path)) as file:
        file.add(**COLUMNS, state="rejected", compensation=compensation)
    list_journal(path, monkeypatch)
    assert ("seat A1" in capsys.readouterr().out) is (compensation != "done")


def test_every_commit_is_synced(journal: WriteJournal) -> None:
    assert journal._file._execute("PRAGMA synchronous") == [(2,)]  # FULL


def test_prune_deletes_only_accepted_writes(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    kept = ["waiting", "sent", "undetermined", "rejected"]
    suspend(node, quick)
    for state in [*kept, "accepted"]:
        write = journal.submit(quick, rows(1))
        changes = "state = :state, process = NULL"
        journal._file.change(changes, "batch_id = :id", state=state, id=write.batch_id)
    journal.prune(datetime.max.replace(tzinfo=timezone.utc))
    assert [record.state for record in journal._file.records("TRUE ORDER BY number")] == kept


def test_commit_wakes_waiters_at_once(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_store, "POLL_S", 10 * TIMEOUT_S)
    checked = threading.Event()
    with closing(_store.JournalFile(path)) as file:

        def is_written() -> bool:
            ids = file.ids("TRUE")
            checked.set()
            return bool(ids)

        waiting = BackgroundCall(lambda: file.until(is_written))
        assert checked.wait(TIMEOUT_S)
        file.add(**COLUMNS)
        assert waiting.result()


def test_reads_the_format_of_earlier_runs(journal: WriteJournal) -> None:
    assert journal._file._execute("PRAGMA user_version") == [(2,)]


def test_each_new_error_is_logged_once(
    journal: WriteJournal, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = Mock()
    monkeypatch.setattr(_journal, "time", Mock(wraps=time, sleep=pauses))
    for message in "bbca":
        journal._attempt(Mock(side_effect=OSError(message)))
    logged = [record.exc_info for record in caplog.records if "will retry" in record.getMessage()]
    assert [str(info[1]) for info in logged if info] == list("bca")
    assert pauses.call_count == 4


def test_cli_needs_exactly_one_file(journal: WriteJournal, monkeypatch: pytest.MonkeyPatch) -> None:
    for arguments in ([], [journal.path] * 2, [f"{journal.path}.missing"]):
        monkeypatch.setattr(sys, "argv", ["verdicts", *arguments])
        with pytest.raises(SystemExit, match="usage"):
            main()
