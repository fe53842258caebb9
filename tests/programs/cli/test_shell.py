"""Tests for the interactive shell."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from prompt_toolkit.application import create_app_session
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from nervix_ffi.cli import _shell
from nervix_ffi.testing import LoopbackNode
from tests.support.terminal import CTRL_C, CTRL_D, TAB, Terminal

Start = Callable[..., Terminal]


@pytest.fixture
def shell(terminal: Start) -> Terminal:
    started = terminal()
    started.expect("shop>")
    return started


@pytest.mark.unix
def test_completion(shell: Terminal) -> None:
    shell.type("DESCRIBE RE")
    shell.expect("RELAY", "RESOURCE")
    shell.type("LAY ent")
    shell.expect("entries")
    shell.type(TAB)
    shell.expect("DESCRIBE RELAY entries")
    shell.enter(";")
    shell.enter()
    shell.expect("branched by")


@pytest.mark.unix
def test_multiline_statement_with_diagnostic(
    shell: Terminal,
) -> None:
    shell.enter("CREATE SCHEMA refund (")
    shell.enter("  item STRONG")
    shell.enter(");")
    shell.expect("found STRONG", "2 |   item STRONG\n  |        ^^^^^^")


@pytest.mark.unix
def test_ctrl_c_interrupts_only_the_statement(shell: Terminal, node: LoopbackNode) -> None:
    node.control("delay", kind="CommandRequest", when="after")
    shell.enter("CREATE SCHEMA refund (item STRING);")
    node.wait(frames={"in": {"CommandRequest": 1}})
    shell.type(CTRL_C)
    shell.expect("\\r to check")
    node.control("release")
    shell.enter("SHOW CREATE SCHEMA missing;")
    shell.expect("ended FAILED")
    shell.enter("\\r")
    shell.expect("stored model 'refund'")
    shell.type("half a stat" + CTRL_C)
    shell.enter("\\d refund")
    shell.expect("CREATE SCHEMA refund (item STRING);")
    shell.type(CTRL_D)
    assert shell.status() == 0


@pytest.mark.unix
def test_shortcuts(shell: Terminal) -> None:
    shell.enter("\\?")
    shell.expect("\\d [NAME]", "\\w RELAY [CONDITION]")
    shell.enter("\\l")
    shell.expect("shop     running   unpaced")
    shell.enter("\\g")
    shell.expect(
        "├── till  ingestor\n│   └── entries  relay\n│       └── ledger  emitter\n└── sales  relay"
    )
    shell.enter("\\i")
    shell.expect("Usage: \\i FILE")
    shell.enter("\\c nowhere")
    shell.expect("'nowhere'")


@pytest.mark.unix
def test_watch_until_ctrl_c(shell: Terminal, node: LoopbackNode) -> None:
    shell.enter("\\w sales cents > 1000")
    node.wait(subscriptions=1)
    node.publish(
        "sales", [{"item": "lamp", "cents": 4200, "card": "1234"}, {"item": "bulb", "cents": 150}]
    )
    shown = shell.expect("lamp", "4200", "null", "redacted")
    assert "bulb" not in shown
    shell.type(CTRL_C)
    shell.enter("LIST DOMAINS;")
    shell.expect("running, unpaced")


@pytest.mark.unix
def test_shell_outlives_a_watched_relay(shell: Terminal, node: LoopbackNode) -> None:
    shell.enter("\\w sales")
    node.wait(subscriptions=1)
    node.control("execute", domain="shop", statement="DROP RELAY sales;")
    shell.expect("The subscription has ended")
    shell.enter("LIST DOMAINS;")
    shell.expect("running, unpaced")


@pytest.mark.unix
def test_disconnect_is_shown_while_idle(shell: Terminal, node: LoopbackNode) -> None:
    node.control("cut")
    shell.expect("lost the connection")
    shell.enter("LIST DOMAINS;")
    shell.expect("running, unpaced")


@pytest.mark.unix
def test_open_transaction_is_shown_and_reverted_on_exit(
    shell: Terminal, node: LoopbackNode
) -> None:
    shell.enter("BEGIN; CREATE SCHEMA refund (item STRING);")
    shell.expect("shop*>")
    shell.type(CTRL_D)
    assert shell.status() == 0
    assert node.transactions()[0]["state"] == "REVERTED"


@pytest.mark.unix
def test_history_is_private_and_omits_passwords(shell: Terminal, tmp_path: Path) -> None:
    shell.enter("LIST DOMAINS;")
    shell.expect("running, unpaced")
    shell.enter("CREATE USER ada PASSWORD 'sesame';")
    shell.expect("loopback node")
    history = tmp_path / ".nervix_history"
    assert "LIST DOMAINS" in history.read_text()
    assert "sesame" not in history.read_text()
    assert history.stat().st_mode & 0o077 == 0


@pytest.mark.unix
def test_starts_without_a_home_folder(node: LoopbackNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_shell, "HISTORY", Path("~no-such-user/history"))
    with (
        node.connect() as session,
        create_pipe_input() as keys,
        create_app_session(keys, DummyOutput()),
    ):
        keys.send_text(CTRL_D)
        _shell.Shell(session).run()
