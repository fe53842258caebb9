"""A program that is killed at any step, and processes that share a journal."""

from __future__ import annotations

import sqlite3
import subprocess
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import WriteJournal
from tests.integration.verdicts.helpers import resume, suspend, until
from tests.support import TIMEOUT_S, connect, expect_line, finish, python
from tests.support.endpoints import answer, producer, resends, rows

#: A program that makes writes of every kind, and is killed at the durable step of a number: before it is on disk, or after.
PROGRAM = """
    import os, signal, sys

    import nervix_ffi
    from nervix_ffi.verdicts._store import JournalFile
    from nervix_ffi.verdicts import *

    path, server, place = sys.argv[1:4]
    number, start = map(int, sys.argv[4:])
    steps = 0
    real = JournalFile.atomically

    def die(where):
        if where == place and steps >= number:
            os.kill(os.getpid(), signal.SIGKILL)

    def atomically(self, function):
        changed = False

        def counted():
            global steps
            nonlocal changed
            before = self._db.total_changes
            result = function()
            changed = self._db.total_changes > before
            steps += changed
            if changed:
                die("before")
            return result

        with self._mutex:
            result = real(self, function if self._db and self._db.in_transaction else counted)
            if changed:
                die("after")
        return result

    JournalFile.atomically = atomically

    def note(kind, batch_id):
        with open(path + "." + kind, "a") as file:
            file.write(batch_id + "\\n")

    with nervix_ffi.connect(server, domain="lab") as session:
        producer = session.open_producer("quick", "id U64, note STRING OPTIONAL")
        with WriteJournal(path) as journal:
            journal.on_rejected(lambda write: note("told", write.batch_id))
            journal.add_compensation("hold", lambda write: note("undone", write.batch_id))
            for number_of_row in range(start, start + 3):
                write = journal.submit(producer, [{"id": number_of_row}], kind="hold")
                note("written", write.batch_id)
                try:
                    write.wait()
                except WriteRejected:
                    pass
            for statement in (f"CREATE SCHEMA s{start} (i I64);", "CREATE SCHEMA row (i I64);"):
                note("written", journal.execute(session, statement, kind="hold").batch_id)
    print("done")
"""


def noted(path: Path, kind: str) -> list[str]:
    """The batch ids that the program noted."""
    file = Path(f"{path}.{kind}")
    return file.read_text().split() if file.exists() else []


def held(path: Path) -> dict[str, tuple[str, str, int, str | None]]:
    """What the file says of each write: its state and code, whether that was reported, and its compensation."""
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


@pytest.mark.unix
@pytest.mark.parametrize("place", ["before", "after"])
def test_a_crash_at_any_step_loses_no_write_and_undoes_none_twice(
    node: LoopbackNode, tmp_path: Path, place: str
) -> None:
    for number in range(1, 100):
        path = tmp_path / f"{number}.journal"
        node.control("clear")
        answer(node, "SubmitBatchRequest", "SchemaMismatch", nth=2)
        first = 10 * number + 1000 * (place == "after")
        printed, errors = finish(
            python(PROGRAM, str(path), node.uri, place, str(number), str(first))
        )
        assert errors == ""
        crashed, undone = held(path), noted(path, "undone")
        with connect(node) as session, WriteJournal(path) as journal:
            journal.on_rejected(lambda _: None)
            journal.add_compensation(
                "hold", lambda write, undone=undone: undone.append(write.batch_id)
            )  # type: ignore[misc]
            journal.resume(producer(session))
            journal.resume(session)
            until(lambda journal=journal: not journal._file.records("state IN ('waiting', 'sent')"))  # type: ignore[misc]
        settled = held(path)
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
        assert resends(node) == 0, where
        if printed:
            assert number > 15
            return
    raise AssertionError("the program never ended by itself")


def test_two_processes_write_to_one_journal(
    node: LoopbackNode, session: nervix_ffi.Session, path: Path
) -> None:
    code = """
        import sys
        import nervix_ffi
        from nervix_ffi.verdicts import *
        with nervix_ffi.connect(sys.argv[2], domain="lab") as session, WriteJournal(sys.argv[1]) as journal:
            producer = session.open_producer("quick", "id U64, note STRING OPTIONAL")
            print("ready")
            for number in range(100, 150):
                journal.submit(producer, [{"id": number}]).wait()
    """
    other = python(code, str(path), node.uri)
    expect_line(other, "ready")
    with WriteJournal(path) as journal:
        quick = producer(session)
        for number in range(50):
            journal.submit(quick, rows(number)).wait()
        assert finish(other) == ("", "")
    assert Counter(state for state, *_ in held(path).values()) == {"accepted": 100}
    assert node.counts()["batches"] == {
        "received": 100,
        "resent": 0,
        "forbidden_resends": 0,
        "contents": 100,
    }


def test_processes_make_a_journal_together(path: Path) -> None:
    code = """
        import sys
        from nervix_ffi.verdicts import *
        sys.stdin.readline()
        WriteJournal(sys.argv[1]).close()
    """
    processes = [python(code, str(path)) for _ in range(4)]
    for process in processes:
        assert process.stdin is not None
        process.stdin.write("now\n")
        process.stdin.flush()
    assert [finish(process) for process in processes] == [("", "")] * 4


def test_a_process_takes_over_when_another_has_ended(
    node: LoopbackNode, quick: nervix_ffi.Producer, path: Path
) -> None:
    code = """
        import sys
        import nervix_ffi
        from nervix_ffi.enums import Admission
        from nervix_ffi.verdicts import *
        with nervix_ffi.connect(sys.argv[2], domain="lab") as session, WriteJournal(sys.argv[1]) as journal:
            producer = session.open_producer("quick", "id U64, note STRING OPTIONAL")
            while producer.admission is Admission.OPEN:
                pass
            print(journal.submit(producer, [{"id": 1}]).batch_id)
            sys.stdin.read()
    """
    suspend(node, quick)
    other = python(code, str(path), node.uri)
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
def test_a_forked_child_is_told_to_open_the_journal_again(
    path: Path, run_python: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    run = run_python(f"""
import os, sys
from nervix_ffi import ClosedError
from nervix_ffi.verdicts import WriteJournal

with WriteJournal({str(path)!r}) as journal:
    child = os.fork()
    if child == 0:
        try:
            journal.undetermined()
        except ClosedError as failure:
            print(failure)
        sys.stdout.flush()
        os._exit(0)
    os.waitpid(child, 0)
""")
    assert (run.returncode, run.stderr) == (0, "")
    assert "open it again" in run.stdout
