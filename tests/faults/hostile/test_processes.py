"""Signals, forks and interpreter shutdown."""

from __future__ import annotations

import multiprocessing
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.faults.processes import MAX_LATENCY_S, PROGRAMS, interrupt
from tests.support import GRAPH, TIMEOUT_S, connect, counts, expect_line, finish, wait
from tests.support.programs import program, start_python


@pytest.mark.timing
@pytest.mark.unix
def test_interrupt_in_connect() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, LoopbackNode(load=GRAPH) as node:
        uri = f"http://127.0.0.1:{silent.getsockname()[1]}"
        process = start_python(program("faults/interrupt_connect"), uri, node.uri)
        interrupt(process, "connect")
        assert finish(process) == ("True\n", "")
        assert process.returncode == 0


@pytest.mark.timing
@pytest.mark.unix
@pytest.mark.rule("B-1", "D-4")
def test_interrupt_in_execute() -> None:
    with LoopbackNode(load=GRAPH) as node:
        node.control("delay", when="after")
        process = start_python(program("faults/interrupt_execute"), node.uri)
        assert process.stdout is not None
        reference = process.stdout.readline().strip()
        wait(node, held=1)
        interrupt(process, "execute")
        node.control("release")
        assert process.stdin is not None
        process.stdin.write("\n")
        process.stdin.flush()
        assert finish(process) == ("True\n", "")
        assert counts(node)["executed"][reference] == 1


@pytest.mark.timing
@pytest.mark.unix
@pytest.mark.parametrize("reader", ["session", "subscription"])
def test_interrupt_in_next_event(reader: str) -> None:
    with LoopbackNode(load=GRAPH) as node:
        process = start_python(program("faults/interrupt_read"), node.uri, reader)
        interrupt(process, reader)
        expect_line(process, "AGAIN")
        node.publish("readings", [{"id": 1, "value": None, "note": "x"}], domain="lab")
        assert finish(process) == ("[{'id': 1, 'value': None, 'note': 'x'}]\n", "")


@pytest.mark.unix
def test_handled_signal_does_not_abort_call() -> None:
    """The handler runs once per signal, and the call returns normally."""
    with LoopbackNode(load=GRAPH) as node:
        node.control("delay", when="after")
        process = start_python(program("faults/handle_signals"), node.uri)
        wait(node, held=1)
        for _ in range(5):
            process.send_signal(signal.SIGUSR1)
            expect_line(process, "HANDLED")
        assert counts(node)["frames"]["in"]["CommandRequest"] >= 1
        node.control("release")
        expect_line(process, "True True")
        expect_line(process, "SUBSCRIBED")
        for _ in range(5):
            process.send_signal(signal.SIGUSR1)
            expect_line(process, "HANDLED")
        node.publish("readings", [{"id": 1, "value": None, "note": "x"}], domain="lab")
        expect_line(process, "1 10")
        assert finish(process) == ("", "")
        executed = counts(node)["executed"]
        assert max(executed.values()) == 1


@pytest.mark.unix
def test_existing_wakeup_fd_receives_signals(node: LoopbackNode) -> None:
    reader, writer = socket.socketpair()
    with reader, writer:
        writer.setblocking(False)
        reader.settimeout(TIMEOUT_S)
        before = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
        previous = signal.signal(signal.SIGUSR1, lambda *_: None)
        try:
            with connect(node) as session:
                timer = threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGUSR1))
                timer.start()
                with pytest.raises(nervix_ffi.DeadlineError):
                    session.next_event(timeout=0.6)
                timer.join()
                assert signal.SIGUSR1 in reader.recv(16)
            assert (
                signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False) == writer.fileno()
            )
        finally:
            signal.set_wakeup_fd(before)
            signal.signal(signal.SIGUSR1, previous)


@pytest.mark.timing
@pytest.mark.rule("D-4")
@pytest.mark.parametrize("seconds", [0.0, 0.05, 0.3])
def test_timeout_leaves_session_usable(node: LoopbackNode, seconds: float) -> None:
    with connect(node) as session:
        started_at = time.monotonic()
        with pytest.raises(nervix_ffi.DeadlineError):
            session.next_event(timeout=seconds)
        elapsed = time.monotonic() - started_at
        print(f"a timeout of {seconds} s took {elapsed:.3f} s")
        assert seconds <= elapsed < seconds + MAX_LATENCY_S
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed


# ---- interpreter shutdown


def test_exit_while_daemon_threads_are_blocked_in_calls() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, LoopbackNode(load=GRAPH) as node:
        node.control("delay", when="after", count=10)
        process = start_python(
            program("faults/exit_blocked"), node.uri, f"http://127.0.0.1:{silent.getsockname()[1]}"
        )
        expect_line(process, "BLOCKED")
        wait(node, held=1)
        started_at = time.monotonic()
        assert finish(process) == ("", "")
        print(f"exit took {time.monotonic() - started_at:.3f} s")
        assert process.returncode == 0
        wait(node, sessions={"exactly": 0})
        assert counts(node)["sessions"]["ended"]["end_stream"] == 0


def test_exit_with_everything_open_and_in_cycles() -> None:
    with LoopbackNode(load=GRAPH) as node:
        process = start_python(program("faults/exit_with_cycles"), node.uri)
        assert finish(process) == ("", "")
        assert process.returncode == 0
        wait(node, sessions_ended=5)


# ---- forks


@pytest.mark.unix
@pytest.mark.rule("B-2")
def test_forked_child_closes_quietly() -> None:
    process = start_python(program("faults/fork_closing"))
    assert finish(process) == ("", "")
    assert process.returncode == 0


@pytest.mark.timing
@pytest.mark.unix
@pytest.mark.rule("B-2")
def test_fork_closes_inherited_handles() -> None:
    with LoopbackNode(load=GRAPH) as node:
        process = start_python(program("faults/fork_handles"), node.uri)
        expect_line(process, "READY")
        node.publish("readings", [{"id": 1, "value": None, "note": "x"}], domain="lab")
        assert process.stdin is not None
        process.stdin.write("\n")
        process.stdin.flush()
        expect_line(process, "CHILD")
        node.publish("readings", [{"id": 2, "value": None, "note": "y"}], domain="lab")
        expect_line(process, "CHILD DONE")
        expect_line(process, "PARENT 0")
        assert finish(process) == ("", "")
        assert process.returncode == 0
        # The child did not close the parent's session.
        stats = counts(node)["sessions"]
        assert stats["opened"] == 2
        assert stats["ended"]["end_stream"] == 0


@pytest.mark.unix
@pytest.mark.skipif(
    "fork" not in multiprocessing.get_all_start_methods(), reason="this system has no fork"
)
def test_forked_workers_can_connect() -> None:
    with LoopbackNode(load=GRAPH) as node:
        process = start_python(program("faults/fork_pool"), node.uri)
        output, errors = finish(process)
        assert (output, errors) == (f"{[True] * 8}\nTrue\n", "")


@pytest.mark.unix
def test_fork_during_calls() -> None:
    """The child can connect even if it inherits locks held by other threads."""
    with LoopbackNode(load=GRAPH) as node:
        process = start_python(program("faults/fork_busy"), node.uri)
        assert finish(process) == ("DONE\n", "")
        assert process.returncode == 0


def test_call_outside_main_thread(node: LoopbackNode) -> None:
    """Calls outside the main thread do not use the wakeup descriptor."""
    with connect(node) as session:
        errors: list[object] = []

        def work() -> None:
            try:
                session.next_event(timeout=0.2)
            except nervix_ffi.DeadlineError as error:
                errors.append(error)

        thread = threading.Thread(target=work)
        thread.start()
        thread.join(TIMEOUT_S)
        assert len(errors) == 1
    assert sys.exc_info() == (None, None, None)


@pytest.mark.parametrize("after", ["0", "0.05", "0.2"])
def test_exit_with_busy_daemon_threads(node: LoopbackNode, after: str) -> None:
    for _ in range(5):
        process = start_python(program("faults/exit_busy"), node.uri, after)
        assert finish(process) == ("", "")
        assert process.returncode == 0


@pytest.mark.unix
def test_connect_reports_thread_exhaustion(
    node: LoopbackNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    library = tmp_path / "few.so"
    subprocess.run(
        ["cc", "-shared", "-fPIC", "-o", library, PROGRAMS / "thread_limit.c"],
        check=True,
    )
    monkeypatch.setenv("LD_PRELOAD", str(library))
    process = start_python(program("faults/thread_limit"), node.uri)
    assert finish(process) == ("", "")
