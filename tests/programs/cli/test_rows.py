"""Tests for ``nervix watch``, ``load`` and ``consume``."""

from __future__ import annotations

import csv
import json
import re
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pyarrow
import pyarrow.parquet
import pytest
from rich.text import Text

from nervix_ffi import Timestamp
from nervix_ffi.cli._output import make_table, out
from nervix_ffi.cli._watch import Screen, _cell
from nervix_ffi.testing import LoopbackNode
from tests.programs.cli.support import Nervix
from tests.support.terminal import CTRL_C, Terminal

Started = Callable[..., "subprocess.Popen[str]"]

ROWS: list[dict[str, Any]] = [
    {
        "item": 'a "lamp", lit',
        "cents": 4200,
        "at": Timestamp(1_700_000_000_123_456_789),
        "card": "1234",
    },
    {"item": "Öl", "cents": None, "at": None, "card": None},
]


def sell(
    node: LoopbackNode, watcher: subprocess.Popen[str], rows: list[dict[str, Any]] = ROWS
) -> str:
    """Wait for a subscriber, publish rows, and return the watcher's output."""
    node.wait(subscriptions=1)
    node.publish("sales", rows)
    output, errors = watcher.communicate(timeout=60)
    assert watcher.returncode == 0
    (warning,) = errors.splitlines()
    assert "SENSITIVE" in warning
    assert "card" in warning
    return output


def test_watch_pipes_json_lines(node: LoopbackNode, started: Started) -> None:
    lines = sell(node, started("watch", "sales", "--count", 2)).splitlines()
    assert list(map(json.loads, lines)) == [
        {"item": 'a "lamp", lit', "cents": 4200, "at": "2023-11-14T22:13:20.123456789Z"},
        {"item": "Öl", "cents": None, "at": None},
    ], "redacted fields are omitted and missing values are null"


def test_watch_infers_format_from_suffix(
    node: LoopbackNode, started: Started, tmp_path: Path
) -> None:
    for suffix in ("csv", "arrow", "parquet"):
        sell(node, started("watch", "sales", "-n", 2, "-o", tmp_path / f"sales.{suffix}"))
    with open(tmp_path / "sales.csv", encoding="utf-8") as file:
        first = next(csv.DictReader(file))
    assert first == {
        "item": 'a "lamp", lit',
        "cents": "4200",
        "at": "2023-11-14T22:13:20.123456789Z",
    }
    tables = (
        pyarrow.ipc.open_file(tmp_path / "sales.arrow").read_all(),
        pyarrow.parquet.read_table(tmp_path / "sales.parquet"),
    )
    for table in tables:
        assert table["item"].to_pylist() == ['a "lamp", lit', "Öl"]
        assert table["at"].cast("int64").to_pylist() == [1_700_000_000_123_456_789, None]


def test_watch_count_and_filter(node: LoopbackNode, started: Started) -> None:
    many = [{"item": "lamp", "cents": cents} for cents in range(10)]
    output = sell(node, started("watch", "sales", "-n", 3, "--where", "cents > 4"), many)
    assert [json.loads(line)["cents"] for line in output.splitlines()] == [5, 6, 7]


@pytest.mark.unix
def test_watch_finishes_file_when_stopped(
    terminal: Callable[..., Terminal], tmp_path: Path
) -> None:
    screen = terminal("watch", "sales", "-o", str(tmp_path / "sales.parquet"))
    screen.expect("0 rows. Ctrl-C to stop.")
    screen.terminate()
    assert screen.status() == 0
    assert pyarrow.parquet.read_table(tmp_path / "sales.parquet").column_names == [
        "item",
        "cents",
        "at",
        "card",
    ]


@pytest.mark.unix
def test_watch_table_shows_gaps(node: LoopbackNode, terminal: Callable[..., Terminal]) -> None:
    screen = terminal("watch", "sales")
    node.wait(subscriptions=1)
    node.publish("sales", ROWS)
    screen.expect("item", "2023-11-14T22:13:20.123456789Z", "2 rows. Ctrl-C to stop.")
    node.control("cut")
    screen.expect("INTERRUPTED", "reconnected")
    screen.resize(12, 80)
    node.publish("sales", [{"item": "lamp", "cents": cents} for cents in range(1000)])
    screen.expect("more rows", "999", "1,002 rows. Ctrl-C to stop.")
    node.publish("sales", [{"item": "lamp " * 20, "cents": 7}])
    screen.expect("cents   7")
    screen.type(CTRL_C)
    assert screen.status() == 0


def test_watch_aligns_rows_with_their_header() -> None:
    screen = Screen(("item", "cents"))
    with out.capture() as captured:
        for item in ("bulb", "shade", "灯" * 7, "a"):
            screen._draw([[Text(item), Text("1")]], 0)
    lines = Text.from_ansi(captured.get()).plain.splitlines()
    offsets = [Text(line.rstrip().rpartition(" ")[0]).cell_len for line in lines]
    assert lines[3].split() == ["item", "cents"]
    assert offsets == [offsets[0]] * 3 + [offsets[3]] * 3


def test_watch_shows_wide_rows_as_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(out, "_width", 40)
    values = {f"field_{number}": f"{number}" * 30 for number in range(9)}
    with out.capture() as captured:
        Screen(tuple(values))._draw([list(map(Text, values.values()))], 0)
    shown = "".join(Text.from_ansi(captured.get()).plain.split())
    assert all(name + value in shown for name, value in values.items())


def test_watch_keeps_every_character() -> None:
    row = {"text": "a\nb\t\x1b 10\xa0€", "flag": True, "list": ["é", None]}
    shown = [_cell(row, name).plain for name in row]
    assert shown == ["a\\nb\\t\\u001b 10\xa0€", "true", '["é", null]']


def test_console_escapes_any_text() -> None:
    with out.capture() as captured:
        out.print("[/x] \x1b]0;title\x9b", make_table(["[/y]"], [[Text("\x1b[2J")]]))
    assert not {"\x1b", "\x9b"} & set(captured.get())
    assert "[/x]" in captured.get()


@pytest.mark.unix
@pytest.mark.parametrize("file_format", ["csv", "jsonl"])
def test_data_in_a_terminal_is_escaped(
    node: LoopbackNode, terminal: Callable[..., Terminal], file_format: str
) -> None:
    screen = terminal("watch", "sales", "-f", file_format, "-n", "1")
    node.wait(subscriptions=1)
    node.publish("sales", [{"item": "\x1b[2J\x9b"}])
    screen.expect("\\u001b[2J\\u009b")


def test_load_reports_results_and_errors(nervix: Nervix, tmp_path: Path) -> None:
    good, bad = tmp_path / "good.csv", tmp_path / "bad.csv"
    good.write_text("cents,item\n100,lamp\n200,desk\n")
    bad.write_text("item,cents\nlamp,cheap\n")
    result = nervix("load", "till", good)
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.startswith(f"{good}: 2 rows ")
    result = nervix("load", "till", good, bad, good, "--json")
    assert result.returncode == 1
    reports = list(map(json.loads, result.stdout.splitlines()))
    assert [report["status"] for report in reports] == ["completed", "stopped", "not_started"]
    assert [report["resume_offset"] for report in reports] == [2, 0, 0]
    assert (reports[1]["error"]["line"], reports[1]["error"]["column"]) == (2, "cents")
    result = nervix("load", "till", good, "--skip", 1)
    assert result.stdout.startswith(f"{good}: 1 row ")
    assert nervix("load", "till", good, bad, "--skip", 1).returncode == 2
    result = nervix("load", "till", good, "--skip", 5)
    assert (result.returncode, "To resume" in result.stderr) == (1, False)
    result = nervix("load", "tull", good)
    assert result.returncode == 1
    assert "tull" in result.stderr


def test_load_from_stdin(nervix: Nervix) -> None:
    result = nervix("load", "till", "-", input='{"item": "lamp", "cents": 1}\n{"item": "desk"}')
    assert result.returncode == 0
    assert result.stdout.startswith("-: 2 rows ")


def test_load_accounts_for_rows_after_disconnect(
    node: LoopbackNode, nervix: Nervix, tmp_path: Path
) -> None:
    path = tmp_path / "many.csv"
    path.write_text("item,cents\n" + "lamp,1\n" * 200_000)
    node.control("cut", direction="in", kind="SubmitBatchRequest", when="after", nth=3)
    result = nervix("load", "till", path, "--json")
    report = json.loads(result.stdout)
    refused = report["failed"] + report["not_admitted"]
    lost = [part["count"] for part in refused + report["unknown"]]
    assert report["unknown"]
    assert report["rows"] + sum(lost) == 200_000
    assert result.returncode == (1 if refused else 4)
    assert node.uri in result.stderr


def test_redelivery_replaces_file(
    node: LoopbackNode, started: Started, nervix: Nervix, tmp_path: Path
) -> None:
    # Drop the acknowledgement after the file is written.
    node.control("cut", direction="in", kind="SettleEmitterBatchRequest", when="before")
    taker = started("consume", "ledger", "-o", tmp_path / "ledger", "-n", 2)
    for cents in (2000, 3000):
        result = nervix("load", "till", "-", input=json.dumps({"item": "lamp", "cents": cents}))
        assert result.returncode == 0
    output, errors = taker.communicate(timeout=60)
    assert taker.returncode == 0
    assert "redeliver" in errors
    files = output.splitlines()
    assert len(files) == 3
    assert {Path(file) for file in files} == set((tmp_path / "ledger").iterdir()), (
        "no temporary files remain"
    )
    consumed = [json.loads(Path(file).read_text())["cents"] for file in set(files)]
    assert sorted(consumed) == [2000, 3000]


def test_consumed_files_sort_in_order_across_restarts(nervix: Nervix, tmp_path: Path) -> None:
    folder = tmp_path / "ledger"
    folder.mkdir()
    (folder / f"{9:012}-ff.jsonl").write_text('{"cents": 1}')
    for cents in (2000, 3000):
        nervix("load", "till", "-", input=json.dumps({"item": "lamp", "cents": cents}))
        assert nervix("consume", "ledger", "-o", folder, "-n", 1).returncode == 0
    files = sorted(folder.iterdir())
    assert [json.loads(file.read_text())["cents"] for file in files] == [1, 2000, 3000]


def test_hints_after_a_bad_row_work(nervix: Nervix, tmp_path: Path) -> None:
    path = tmp_path / "rows.csv"
    path.write_text("Sales\n" + "lamp,1\n" * 17_000 + '"desk,free\nrug,1\nmat,free\n')
    load = "load", "till", path, "--skip-lines", 1, "--columns", "item,cents", "--quote", "none"
    report = json.loads(nervix(*load, "--dry-run", "--json").stdout)
    assert [error["line"] for error in report["errors"]] == [17_002, 17_004]
    result = nervix(*load)
    assert re.findall(r"--skip\s+(\d+)", result.stderr) == ["17000", "17001"]
    assert json.loads(nervix(*load, "--skip", 17_001, "--json").stdout)["rows"] == 1


@pytest.mark.parametrize("protocol", ["nxel", "nxsm"])
def test_csv_quickstart(started: Started, nervix: Nervix, tmp_path: Path, protocol: str) -> None:
    path = tmp_path / "bike trips.csv"
    path.write_text("day;Station name;minutes\n2024-05-01;Harbour;12.5\n2024-05-02;Mill;\n")
    trial = started("node", path, "--port", 0, "--json", NERVIX_LOOPBACK_PROTOCOL=protocol)
    assert trial.stdout is not None
    server = json.loads(trial.stdout.readline())["server"]
    watcher = started("watch", "bike_trips", "-n", 2, NERVIX_SERVER=server)
    created = nervix("-c", "SHOW CREATE SCHEMA bike_trips_row;", NERVIX_SERVER=server)
    assert (
        "(\n  day DATETIME OPTIONAL,\n  station_name STRING OPTIONAL,\n  minutes F64 OPTIONAL\n)"
        in created.stdout
    )
    while (
        "subscriptions: 1"
        not in nervix("-c", "DESCRIBE RELAY bike_trips;", NERVIX_SERVER=server).stdout
    ):
        assert watcher.poll() is None
    assert nervix("load", "bike_trips_in", path, NERVIX_SERVER=server).returncode == 0
    output, _ = watcher.communicate(timeout=60)
    assert json.loads(output.splitlines()[0]) == {
        "day": "2024-05-01T00:00:00.000000000Z",
        "station_name": "Harbour",
        "minutes": 12.5,
    }


@pytest.mark.unix
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP"])
def test_signals_during_writes_leave_a_valid_file(
    node: LoopbackNode, started: Started, tmp_path: Path, name: str
) -> None:
    path = tmp_path / "entries.parquet"
    number = getattr(signal, name)
    inherited = signal.signal(number, signal.SIG_DFL)  # A background job may ignore it.
    watcher = started("watch", "entries", "-o", path)
    signal.signal(number, inherited)
    node.wait(subscriptions=1)
    with node.connect() as session, session.open_producer("till") as till:
        till.load({"item": str(n), "cents": 1} for n in range(55_000))
    while watcher.poll() is None:
        if path.exists() and path.stat().st_size > 100:
            watcher.send_signal(number)
        time.sleep(0.001)
    items = pyarrow.parquet.read_table(path)["item"]
    assert len(items.unique()) == len(items) >= 50_000


def test_a_gap_fails_a_recording(node: LoopbackNode, started: Started) -> None:
    watcher = started("watch", "sales", "--dropping", "--sample-rate", 1)
    node.wait(subscriptions=1)
    node.publish("sales", ROWS)
    assert json.loads(watcher.stdout.readline())["cents"] == 4200
    node.control("cut")
    assert any("INTERRUPTED" in line for line in watcher.stderr)
    watcher.terminate()
    assert watcher.wait(60) == 1


def test_csv_through_standard_input_and_output(nervix: Nervix, started: Started) -> None:
    taker = started("consume", "ledger", "-o", "-", "-f", "csv", "-n", 1)
    load = "load", "till", "-", "-f", "csv", "--rename", "Price=cents", "--ignore-extra", "--json"
    result = nervix(*load, "--dry-run", input="ITEM,Price,x\ndesk,3000,\n")
    assert json.loads(result.stdout)["valid_rows"] == 1
    assert nervix(*load, input="ITEM,Price,x\nlamp,2000,\n").returncode == 0
    assert taker.communicate(timeout=60)[0] == "item,cents\nlamp,2000\n"
