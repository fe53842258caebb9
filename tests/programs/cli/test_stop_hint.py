"""Tests for the hint about a STOP that waits."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from nervix_ffi import Outcome
from nervix_ffi.cli import _stop_hint
from nervix_ffi.enums import Disposition
from nervix_ffi.testing import LoopbackNode
from tests.support.terminal import Terminal

SCRIPT = "CREATE SCHEMA memo (body STRING); CREATE SCHEMA note (body STRING); stop;"
DONE = Outcome(Disposition.COMPLETED, "")


@pytest.fixture
def script(node: LoopbackNode, tmp_path: Path) -> Path:
    """Return a script whose STOP waits for an unread emitter."""
    node.publish("entries", [{"item": "lamp", "cents": 4200}], domain="shop")
    path = tmp_path / "stop.plexus"
    path.write_text(SCRIPT)
    return path


@pytest.fixture
def timers(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return the notices whose timers are running."""
    running: list[str] = []

    @contextmanager
    def report_if_slow(_: float, notice: str) -> Iterator[None]:
        running.append(notice)
        try:
            yield
        finally:
            running.pop()

    monkeypatch.setattr(_stop_hint, "report_if_slow", report_if_slow)
    return running


def test_only_a_plain_stop_is_timed(timers: list[str]) -> None:
    statements = ["START;", "STOP;", "STOP ENFORCE AFTER 9s;", "stop", "STOP CANCEL AFTER 9s;"]
    counts = []
    with _stop_hint.StopHint().watch(statements, lambda _: None) as report:
        for _ in statements:
            counts.append(len(timers))
            report(DONE)
    assert counts == [0, 1, 0, 1, 0]


def test_statement_behind_an_interrupted_stop_is_timed(timers: list[str]) -> None:
    hint = _stop_hint.StopHint()
    with suppress(KeyboardInterrupt), hint.watch(["STOP;"], lambda _: None):
        raise KeyboardInterrupt
    assert not timers
    with hint.watch(["SHOW EMITTERS;", "START;"], lambda _: None) as report:
        assert timers
        report(DONE)
        assert not timers


@pytest.mark.parametrize("command", ["run", "apply"])
def test_waiting_stop_prints_hint(
    started: Callable[..., subprocess.Popen[str]], script: Path, command: str
) -> None:
    process = started(command, script)
    assert process.stderr is not None
    assert "STOP ENFORCE AFTER" in process.stderr.readline()


@pytest.mark.unix
@pytest.mark.parametrize("line", ["STOP;", "\\i {}"])
def test_waiting_stop_prints_hint_in_shell(
    terminal: Callable[..., Terminal], script: Path, line: str
) -> None:
    shell = terminal()
    shell.expect("shop>")
    shell.enter(line.format(script))
    shell.expect("emitters to be read")
