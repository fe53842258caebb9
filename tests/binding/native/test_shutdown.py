"""At exit, submitted batches get two seconds in all, and the rest is reported."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass, field

import pytest

import nervix_ffi
from nervix_ffi._native import shutdown
from nervix_ffi._native.deadline import Deadline
from nervix_ffi.testing import LoopbackNode
from tests.support import node_with
from tests.support.endpoints import GRAPH, override_reply
from tests.support.programs import program, run_python

node = node_with(GRAPH)

UNIX_WAYS = [
    pytest.param(way, marks=pytest.mark.unix) for way in ("fork", "forkserver", "task runner")
]


@pytest.mark.rule("B-14")
@pytest.mark.parametrize("way", ["return", "later hook", *UNIX_WAYS])
def test_exit_reports_unfinished_batches(node: LoopbackNode, way: str) -> None:
    """Nothing consumes the batches of `gated`."""
    result = run_python(program("binding/exit_with_batches"), node.uri, way)
    assert result.returncode == 0, result.stderr
    warnings = [line for line in result.stderr.splitlines() if "lab.gated" in line]
    assert [line.endswith("1 unknown") for line in warnings] == [True] * 3, result.stderr


@pytest.mark.rule("B-14")
def test_exit_waits_for_a_batch_that_must_be_resent(node: LoopbackNode) -> None:
    script = "import nervix_ffi as n, sys; n._native.shutdown.EXIT_FLUSH_TIMEOUT_S = 60;"
    script += "p = n.connect(sys.argv[1], domain='lab').open_producer('quick');"
    override_reply(node, "SubmitBatchRequest", "Busy", count=3)
    result = run_python("-c", f"{script} p.submit([{{'id': 1}}])", node.uri)
    assert (result.returncode, result.stderr) == (0, "")
    assert node.counts()["batches"]["received"] == 4


def test_exit_waits_for_a_batch_that_a_callback_submits(node: LoopbackNode) -> None:
    script = "import nervix_ffi as n, sys; n._native.shutdown.EXIT_FLUSH_TIMEOUT_S = 60;"
    script += "p = n.connect(sys.argv[1], domain='lab').open_producer('quick');"
    script += "w = p.writer(linger=60, on_failure=lambda failure: p.submit(failure.rows));"
    override_reply(node, "SubmitBatchRequest", "Draining")
    override_reply(node, "SubmitBatchRequest", "Busy", count=3)
    result = run_python("-c", f"{script} w.write({{'id': 1}})", node.uri)
    assert (result.returncode, result.stderr) == (0, "")
    assert node.counts()["batches"]["received"] == 5


def test_exit_warning_is_logged_by_the_exit_itself(node: LoopbackNode) -> None:
    """A daemon thread that took it from the session's log could be stopped before writing it."""
    result = run_python(program("binding/exit_beside_a_reader"), node.uri)
    assert (result.returncode, result.stdout) == (0, "MainThread\n"), result.stderr


@pytest.mark.unix
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_does_not_report_for_its_parent() -> None:
    class Owner:
        pass

    class State:
        def report(self, event: str) -> None:
            reports.append(event)

    reports: list[str] = []
    owner = Owner()
    finalizer = shutdown.exit_flush.track(owner, State())
    if (child := os.fork()) == 0:
        del owner
        os._exit(len(reports))
    finalizer.detach()
    assert os.waitpid(child, 0)[1] == 0


@pytest.mark.parametrize(("failures", "reported"), [(1, False), (9, True)])
def test_rows_that_a_callback_writes_at_exit_are_sent_or_reported(
    node: LoopbackNode, failures: int, reported: bool
) -> None:
    override_reply(node, "SubmitBatchRequest", "Draining", count=failures)
    result = run_python(program("binding/exit_late_work"), node.uri, "callback")
    assert node.counts()["batches"]["received"] >= 2
    assert ("unfinished rows" in result.stderr) == reported, result.stderr


@pytest.mark.parametrize("call", ["submit", "send"])
def test_finalizer_does_not_hang_the_exit(node: LoopbackNode, call: str) -> None:
    result = run_python(program("binding/exit_late_work"), node.uri, call)
    assert (result.returncode, result.stdout) == (0, "DeadlineError\n"), result.stderr


@pytest.mark.unix
def test_child_process_exits_after_its_threads(node: LoopbackNode) -> None:
    result = run_python(program("binding/exit_late_work"), node.uri, "thread")
    assert (result.stdout, result.stderr) == ("3 completed\n", "")


@pytest.mark.unix
def test_child_process_reports_a_writer_that_a_late_thread_opened(node: LoopbackNode) -> None:
    result = run_python(program("binding/exit_late_work"), node.uri, "late open")
    assert "was still open at exit with unfinished rows" in result.stderr


@pytest.mark.unix
def test_child_process_reports_before_its_queues_close(node: LoopbackNode) -> None:
    result = run_python(program("binding/exit_late_work"), node.uri, "queue")
    assert result.stdout == "1\n", result.stderr


@dataclass(eq=False)
class Stuck:
    """Work that uses up all the time that it is given, and then raises."""

    error: type[BaseException] = nervix_ffi.DeadlineError
    given_s: float | None = None
    events: list[str] = field(default_factory=list)

    def start_flush(self) -> None:
        self.events.append("start")

    def wait(self, deadline: Deadline) -> None:
        self.given_s = deadline.remaining()
        deadline.expires_at = 0
        raise self.error

    def report(self, event: str) -> None:
        self.events.append("report")


@pytest.mark.parametrize("error", [nervix_ffi.DeadlineError, KeyboardInterrupt])
def test_time_limit_is_shared(monkeypatch: pytest.MonkeyPatch, error: type[BaseException]) -> None:
    monkeypatch.setattr(shutdown, "EXIT_FLUSH_TIMEOUT_S", 1000)
    exit_flush = shutdown.ExitFlush()
    first, second, late = Stuck(error), Stuck(), Stuck()
    with suppress(KeyboardInterrupt):
        exit_flush.finish(first, second)
    exit_flush.finish(late)
    assert [bool(state.given_s) for state in (first, second, late)] == [True, False, False]
    assert first.events == second.events == late.events == ["start", "report"]


def test_time_limit_covers_what_a_callback_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutdown, "EXIT_FLUSH_TIMEOUT_S", 1000)
    exit_flush = shutdown.ExitFlush()
    written = Stuck()

    class Calling(Stuck):
        def wait(self, deadline: Deadline) -> None:
            deadline.expires_at = 0
            exit_flush.finish(written)

    exit_flush.finish(Calling())
    assert written.given_s == 0
