"""Resuming uncertain commands, and restoring a cluster, from the command line."""

from __future__ import annotations

import os
import shlex
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from nervix_ffi import Delivery
from nervix_ffi.cli._app import nervix
from nervix_ffi.cli._common import INTERRUPTED, UNKNOWN, UNREACHABLE
from nervix_ffi.cli._file_writer import FileWriter
from nervix_ffi.testing import LoopbackNode


@pytest.fixture(autouse=True)
def keep_process_state(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr("nervix_ffi.cli._output.show_log", lambda: None)
    handler = signal.getsignal(signal.SIGTERM)
    yield
    signal.signal(signal.SIGTERM, handler)


def invoke(node: LoopbackNode, *arguments: str) -> Result:
    return CliRunner().invoke(nervix, ["-s", node.uri, *arguments], catch_exceptions=False)


@pytest.mark.rule("B-1", "E-3")
@pytest.mark.parametrize(
    ("graph", "script"),
    [
        (None, "CREATE UNPACED DOMAIN d;"),
        ("CREATE DOMAIN d;", "CREATE SCHEMA s (\n\tn I64 // it's\r\n);"),
        ("CREATE DOMAIN d;", "BEGIN; CREATE SCHEMA s (n I64); COMMIT;"),
    ],
)
def test_printed_command_recovers_the_outcome(
    graph: str | None, script: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with LoopbackNode(load=graph) as node:
        node.control("drop_reply", kind="CommandRequest", nth=script.count(";"), count=1000)

        def interrupt() -> None:
            node.wait(frames={"in": {"CommandRequest": script.count(";")}}, timeout=60)
            signal.raise_signal(signal.SIGTERM)

        threading.Thread(target=interrupt).start()
        lost = invoke(node, "-c", script)
        assert lost.exit_code == INTERRUPTED, lost.output
        node.control("clear")
        # Unlike main(), CliRunner leaves the platform's newline translation on.
        printed = lost.stderr_bytes.decode().replace(os.linesep, "\n")
        hint = printed.partition("  nervix ")[2].partition(";'\n")[0] + ";'"
        with monkeypatch.context() as patch:
            patch.setenv("NERVIX_DOMAIN", "other")
            resumed = invoke(node, *shlex.split(hint))
        assert resumed.exit_code == 0, resumed.output
        assert invoke(node, "-c", script).exit_code == 1, "it already exists"


def test_timeout_ends_an_unanswered_command(node: LoopbackNode) -> None:
    node.control("drop_reply", kind="CommandRequest", count=1000)
    result = invoke(node, "-d", "shop", "--timeout", "3", "-c", "STOP;")
    assert (result.exit_code, "--reference" in result.stderr) == (UNKNOWN, True)


def test_slow_connect_is_reported(node: LoopbackNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nervix_ffi.cli._common.QUIET_CONNECT_S", 0)
    node.control("auth", answer="unavailable", count=1000)
    result = invoke(node, "doctor", "--timeout", "1")
    assert (result.exit_code, "Still connecting" in result.stderr) == (UNREACHABLE, True)


@pytest.mark.parametrize(
    ("options", "signals", "status", "files"),
    [
        ((), 1, 0, 1),
        (("-n", "1"), 1, 0, 1),
        (("-n", "2"), 1, INTERRUPTED, 1),
        ((), 2, INTERRUPTED, 0),
    ],
)
def test_consume_finishes_its_delivery_after_a_signal(
    node: LoopbackNode,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    options: tuple[str, ...],
    signals: int,
    status: int,
    files: int,
) -> None:
    add = FileWriter.add

    def interrupted_add(writer: FileWriter, delivery: Delivery) -> None:
        for _ in range(signals):
            signal.raise_signal(signal.SIGTERM)
        add(writer, delivery)

    monkeypatch.setattr(FileWriter, "add", interrupted_add)
    with node.connect() as session, session.open_producer("till") as till:
        till.send([{"item": "lamp", "cents": 2000}])
    result = invoke(node, "consume", "ledger", "-o", str(tmp_path), *options)
    assert (result.exit_code, len(list(tmp_path.iterdir()))) == (status, files)


def test_piped_backup_fills_a_new_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NERVIX_PASSWORD", "secret")
    file = tmp_path / "backup"
    with LoopbackNode(password="secret", load="CREATE DOMAIN d;") as old:
        file.write_bytes(invoke(old, "backup", "--cluster", "-").stdout_bytes)
    with LoopbackNode(password="secret") as new:
        for options, status in (
            ("", 1),
            ("--without-state --without-source-offsets", 2),
            ("--on-existing-user replace --resume --dry-run --without-source-offsets", 0),
            ("--on-existing-user skip --without-state", 0),
        ):
            result = invoke(new, "restore", "--cluster", str(file), *options.split())
            assert result.exit_code == status, result.output
        assert new.domain == "d"


@pytest.mark.parametrize("from_file", [False, True])
@pytest.mark.parametrize("prefix", ["", "BEGIN; REVERT; "])
def test_unfinished_transaction_is_refused(
    node: LoopbackNode, tmp_path: Path, prefix: str, from_file: bool
) -> None:
    script = f"{prefix}BEGIN; CREATE SCHEMA lost (n I64);"
    path = tmp_path / "open.plexus"
    path.write_text(script)
    result = invoke(node, "run", str(path)) if from_file else invoke(node, "-c", script)
    assert result.exit_code != 0
    assert "COMMIT" in result.output
    assert "CommandRequest" not in node.counts()["frames"]["in"]
