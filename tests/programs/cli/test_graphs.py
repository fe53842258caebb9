"""Tests for the graph commands and exit statuses."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from nervix_ffi import connect
from nervix_ffi.testing import LoopbackNode
from tests.programs.cli.support import Nervix
from tests.support.programs import program, run_python
from tests.support.terminal import CTRL_C, Terminal

CHANGE = """\
CREATE SCHEMA refund (item STRING);
CREATE RELAY refunds SCHEMA refund UNBRANCHED;
DROP EMITTER ledger;
"""


@pytest.fixture
def change(tmp_path: Path) -> Path:
    path = tmp_path / "change.plexus"
    path.write_text(CHANGE)
    return path


def test_a_file_loads_into_its_drafted_graph(nervix: Nervix, tmp_path: Path) -> None:
    path = tmp_path / "2024 Sales.csv"
    path.write_text("Zip Code,Price\n01067,4200\n")
    drafted = nervix("draft", "--rename", "Price=cents", path)
    assert drafted.returncode == 0
    with (
        LoopbackNode(load=drafted.stdout) as node,
        connect(node.uri, domain="rows_2024_sales") as session,
        session.open_producer("rows_2024_sales_in") as producer,
    ):
        assert str(producer.schema) == "zip_code STRING OPTIONAL, cents I64 OPTIONAL"
        assert producer.load(path, rename={"Price": "cents"}).rows == 1


def test_node_names_the_command_that_has_read_options(nervix: Nervix, tmp_path: Path) -> None:
    path = tmp_path / "headless.csv"
    path.write_text("1,2\n3,4\n")
    refused = nervix("node", path, "--port", "0")
    assert refused.returncode == 1
    assert "nervix draft" in refused.stderr


def test_plan_then_apply(nervix: Nervix, change: Path) -> None:
    before = nervix("graph", "--json").stdout
    planned = nervix("plan", change)
    assert planned.returncode == 0
    assert "DROP EMITTER ledger" in planned.stdout
    assert "NO_PAUSE" not in planned.stdout
    assert "NO_PAUSE" in nervix("plan", "--report", change).stdout
    assert nervix("graph", "--json").stdout == before
    assert nervix("apply", change).returncode == 1, "dropping a model needs --yes"
    assert nervix("apply", "--yes", change).returncode == 0
    after = {part["name"] for part in json.loads(nervix("graph", "--json").stdout)["nodes"]}
    assert after == {"till", "sales", "entries", "refunds"}


@pytest.mark.unix
def test_apply_confirms_in_terminal(
    terminal: Callable[..., Terminal], nervix: Nervix, change: Path
) -> None:
    for answer, status, kept in (("n", 1, True), ("y", 0, False)):
        screen = terminal("apply", str(change))
        screen.expect("refunds", "Apply this? [y/N]")
        screen.enter(answer)
        assert screen.status() == status
        assert ("ledger" in nervix("graph").stdout) is kept


def test_error_names_file_and_line(nervix: Nervix, change: Path, tmp_path: Path) -> None:
    second = tmp_path / "second.plexus"
    second.write_text("// Not yet\nCREATE RELAY;\n")
    for arguments in (["plan", change], ["run"], ["apply"]):
        result = nervix(*arguments, second)
        assert result.returncode == 1
        assert f"{second}:" in result.stderr
        assert "2 | CREATE RELAY;\n  |             ^" in result.stderr


def test_steps_count_lines_per_file(nervix: Nervix, change: Path, tmp_path: Path) -> None:
    second = tmp_path / "second.plexus"
    second.write_text("\nCREATE SCHEMA note (body STRING);")
    step = json.loads(nervix("plan", "--json", change, second).stdout)["steps"][-1]
    assert (step["file"], step["line"]) == (str(second), 2)


def test_exit_status_reflects_outcome(nervix: Nervix, node: LoopbackNode) -> None:
    assert nervix("-c", "LIST DOMAINS;").returncode == 0
    assert nervix("-c", "CREATE RELAY;").returncode == 1
    assert nervix("wach", "sales").returncode == 2
    assert nervix("-c", "LIST DOMAINS;", NERVIX_SERVER="127.0.0.1:1").returncode == 3
    node.control("reject", kind="CommandRequest", reason="ReplyTooLarge")
    assert nervix("-c", "CREATE SCHEMA refund (item STRING);").returncode == 4


def test_passwords_are_redacted(nervix: Nervix, tmp_path: Path) -> None:
    script = tmp_path / "users.plexus"
    script.write_text("CREATE USER ada PASSWORD 'sesame'; STOP;")
    for arguments in (
        ["run", script],
        ["plan", script],
        ["plan", script, "--json"],
        ["-c", script.read_text()],
    ):
        result = nervix(*arguments)
        assert "PASSWORD '******'" in result.stdout + result.stderr
        assert "sesame" not in result.stdout + result.stderr


@pytest.mark.unix
def test_ctrl_c_exit_status(terminal: Callable[..., Terminal], node: LoopbackNode) -> None:
    node.control("delay", kind="CommandRequest", when="after")
    screen = terminal("-c", "CREATE SCHEMA refund (item STRING);")
    node.wait(frames={"in": {"CommandRequest": 1}})
    screen.type(CTRL_C)
    screen.expect("--reference")
    assert screen.status() == 130


def test_piped_statements_with_json_output(nervix: Nervix) -> None:
    result = nervix("--json", input="SHOW INGESTORS; DESCRIBE DOMAIN;")
    ingestors, domain = map(json.loads, result.stdout.splitlines())
    assert ingestors["rows"][0]["schema"] == "entry"
    assert {"name": "status", "value": "running"} in domain["rows"]


def test_piped_script_with_byte_order_mark(nervix: Nervix) -> None:
    assert nervix(input="\N{BYTE ORDER MARK}LIST DOMAINS;").returncode == 0


def test_statements_before_a_command_are_refused(nervix: Nervix) -> None:
    assert nervix("-c", "STOP;", "graph").returncode == 2


def test_graph_of_unknown_domain(nervix: Nervix) -> None:
    result = nervix("-d", "shopp", "graph")
    assert result.returncode == 1
    assert "shopp" in result.stderr


def test_graph_export(nervix: Nervix, tmp_path: Path) -> None:
    assert nervix("graph", "-o", tmp_path / "shop.dot").returncode == 0
    assert '-> "emitter:ledger"' in (tmp_path / "shop.dot").read_text()


@pytest.mark.unix
def test_clock_advances(terminal: Callable[..., Terminal], nervix: Nervix) -> None:
    created = nervix(
        "-c",
        "CREATE PACED DOMAIN fast WITH PERIOD 100ms SKEW 100ms; USE fast; "
        "START AT '2030-01-01T00:00:00Z' TIME RATE 60;",
    )
    assert created.returncode == 0, created.stderr
    screen = terminal("clock", "-d", "fast")
    first = screen.expect("2030-01-01T", "60x real time")
    screen.expect("2030-01-01T", instead_of=first)
    screen.type(CTRL_C)
    assert screen.status() == 0


def test_backup_survives_reconnect_and_restores(
    nervix: Nervix, node: LoopbackNode, tmp_path: Path
) -> None:
    (tmp_path / "prices").mkdir()
    (tmp_path / "prices" / "all.csv").write_bytes(bytes(5_000_000))
    assert nervix("-c", "CREATE RESOURCE prices;").returncode == 0
    assert nervix("upload", "prices", tmp_path / "prices").returncode == 0
    node.control("cut", direction="in", kind="CommandRequest", when="after")
    saved = nervix("backup", tmp_path / "shop.nvxb", "--json")
    assert saved.returncode == 0, saved.stderr
    assert (
        json.loads(saved.stdout)["total_bytes"]
        == (tmp_path / "shop.nvxb").stat().st_size
        > 5_000_000
    )
    assert node.uri in saved.stderr
    assert (
        nervix("restore", tmp_path / "shop.nvxb", "shop", "--as", "copy", "--resume").returncode
        == 0
    )
    assert "ledger" in nervix("graph", "-d", "copy").stdout


def test_help_lists_commands_without_slow_imports() -> None:
    result = run_python(program("programs/cli/show_help"))
    assert result.returncode == 0, result.stderr


def test_missing_dependencies_message() -> None:
    result = run_python(program("programs/cli/without_click"))
    assert result.returncode == 1
    (line,) = result.stderr.splitlines()
    assert line.endswith("pip install click prompt_toolkit pyarrow rich")
