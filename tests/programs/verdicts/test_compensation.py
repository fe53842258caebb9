"""Compensation handlers for rejected writes."""

from __future__ import annotations

import signal
import sys
import threading
import traceback
from contextlib import ExitStack, suppress
from pathlib import Path
from queue import Queue
from unittest.mock import Mock

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import Write, WriteJournal, WriteUndetermined, _journal
from tests.programs.verdicts.helpers import rejection
from tests.support import TIMEOUT_S, BackgroundCall, eventually
from tests.support.endpoints import override_reply, rows
from tests.support.programs import run_python


def test_compensates_once(node: LoopbackNode, quick: nervix_ffi.Producer, path: Path) -> None:
    undone: Queue[str] = Queue()
    for _ in range(2):  # The second pass simulates a restart.
        with WriteJournal(path) as journal:
            journal.add_compensation("hold", lambda write: undone.put(write.record.note))
            override_reply(node, "SubmitBatchRequest", "SchemaMismatch", count=2)
            writes = [
                journal.submit(quick, rows(1), kind=kind, note=kind) for kind in ("hold", "other")
            ]
            assert undone.get(timeout=TIMEOUT_S) == "hold"
            for write in writes:
                rejection(write)
    assert undone.empty()


@pytest.mark.parametrize("remedy", ["handler", "manual"])
def test_kind_without_a_handler_is_reported(
    session: nervix_ffi.Session, path: Path, caplog: pytest.LogCaptureFixture, remedy: str
) -> None:
    def reported() -> tuple[list[str], list[str]]:
        listing = run_python("-m", "nervix_ffi.verdicts", str(path)).stdout
        log = caplog.text
        caplog.clear()
        return [k for k in ids if ids[k] in log], [k for k in ids if ids[k] in listing]

    with WriteJournal(path) as journal:
        ids = {
            kind: journal.execute(session, "DROP RELAY missing;", kind=kind).batch_id
            for kind in ("", "hold", "holds")
        }
        journal.add_compensation("hold", lambda _: None)
    assert reported() == (["holds"], ["holds"])
    WriteJournal(path).close()
    assert reported() == (["holds"], ["holds"])
    with WriteJournal(path) as journal:
        if remedy == "handler":
            journal.add_compensation("holds", lambda _: None)
        else:
            journal.mark_compensated(journal.find(ids["holds"]))
    assert reported() == ([], [])


@pytest.mark.unix
def test_close_waits_for_a_handler_after_ctrl_c(
    node: LoopbackNode, quick: nervix_ffi.Producer, path: Path
) -> None:
    def handle(_: Write) -> None:
        started.set()
        eventually(is_joining)
        signal.pthread_kill(main, signal.SIGINT)
        release.wait(TIMEOUT_S)

    def is_joining() -> bool:
        stack = traceback.walk_stack(sys._current_frames()[main])
        return any(frame.f_code.co_name == "join" for frame, _ in stack)

    main = threading.get_ident()
    started, release = threading.Event(), threading.Event()
    journal = WriteJournal(path)
    journal.add_compensation("hold", handle)
    override_reply(node, "SubmitBatchRequest", "SchemaMismatch")
    journal.submit(quick, rows(1), kind="hold")
    assert started.wait(TIMEOUT_S)
    with pytest.raises(KeyboardInterrupt):
        journal.close()
    close = BackgroundCall(journal.close)
    was_waiting = close.is_running_after(0.5)
    release.set()
    close.result()
    assert was_waiting


def test_listener_is_called_once_across_restarts(
    node: LoopbackNode, quick: nervix_ffi.Producer, path: Path
) -> None:
    rejected: Queue[Write] = Queue()
    override_reply(node, "SubmitBatchRequest", "SchemaMismatch")
    with WriteJournal(path) as journal:
        write = journal.submit(quick, rows(1))
    for _ in range(2):
        with WriteJournal(path) as journal:
            journal.on_rejected(rejected.put)
    assert rejected.get(timeout=TIMEOUT_S).batch_id == write.batch_id
    assert rejected.empty()


@pytest.mark.parametrize("name", ["AckTimedOut", "OwnerLost", "Busy"])
def test_nothing_is_compensated_without_a_verdict(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal, name: str
) -> None:
    undone: Queue[Write] = Queue()
    journal.add_compensation("hold", undone.put)
    override_reply(node, "SubmitBatchRequest", name)
    write = journal.submit(quick, rows(1), kind="hold")
    if name == "Busy":
        write.wait(timeout=TIMEOUT_S)
    else:
        with pytest.raises(WriteUndetermined):
            write.wait(timeout=TIMEOUT_S)
        assert undone.empty()
        journal.resolve(write, accepted=False)
        assert undone.get(timeout=TIMEOUT_S).batch_id == write.batch_id


def test_failed_handler_is_not_retried(
    node: LoopbackNode,
    quick: nervix_ffi.Producer,
    journal: WriteJournal,
    caplog: pytest.LogCaptureFixture,
) -> None:
    calls: list[str] = []

    def fail(write: Write) -> None:
        calls.append(write.batch_id)
        raise OSError("the bank is closed")

    journal.add_compensation("hold", fail)
    override_reply(node, "SubmitBatchRequest", "SchemaMismatch")
    write = journal.submit(quick, rows(1), kind="hold")
    eventually(journal.unfinished)
    assert "the bank is closed" in caplog.text
    assert [entry.batch_id for entry in journal.unfinished()] == calls == [write.batch_id]
    journal.mark_compensated(write)
    assert journal.unfinished() == []


def test_handler_can_write_and_wait(
    node: LoopbackNode, quick: nervix_ffi.Producer, path: Path
) -> None:
    """Closing waits for the handler, and for the write that it makes."""
    released: list[Write] = []

    def release(write: Write) -> None:
        released.append(journal.submit(quick, rows(2), note=write.batch_id))
        released[0].wait(timeout=TIMEOUT_S)

    with WriteJournal(path) as journal:
        journal.add_compensation("hold", release)
        override_reply(node, "SubmitBatchRequest", "SchemaMismatch")
        write = journal.submit(quick, rows(1), kind="hold")
    with WriteJournal(path) as journal:
        assert journal.find(released[0].batch_id).record.state == "accepted"
        assert journal.find(write.batch_id).record.compensation == "done"


@pytest.mark.parametrize("finder", ["sibling", "next run"])
def test_interrupted_compensation_is_logged(
    session: nervix_ffi.Session, path: Path, caplog: pytest.LogCaptureFixture, finder: str
) -> None:
    calls: list[Write] = []
    with ExitStack() as stack:
        if finder == "sibling":
            journal = stack.enter_context(WriteJournal(path))
        killed = WriteJournal(path)
        # What the kernel does when the process is killed.
        killed.add_compensation("", lambda _: killed._file._detach())
        with suppress(nervix_ffi.ClosedError):
            killed.execute(session, "DROP RELAY missing;")
        killed._reporting.join()
        if finder == "next run":
            journal = stack.enter_context(WriteJournal(path))
        journal.add_compensation("", calls.append)
        eventually(journal.unfinished)
        (write,) = journal.unfinished()
    text = f"the compensation of write {write.batch_id} was cut short"
    (logged,) = [record for record in caplog.records if text in record.getMessage()]
    assert (logged.levelname, calls) == ("WARNING", [])
    WriteJournal(path).close()
    assert "1 unfinished" in caplog.text


def test_handlers_run_on_each_change_without_polling(
    session: nervix_ffi.Session, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_journal, "POLL_S", 10 * TIMEOUT_S)
    report = Mock(wraps=WriteJournal._report)
    monkeypatch.setattr(WriteJournal, "_report", lambda journal: report(journal))
    undone: Queue[Write] = Queue()
    with WriteJournal(path=path) as journal:
        journal.add_compensation("", undone.put)
        write = journal.execute(session, "DROP RELAY missing;")
        assert undone.get(timeout=TIMEOUT_S).batch_id == write.batch_id
        assert report.call_count <= journal._file.changes + 1
