"""Crash recovery, and journals shared between processes."""

from __future__ import annotations

import sqlite3
from collections import Counter
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import WriteJournal
from tests.programs.verdicts.helpers import resume, suspend
from tests.support import TIMEOUT_S, connect, eventually, expect_line, finish
from tests.support.endpoints import count_forbidden_resends, override_reply, producer, rows
from tests.support.programs import program, run_python, start_python

PROGRAM = program("programs/verdicts/journal_crash")


def noted(path: Path, kind: str) -> list[str]:
    """Return the batch ids that the program logged."""
    file = Path(f"{path}.{kind}")
    return file.read_text().split() if file.exists() else []


def read_records(path: Path) -> dict[str, tuple[str, str, int, str | None]]:
    """Return each write's state, code, reported flag and compensation status."""
    db = sqlite3.connect(path)
    try:
        rows = db.execute(
            "SELECT batch_id, state, code, reported, compensation FROM writes"
        ).fetchall()
    except sqlite3.OperationalError:
        rows = []  # The program was killed before it made the table.
    finally:
        db.close()
    return {batch_id: tuple(values) for batch_id, *values in rows}


@pytest.mark.parametrize("place", ["before", "after"])
def test_crash_at_every_step(node: LoopbackNode, tmp_path: Path, place: str) -> None:
    for number in range(1, 100):
        path = tmp_path / f"{number}.journal"
        node.control("clear")
        override_reply(node, "SubmitBatchRequest", "SchemaMismatch", nth=2)
        first = 10 * number + 1000 * (place == "after")
        printed, errors = finish(
            start_python(PROGRAM, str(path), node.uri, place, str(number), str(first))
        )
        assert errors == ""
        crashed = read_records(path)
        undone = noted(path, "undone")
        with connect(node) as session, WriteJournal(path) as journal:
            journal.on_rejected(lambda _: None)
            journal.add_compensation(
                "hold", lambda write, undone=undone: undone.append(write.batch_id)
            )  # type: ignore[misc]
            journal.resume(producer(session))
            journal.resume(session)
            eventually(
                lambda journal=journal: not journal._file.records("state IN ('waiting', 'sent')")
            )  # type: ignore[misc]
        settled = read_records(path)
        where = f"killed {place} step {number}: {settled}"
        assert set(noted(path, "written")) <= set(settled), where
        for batch_id, (state, code, *_) in crashed.items():
            assert state not in ("accepted", "rejected") or settled[batch_id][:2] == (
                state,
                code,
            ), where
        rejected = {batch_id for batch_id, (state, *_) in settled.items() if state == "rejected"}
        unfinished = {
            batch_id
            for batch_id, (*_, compensation) in settled.items()
            if compensation == "unfinished"
        }
        assert set(Counter(undone).values()) <= {1}, where
        assert set(undone) <= rejected <= set(undone) | unfinished, where
        assert all(settled[batch_id][2] for batch_id in rejected), where
        assert count_forbidden_resends(node) == 0, where
        if printed:
            assert number > 15
            return
    raise AssertionError("the program never ran to completion")


def test_two_processes_write_to_one_journal(
    node: LoopbackNode, session: nervix_ffi.Session, path: Path
) -> None:
    other = start_python(program("programs/verdicts/journal_write"), str(path), node.uri)
    expect_line(other, "ready")
    with WriteJournal(path) as journal:
        quick = producer(session)
        for number in range(50):
            journal.submit(quick, rows(number)).wait()
        assert finish(other) == ("", "")
    assert Counter(state for state, *_ in read_records(path).values()) == {"accepted": 100}
    assert node.counts()["batches"] == {
        "received": 100,
        "resent": 0,
        "forbidden_resends": 0,
        "contents": 100,
    }


def test_concurrent_creation(path: Path) -> None:
    processes = [
        start_python(program("programs/verdicts/journal_create"), str(path)) for _ in range(4)
    ]
    for process in processes:
        assert process.stdin is not None
        process.stdin.write("now\n")
        process.stdin.flush()
    assert [finish(process) for process in processes] == [("", "")] * 4


def test_takeover_after_process_exit(
    node: LoopbackNode, quick: nervix_ffi.Producer, path: Path
) -> None:
    suspend(node, quick)
    other = start_python(program("programs/verdicts/journal_queue"), str(path), node.uri)
    assert other.stdout is not None
    batch_id = other.stdout.readline().strip()
    with WriteJournal(path) as journal:
        journal.resume(quick)
        journal._housekeeping()
        assert journal._file.ids("process IS NULL") == [], "the other process is alive"
        other.kill()
        finish(other)
        resume(node, quick)
        journal.find(batch_id).wait(timeout=TIMEOUT_S)
    assert sorted(file.name for file in path.parent.iterdir()) == [path.name], "no lock is left"


@pytest.mark.unix
def test_forked_child_must_reopen(path: Path) -> None:
    run = run_python(program("programs/verdicts/journal_fork"), JOURNAL=str(path))
    assert (run.returncode, run.stderr) == (0, "")
    assert run.stdout == "ClosedError\n"
