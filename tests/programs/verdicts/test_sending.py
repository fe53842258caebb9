"""Ordering, interruption and argument checks of the write journal."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import os
import sys
import threading
import time
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any
from uuid import uuid4

import pytest

import nervix_ffi
from nervix_ffi import aio
from nervix_ffi.enums import EndpointState
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import WriteJournal
from nervix_ffi.verdicts._sender import is_usable, name_destination
from tests.programs.verdicts.helpers import rejection, resume, suspend
from tests.support import DOMAIN, TIMEOUT_S, connect, eventually, wait
from tests.support.endpoints import GRAPH, override_reply, producer, rows


def test_new_batches_do_not_overtake_queued_ones(
    node: LoopbackNode, session: nervix_ffi.Session, path: Path
) -> None:
    producer = session.open_producer("quick", credit_batches=1)
    arrived = session.subscribe("quiet")
    suspend(node, producer)
    with WriteJournal(path) as journal:
        for number in range(4):
            journal.submit(producer, rows(number))
    resume(node, producer)
    with WriteJournal(path) as journal:
        journal.submit(producer, rows(4)).wait(timeout=TIMEOUT_S)
    assert [row["id"] for row in itertools.islice(arrived.rows(), 5)] == list(range(5))


def test_new_commands_do_not_overtake_queued_ones(node: LoopbackNode, path: Path) -> None:
    with connect(node) as session, session.transaction(), WriteJournal(path) as journal:
        journal.execute(session, "CREATE SCHEMA mine (i I64);")
        journal.execute(session, "CREATE RELAY ours SCHEMA mine UNBRANCHED;")
        assert len(journal.pending()) == 2
    with connect(node) as session, WriteJournal(path) as journal:
        journal.execute(session, "DROP RELAY ours;").wait(timeout=TIMEOUT_S)


def test_reopening_producer_survives_a_restart(
    session: nervix_ffi.Session, journal: WriteJournal
) -> None:
    producer = session.open_producer("quick", reopen=True)
    session.execute("STOP;")
    eventually(lambda: producer.state is EndpointState.REOPEN_REQUIRED)
    write = journal.submit(producer, rows(1))
    session.execute("START;")
    write.wait(timeout=TIMEOUT_S)


def test_no_destination_delays_another(node: LoopbackNode, path: Path) -> None:
    handling = threading.Event()
    handled = threading.Event()
    with connect(node) as slow, connect(node) as session, connect(node, domain="other") as other:
        session.execute("CREATE UNPACED DOMAIN other;")
        quick = producer(session)
        held = session.open_producer("gated", credit_batches=1)
        threads = set(threading.enumerate())
        with WriteJournal(path) as journal:
            assert len(set(threading.enumerate()) - threads) == 2
            journal.add_compensation("", lambda _: (handling.set(), handled.wait(TIMEOUT_S)))
            journal.execute(other, "DROP RELAY missing;")
            assert handling.wait(TIMEOUT_S)
            node.control("delay", kind="CommandRequest", when="after", count=1)
            command = journal.execute(slow, "CREATE SCHEMA slow (i I64);", timeout=0)
            wait(node, held=1)
            waiting = [journal.submit(held, rows(number), timeout=0) for number in range(2)]

            journal.submit(quick, rows(3)).wait(timeout=TIMEOUT_S)
            journal.execute(other, "CREATE SCHEMA fast (i I64);").wait(timeout=TIMEOUT_S)
            # Its first attempt still runs, so the others did not wait for it to end.
            assert (command.record.state, command.record.attempts) == ("sent", 1)
            assert [write.record.attempts for write in waiting] == [1, 0]
            node.control("release")
            handled.set()
            command.wait(timeout=TIMEOUT_S)
            journal.close(timeout=0)


def test_stopped_domain_delays_no_other(
    node: LoopbackNode, session: nervix_ffi.Session, journal: WriteJournal
) -> None:
    session.run_script(GRAPH.replace(DOMAIN, "other"))
    producers = [
        session.open_producer("quick", domain=name, reopen=True) for name in (DOMAIN, "other")
    ]
    for each in producers:
        session.execute("STOP;", domain=each.domain)
    eventually(lambda: all(each.state is not EndpointState.ACTIVE for each in producers))
    first, second = (journal.submit(each, rows(1)) for each in producers)
    session.execute("START;", domain="other")
    second.wait(timeout=TIMEOUT_S / 2)
    assert first.record.state == "waiting"


def test_retry_ignores_the_wall_clock(
    node: LoopbackNode,
    quick: nervix_ffi.Producer,
    journal: WriteJournal,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    override_reply(node, "SubmitBatchRequest", "Interrupted")
    write = journal.submit(quick, rows(1), idempotent=True)
    monkeypatch.setattr(time, "time", lambda: 1e9)
    write.wait(timeout=TIMEOUT_S)
    assert write.record.attempts == 2


def test_interrupt_at_any_call_leaves_no_write_behind(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    batch = quick.batch(rows(1))
    remaining = 0

    def interrupt(frame: FrameType, event: str, _: object) -> None:
        nonlocal remaining
        module = frame.f_globals["__name__"]
        if event in ("call", "c_return") and ("_journal" in module or "ffi.verdicts" in module):
            remaining -= 1
            if remaining == 0:
                raise KeyboardInterrupt

    for point in itertools.count(1):
        remaining = point
        try:
            sys.setprofile(interrupt)
            journal.submit(quick, batch)
            break
        except KeyboardInterrupt:
            pass
        finally:
            sys.setprofile(None)
    assert point > 20
    eventually(lambda: not journal.pending())
    states = [record.state for record in journal._file.records("TRUE")]
    assert states == ["accepted"] * node.counts()["batches"]["received"]


def test_oversized_batch_is_refused_or_rejected(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    quick: nervix_ffi.Producer,
    journal: WriteJournal,
) -> None:
    small = session.open_producer("quick", credit_bytes=10_000)
    large = [{"id": 1, "note": "x" * 20_000}]
    suspend(node, quick)
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        journal.submit(small, large)
    assert journal.pending() == []
    write = journal.submit(quick, large)
    quick.close()
    journal.resume(small)
    resume(node, small)
    assert rejection(write).code == "invalid_batch"


def test_asyncio_objects_and_callbacks_are_refused(node: LoopbackNode, journal: Any) -> None:
    async def check() -> None:
        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.open_producer("quick") as producer,
        ):
            for method, *arguments in (
                (journal.submit, producer, rows(1)),
                (journal.execute, session, "STOP;"),
                (journal.resume, producer),
                (journal.resume, session),
                (journal.on_rejected, check),
                (journal.add_compensation, "hold", partial(check)),
            ):
                with pytest.raises(TypeError) as caught:
                    method(*arguments)
                assert ("to_thread" in str(caught.value)) != callable(arguments[-1])

    asyncio.run(check())
    assert journal._file.records("TRUE") == []


def test_wrong_arguments_are_named(session: Any, quick: Any, journal: Any) -> None:
    write = journal.submit(quick, rows(1))
    for message, call in (
        ("Producer, not Writer$", partial(journal.submit, quick.writer(), rows(1))),
        ("Session, not Producer$", partial(journal.execute, quick, "STOP;")),
        ("note must be a string", partial(journal.submit, quick, rows(1), note=uuid4())),
        ("kind must be a string", partial(journal.submit, quick, rows(1), kind=None)),
        ("note must be a string", partial(journal.execute, session, "STOP;", note=uuid4())),
        ("kind must be a string", partial(journal.add_compensation, uuid4(), print)),
        ("batch_id must be a string", partial(journal.find, uuid4())),
        ("reason must be a string", partial(journal.resolve, write, accepted=True, reason=None)),
    ):
        with pytest.raises(TypeError, match=message):
            call()
    assert journal._file.ids("TRUE") == [write.batch_id]


def test_handler_returning_a_coroutine_is_unfinished(
    session: nervix_ffi.Session, journal: WriteJournal
) -> None:
    journal.add_compensation("", lambda _: asyncio.sleep(0))
    journal.execute(session, "DROP RELAY missing;")
    eventually(journal.unfinished)


def test_undetermined_write_is_logged_once(
    node: LoopbackNode, quick: nervix_ffi.Producer, path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    override_reply(node, "SubmitBatchRequest", "OwnerLost")
    with WriteJournal(path) as journal:
        write = journal.submit(quick, rows(1))
    assert caplog.text.count(write.batch_id) == 1


def test_rejection_keeps_diagnostics(session: nervix_ffi.Session, journal: WriteJournal) -> None:
    statement = "CREATE SCHEMA mine i I64;"
    (diagnostic,) = session.execute(statement, check=False).diagnostics
    assert diagnostic.message in rejection(journal.execute(session, statement)).reason


@pytest.mark.unix
def test_symlink_shares_private_files_and_locks(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal, path: Path
) -> None:
    node.control("delay", kind="SubmitBatchRequest")
    write = journal.submit(quick, rows(1))
    wait(node, held=1)
    assert {file.stat().st_mode & 0o777 for file in path.parent.iterdir()} == {0o600}
    path.with_name("link").symlink_to(path)
    WriteJournal(path.with_name("link")).close()
    node.control("release")
    write.wait(timeout=TIMEOUT_S)


@pytest.mark.unix
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_does_not_keep_its_parent_alive(journal: WriteJournal, path: Path) -> None:
    parent = WriteJournal(path)
    reader, writer = os.pipe()
    if (child := os.fork()) == 0:
        os.close(writer)
        os.read(reader, 1)
        os._exit(0)
    try:
        assert journal._file._is_alive(parent._file.process)
        parent._file._detach()  # What the kernel does when the process is killed.
        eventually(lambda: not journal._file._is_alive(parent._file.process))
    finally:
        os.close(writer)
        os.close(reader)
        os.waitpid(child, 0)


@pytest.mark.parametrize("rival", ["state = 'sent', process = 'other'", "state = 'rejected'"])
def test_write_is_claimed_only_while_it_waits(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal, rival: str
) -> None:
    """Another process acts after this one has picked the write."""
    suspend(node, quick)
    write = journal.submit(quick, rows(1))
    journal._file.change(rival, "TRUE")
    before = write.record
    assert journal._sender._claim(write.batch_id) is None
    assert write.record == before


def test_closing_journal_claims_nothing(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    """A thread that outlives the timeout of close() would leave its claim without an owner."""
    suspend(node, quick)
    write = journal.submit(quick, rows(1))
    journal._file.closing = True
    assert journal._sender._claim(write.batch_id) is None


def test_timeout_ends_close_and_releases_the_producer(
    session: nervix_ffi.Session, journal: WriteJournal, path: Path
) -> None:
    write = journal.submit(producer(session, "gated"), rows(1))
    (batches,) = journal._sender._batches.values()
    journal.close(timeout=0)
    journal._sending.join(TIMEOUT_S)
    with pytest.raises(nervix_ffi.ClosedError):
        batches.next(timeout=0)
    with WriteJournal(path) as reopened:
        assert reopened.find(write.batch_id).record.state == "undetermined"


def test_replaced_producer_is_released(
    session: nervix_ffi.Session, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    journal.submit(quick, rows(1)).wait(timeout=TIMEOUT_S)
    replacement = producer(session)
    journal.submit(replacement, rows(2)).wait(timeout=TIMEOUT_S)
    eventually(lambda: list(journal._sender._batches) == [replacement])


def test_batch_of_the_largest_size_is_sent(
    quick: nervix_ffi.Producer, journal: WriteJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    grant = dataclasses.replace(quick.grant, max_batch_rows=2)
    monkeypatch.setattr(nervix_ffi.Producer, "grant", property(lambda _: grant))
    journal.submit(quick, rows(1, 2)).wait(timeout=TIMEOUT_S)
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        journal.submit(quick, rows(1, 2, 3))


def test_failed_submit_is_not_an_attempt(
    quick: nervix_ffi.Producer, journal: WriteJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_once(*_: object, **__: object) -> None:
        monkeypatch.undo()
        raise nervix_ffi.DeadlineError("no credit")

    monkeypatch.setattr(nervix_ffi.InFlight, "submit", fail_once)
    write = journal.submit(quick, rows(1), timeout=0)
    write.wait(timeout=TIMEOUT_S)
    assert write.record.attempts == 1


def test_command_waits_for_its_own_domain(node: LoopbackNode) -> None:
    with connect(node) as session:
        destination = name_destination(session)
        assert is_usable(session, destination)
        assert not is_usable(session, "domain other")
    assert not is_usable(session, destination)


def test_settled_write_releases_its_target(
    session: nervix_ffi.Session, journal: WriteJournal
) -> None:
    journal.execute(session, "CREATE SCHEMA mine (i I64);").wait(timeout=TIMEOUT_S)
    eventually(lambda: not journal._sender.unsent)
