"""The paced simulation's reports, files and exit statuses, including under faults."""

from __future__ import annotations

import itertools
import json
import os
import random
import re
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta, timezone
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nervix_ffi import ClockTick, Timestamp
from nervix_ffi.paced_simulation import _records
from nervix_ffi.paced_simulation.__main__ import GRAPH, NXSM_GRAPH, build_parser, choose_files
from nervix_ffi.paced_simulation._records import SetupError
from nervix_ffi.paced_simulation._report import INGESTOR_KEYS, format_description, format_duration
from nervix_ffi.paced_simulation._simulation import Interval, Simulation
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S
from tests.support.endpoints import override_reply
from tests.support.plexus import for_protocol

DOMAIN = "paced_simulation"


class Driver:
    """Runs the simulation in a subprocess."""

    def __init__(self, folder: Path, *options: str, node: LoopbackNode | None = None) -> None:
        server = ["--node"] if node is None else ["--server", node.uri]
        self.process = subprocess.Popen(
            [sys.executable, "-W", "error", "-m", "nervix_ffi.paced_simulation", *server, *options],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            encoding="utf-8",
            cwd=folder,
        )
        self.lines: list[str] = []

    def read(self) -> Iterator[str]:
        """Yield output lines as they are printed."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.lines.append(line.rstrip("\n"))
            yield self.lines[-1]

    def finish(self, steps: dict[str, Callable[[], object]] | None = None) -> tuple[int, str]:
        """Wait for exit and return (status, stderr).

        Each callback in `steps` runs once, when a line starts with its key.
        """
        waiting = dict(steps or {})
        try:
            for line in self.read():
                for key in [key for key in waiting if line.startswith(key)]:
                    waiting.pop(key)()
            assert self.process.stderr is not None
            errors = self.process.stderr.read()
            assert not waiting, f"never seen: {list(waiting)}\n{errors}" + "\n".join(
                self.lines[-30:]
            )
            return self.process.wait(100), errors
        finally:
            self.process.kill()
            self.process.communicate()

    def kinds(self) -> Counter[str]:
        """Count the output lines by their first word."""
        return Counter(line.split()[0] for line in self.lines)

    def starting(self, prefix: str) -> list[str]:
        """Return the lines with this prefix."""
        return [line for line in self.lines if line.startswith(prefix)]

    def summary(self) -> dict[str, int]:
        """Parse the counts in the last line."""
        assert self.lines[-1].startswith("SUMMARY "), self.lines[-10:]
        return {
            name: int(value)
            for name, _, value in (pair.partition("=") for pair in self.lines[-1].split()[1:])
        }


def records(folder: Path, name: str) -> list[dict[str, Any]]:
    (path,) = folder.rglob(f"paced-simulation-{name}.jsonl")
    return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]


def applied(folder: Path) -> Counter[str]:
    """Count how often each reading was applied."""
    return Counter(
        record["reading_id"] for record in records(folder, "effects") if record["kind"] == "reading"
    )


def submitted(folder: Path) -> list[str]:
    return [
        record["reading_id"]
        for record in records(folder, "ledger")
        if record["record"] == "reading"
    ]


def graph(rate: float = 4.0) -> str:
    return GRAPH.read_text(encoding="utf-8").replace("TIME RATE 4.0", f"TIME RATE {rate}")


@pytest.fixture
def node() -> Iterator[LoopbackNode]:
    with LoopbackNode(load=GRAPH) as started:
        yield started


def execute(node: LoopbackNode, statement: str) -> None:
    node.control("execute", domain=DOMAIN, statement=statement)


def cut_before_first_ack(node: LoopbackNode) -> None:
    node.control("cut", direction="in", kind="SettleEmitterBatchRequest", when="before")


@pytest.mark.rule("B-11", "B-14", "B-15")
@pytest.mark.parametrize("timestamps", ["at", "now"])
def test_run_completes_and_records_readings(tmp_path: Path, timestamps: str) -> None:
    driver = Driver(
        tmp_path,
        "--timestamps",
        timestamps,
        "--ticks",
        "12",
        "--sensors",
        "2",
        "--burst",
        "2",
        "--inspect-every",
        "4",
    )
    status, errors = driver.finish()
    assert (status, errors) == (0, ""), errors
    summary = driver.summary()
    expected = {
        "readings": 48,
        "completed": 48,
        "effects": 48,
        "duplicates": 0,
        "generations": 1,
        "inspections": 3,
    }
    assert expected.items() <= summary.items()
    assert summary["ticks_observed"] > 1
    assert (summary["consumers_joined"], summary["consumers_left"]) == (1, 0)
    words = [line.split()[0] for line in driver.lines]
    assert words[:2] == ["CONNECTED", "CLOCK"]
    assert (
        words.index("CONSUMER")
        < words.index("PRODUCER")
        < words.index("READY")
        < words.index("SUBMIT")
    )
    ingestor = {"at": "simulated_readings", "now": "live_readings"}[timestamps]
    assert driver.starting(f"PRODUCER opened ingestor={ingestor} generation=1 ")
    assert driver.starting(f"INSPECT {ingestor} source=CLIENT schema=reading owner=")[0].count(
        "status=running admission=open producers=1"
    )
    assert (
        len(driver.starting("INSPECT emitter=observed_readings consumers=1 retained_batches=")) == 3
    )
    assert len(driver.starting("OUTCOME tick=")) == len(driver.starting("SUBMITTED tick=")) == 12

    ledger, effects = records(tmp_path, "ledger"), records(tmp_path, "effects")
    reading = next(record for record in ledger if record["record"] == "reading")
    assert (reading["ingestor"], reading["timestamps"]) == (ingestor, timestamps)
    assert set(applied(tmp_path).values()) == {1}
    assert set(applied(tmp_path)) == set(submitted(tmp_path))
    assert {effect["timestamp_source"] for effect in effects} == {timestamps}


#: Files from a driver in another language, which lost its session after tick 0 and crashed after
#: tick 1.
OTHER_LEDGER = """\
{"record":"generation","generation":1}
{"record":"reading","reading_id":"g1-t0-s0-0","generation":1,"tick":0,"sensor":"sensor-0",\
"occurred_at":"2030-01-01T00:00:00Z",\
"value":5,"ingestor":"simulated_readings","timestamps":"at","stamp":"center"}
{"record":"reading","reading_id":"g1-t0-s1-0","generation":1,"tick":0,"sensor":"sensor-1",\
"occurred_at":"2030-01-01T00:00:00Z",\
"value":6,"ingestor":"simulated_readings","timestamps":"at","stamp":"center"}
{"record":"outcome","reading_ids":["g1-t0-s0-0"],"outcome":"completed","cause":""}
{"record":"outcome","reading_ids":["g1-t0-s1-0"],"outcome":"outcome_unknown","cause":"session_lost"}
{"record":"of a later version","reading_id":"g1-t0-s9-0"}
{"record":"reading","reading_id":"g1-t1-s0-0","generation":1,"tick":1,"sensor":"sensor-0",\
"occurred_at":"2029-12-31T23:59:59.899999999Z","value":7,\
"ingestor":"simulated_readings","timestamps":"at","stamp":"before_window"}
{"record":"reading","reading_id":"g1-t1-s1-0","generation":1,"tick":1,"sensor":"sensor-1",\
"occurred_at":"2030-01-01T00:00:00.100Z","value":8,\
"ingestor":"simulated_readings","timestamps":"at","stamp":"center"}
"""
OTHER_EFFECTS = """\
{"kind":"reading","reading_id":"g1-t0-s0-0","sensor":"sensor-0","tick":0,\
"occurred_at":"2030-01-01T00:00:00Z",\
"admitted_at":"2030-01-01T00:00:00.012345678Z","timestamp_source":"at","value":5,"generation":1}
{"kind":"reading","reading_id":"g1-t0-s1-0","sensor":"sensor-1","tick":0,\
"occurred_at":"2030-01-01T00:00:00Z",\
"admitted_at":"2030-01-01T00:00:00.012345678Z","timestamp_source":"at","value":6,"generation":1}
{"kind":"rejection","reading_id":"g1-t0-s8-0",\
"occurred_at":"2029-12-31T23:59:59.899999999Z","error_code":"validation",\
"error_message":"too late","generation":1}
"""

#: The expected keys of each record type.
LINES = {
    "generation": "record generation",
    "reading": "record reading_id generation tick sensor occurred_at value ingestor "
    "timestamps stamp",
    "outcome": "record reading_ids outcome cause",
}
EFFECT_LINES = {
    "reading": "kind reading_id sensor tick occurred_at admitted_at timestamp_source "
    "value generation",
    "rejection": "kind reading_id occurred_at error_code error_message generation",
}


@pytest.mark.rule("B-15", "N-8")
def test_resumes_run_of_other_driver(tmp_path: Path) -> None:
    (tmp_path / "paced-simulation-ledger.jsonl").write_text(OTHER_LEDGER, encoding="utf-8")
    (tmp_path / "paced-simulation-effects.jsonl").write_text(OTHER_EFFECTS, encoding="utf-8")
    with LoopbackNode(
        load=graph().replace("START AT NOW", "START AT '2030-01-01T00:00:00Z'")
    ) as node:
        driver = Driver(
            tmp_path,
            "--replay",
            "--ticks",
            "2",
            "--sensors",
            "2",
            "--invalid-every",
            "2",
            "--credit-bytes",
            "64KiB",
            node=node,
        )
        assert driver.finish() == (0, "")

    clock = driver.starting("CLOCK ")[0]
    assert clock.startswith(
        "CLOCK generation=1 state=paced period=100ms skew=100ms origin=2030-01-01T00:00:00Z anchor="
    )
    assert clock.endswith("Z rate=4")
    assert " bytes=65536 " in driver.starting("PRODUCER opened")[0]
    assert driver.starting(
        "CONSUMER opened consumer=output-1 emitter=observed_readings generation=1 "
    )[0].endswith(" bytes=8388608")
    assert driver.starting("REPLAY") == [
        "REPLAY tick=0 readings=1",
        "REPLAY expired tick=1 readings=1",
        "REPLAY tick=1 readings=1",
    ]
    assert {
        "readings": 6,
        "completed": 6,
        "effects": 4,
        "duplicates": 1,
        "rejection_notices": 1,
    }.items() <= driver.summary().items()

    ledger = records(tmp_path, "ledger")[len(OTHER_LEDGER.splitlines()) :]
    assert ledger[0] == {"record": "generation", "generation": 1}
    assert [" ".join(line) for line in ledger] == [LINES[line["record"]] for line in ledger]
    assert {(line["outcome"], line["cause"]) for line in ledger if line["record"] == "outcome"} == {
        ("completed", "")
    }
    readings = [line for line in ledger if line["record"] == "reading"]
    assert [line["stamp"] for line in readings] == ["center", "center", "before_window", "center"]
    for line in readings:
        assert line["reading_id"] == f"g1-t{line['tick']}-s{line['sensor'][-1]}-0"
        if line["stamp"] == "center":
            center = datetime(2030, 1, 1, tzinfo=timezone.utc) + line["tick"] * timedelta(
                milliseconds=100
            )
            assert datetime.fromisoformat(line["occurred_at"].replace("Z", "+00:00")) == center

    effects = records(tmp_path, "effects")[len(OTHER_EFFECTS.splitlines()) :]
    assert [" ".join(line) for line in effects] == [EFFECT_LINES[line["kind"]] for line in effects]
    assert {line["generation"] for line in effects} == {1}
    assert set(applied(tmp_path).values()) == {1}


@pytest.mark.rule("B-11")
def test_out_of_window_readings_are_reported(tmp_path: Path) -> None:
    driver = Driver(tmp_path, "--ticks", "9", "--invalid-every", "3")
    status, errors = driver.finish()
    assert (status, errors) == (0, ""), errors
    assert {
        "readings": 27,
        "completed": 27,
        "effects": 24,
        "rejection_notices": 3,
    }.items() <= driver.summary().items()
    assert len(driver.starting("REJECTED reading_id=g1-t")) == 3
    notices = [record for record in records(tmp_path, "effects") if record["kind"] == "rejection"]
    stamped = {
        record["reading_id"]: record["occurred_at"]
        for record in records(tmp_path, "ledger")
        if record["record"] == "reading"
    }
    assert len(notices) == 3
    assert all(
        notice["error_code"] == "validation"
        and stamped[notice["reading_id"]] == notice["occurred_at"]
        for notice in notices
    )


@pytest.mark.rule("B-15", "EC-6", "N-6")
def test_departing_consumer_loses_nothing(tmp_path: Path) -> None:
    driver = Driver(
        tmp_path,
        "--ticks",
        "30",
        "--consumers",
        "3",
        "--consumer-leave-after",
        "2",
        "--processing-time",
        "5ms",
        "--credit-batches",
        "4",
    )
    status, errors = driver.finish()
    assert (status, errors) == (0, ""), errors
    assert {
        "completed": 90,
        "consumers_joined": 3,
        "consumers_left": 1,
    }.items() <= driver.summary().items()
    assert driver.starting("CONSUMER left consumer=output-3") == ["CONSUMER left consumer=output-3"]
    assert {line.split()[1] for line in driver.starting("DELIVERY")} >= {
        "consumer=output-1",
        "consumer=output-2",
    }
    assert set(applied(tmp_path).values()) == {1}
    assert len(applied(tmp_path)) == 90


@pytest.mark.rule("P-4", "B-14")
def test_late_consumers_cause_backpressure(tmp_path: Path) -> None:
    driver = Driver(tmp_path, "--ticks", "10", "--consumer-delay", "2s", "--credit-batches", "2")
    status, errors = driver.finish()
    assert (status, errors) == (0, ""), errors
    assert driver.starting("CONSUMER delayed consumer=output-1 delay=2s")
    assert driver.starting("WAITING credit outstanding_batches=2 outstanding_bytes=")
    assert driver.summary()["credit_waits"] > 0


@pytest.mark.rule("K-5", "P-8", "B-9", "B-14", "B-15", "B-16", "N-8")
def test_disconnect_loses_outcomes_but_not_effects(tmp_path: Path) -> None:
    with LoopbackNode(load=graph(1.0)) as node:
        cut_before_first_ack(node)
        driver = Driver(tmp_path, "--ticks", "5", "--credit-batches", "1", node=node)
        status, errors = driver.finish()
    assert (status, errors) == (3, ""), errors
    summary = driver.summary()
    assert (summary["readings"], summary["completed"], summary["outcome_unknown"]) == (15, 12, 3)
    assert driver.starting("INTERRUPTED clock domain=paced_simulation")
    assert driver.starting("INTERRUPTED consumer=output-1")
    assert any(line.endswith("outcome_unknown session_lost") for line in driver.starting("OUTCOME"))
    assert set(applied(tmp_path).values()) == {1}
    assert len(driver.starting("SUBMITTED")) == 5, "nothing is resent automatically"


@pytest.mark.rule("B-14", "B-15", "N-8")
def test_lost_readings_are_replayed_once(tmp_path: Path) -> None:
    with LoopbackNode(load=graph(1.0)) as node:
        cut_before_first_ack(node)
        assert Driver(tmp_path, "--ticks", "6", node=node).finish()[0] == 3
        again = Driver(tmp_path, "--ticks", "0", "--replay", node=node)
        assert again.finish() == (0, "")
        assert again.starting("REPLAY tick=")
        assert again.summary()["readings"] > 0
        assert set(applied(tmp_path)) == set(submitted(tmp_path))
        assert set(applied(tmp_path).values()) == {1}
        third = Driver(tmp_path, "--ticks", "0", "--replay", node=node)
        assert third.finish() == (0, "")
        assert third.summary()["readings"] == 0
        execute(node, "STOP;")
        execute(node, "START AT NOW TIME RATE 1.0;")
        with (tmp_path / "paced-simulation-ledger.jsonl").open("a", encoding="utf-8") as ledger:
            ledger.write(
                json.dumps({**records(tmp_path, "ledger")[1], "reading_id": "g1-t1-s9-0"})
                + '\n{"record": "torn'
            )
        last = Driver(tmp_path, "--ticks", "0", "--replay", node=node)
        assert last.finish() == (0, "")
        assert last.starting("REPLAY") == ["REPLAY skipped generation=1 readings=1"]


@pytest.mark.unix
@pytest.mark.rule("P-8", "B-11", "B-16")
def test_follows_domain_restart(tmp_path: Path, node: LoopbackNode) -> None:
    driver = Driver(tmp_path, "--ticks", "100000", "--follow-generations", node=node)
    assert any(line.startswith("OUTCOME") for line in driver.read())
    execute(node, "STOP;")
    execute(node, "START AT NOW TIME RATE 4.0;")
    assert "READY generation=2" in driver.read()
    status, errors = driver.finish({"SUBMITTED": lambda: driver.process.send_signal(signal.SIGINT)})
    assert status in (0, 3), errors
    assert driver.summary()["generations"] == 2
    assert driver.starting("REOPENED generation=2 ingestor=simulated_readings after=")
    assert [line.split()[1] for line in driver.starting("CONSUMER reopened")]
    assert any(name.startswith("g2-") for name in applied(tmp_path))
    assert set(applied(tmp_path).values()) == {1}


@pytest.mark.rule("B-11", "B-16")
def test_stop_ends_run_without_follow(tmp_path: Path, node: LoopbackNode) -> None:
    driver = Driver(tmp_path, "--ticks", "500", node=node)
    status, _ = driver.finish({"OUTCOME": lambda: execute(node, "STOP;")})
    assert status in (0, 3)
    assert driver.starting("STOPPING reason=domain_stopped")
    assert driver.starting("CLOCK generation=1 state=stopped")


@pytest.mark.unix
@pytest.mark.rule("B-14")
def test_ctrl_c_shuts_down_gracefully(tmp_path: Path, node: LoopbackNode) -> None:
    driver = Driver(tmp_path, "--ticks", "5000", node=node)
    status, errors = driver.finish({"OUTCOME": lambda: driver.process.send_signal(signal.SIGINT)})
    assert driver.starting("STOPPING") == ["STOPPING reason=interrupted"]
    summary = driver.summary()
    # The one batch that may have been waiting for credit is not sent.
    assert summary["readings"] - summary["completed"] == summary["not_admitted"] in (0, 3)
    assert (status, errors) == (3 if summary["not_admitted"] else 0, ""), errors


@pytest.mark.unix
@pytest.mark.rule("B-14")
def test_ctrl_c_drops_batch_waiting_for_credit(tmp_path: Path, node: LoopbackNode) -> None:
    driver = Driver(
        tmp_path, "--ticks", "50", "--credit-batches", "1", "--consumer-delay", "3s", node=node
    )
    status, errors = driver.finish(
        {"WAITING credit": lambda: driver.process.send_signal(signal.SIGINT)}
    )
    assert (status, errors) == (3, ""), errors
    assert any(
        line.endswith("readings=3 not_admitted not_sent") for line in driver.starting("OUTCOME")
    )
    assert driver.summary()["not_admitted"] == 3


@pytest.mark.rule("B-12")
@pytest.mark.parametrize(
    ("statement", "options", "words"),
    [
        ("STOP;", [], "stopped"),
        (None, ["--domain", "nowhere"], "nowhere"),
        (None, ["--emitter", "nothing"], "nothing"),
        (None, ["--ingestor", "observed_readings"], ""),
        (None, ["--credit-bytes", "1KiB"], ""),
        (None, ["--ticks", "-1"], "--ticks"),
        (None, ["--timestamps", "then"], "--timestamps"),
    ],
)
def test_invalid_options_exit_2(
    tmp_path: Path, node: LoopbackNode, statement: str | None, options: list[str], words: str
) -> None:
    if statement is not None:
        execute(node, statement)
    status, errors = Driver(tmp_path, *options, node=node).finish()
    assert (status, "error: " in errors, words in errors) == (2, True, True), errors


@pytest.mark.rule("P-5")
@pytest.mark.parametrize("ticks", ["2", "50"], ids=["at the end", "waiting for credit"])
def test_outstanding_outcomes_exit_1(tmp_path: Path, node: LoopbackNode, ticks: str) -> None:
    options = "--credit-batches", "2", "--consumer-delay", "1m", "--deadline", "200ms"
    driver = Driver(tmp_path, "--ticks", ticks, *options, node=node)
    status, errors = driver.finish()
    assert status == 1
    assert re.fullmatch(r"error: 2 .*deadline.*\n", errors)
    assert driver.summary()["completed"] == 0


@pytest.mark.parametrize(
    "options", [["--server", "http://127.0.0.1:1"], ["--username", "guest", "--password", "wrong"]]
)
def test_connection_failure_exits_2(tmp_path: Path, options: list[str]) -> None:
    with LoopbackNode(load=GRAPH, user="guest", password="sesame") as node:
        driver = Driver(tmp_path, *options, node=node)
        status, errors = driver.finish()
    assert (status, driver.lines) == (2, [])
    assert errors.startswith("error: ")


@pytest.mark.unix
@pytest.mark.rule("B-15", "N-6", "N-8")
def test_kill_neither_loses_nor_duplicates(tmp_path: Path) -> None:
    chance = random.Random(20)
    # Arrival timestamps keep every reading replayable, however slow the machine is.
    options = ["--replay", "--timestamps", "now", "--consumers", "2"]
    with LoopbackNode(load=GRAPH) as node:
        for cue in ["SUBMIT ", "SUBMITTED", "DELIVERY", "ACK", "OUTCOME"] * 2:
            driver = Driver(tmp_path, "--ticks", "100000", *options, node=node)
            cues = (line for line in driver.read() if line.startswith(cue))
            for _ in range(chance.randint(3, 6)):
                next(cues)
            driver.process.kill()
            assert driver.finish()[0] == -signal.SIGKILL
        last = Driver(tmp_path, "--ticks", "0", *options, node=node)
        status, errors = last.finish()
        assert (status, errors) == (0, ""), errors
    assert len(submitted(tmp_path)) >= 12
    assert set(applied(tmp_path)) == set(submitted(tmp_path))
    assert set(applied(tmp_path).values()) == {1}


@pytest.mark.unix
def test_briefly_uninstalled_clock_is_awaited(tmp_path: Path, node: LoopbackNode) -> None:
    def install(installed: bool) -> Callable[[], object]:
        return lambda: node.control("clock_installed", domain=DOMAIN, installed=installed)

    driver = Driver(tmp_path, "--ticks", "100000", node=node)
    lines = driver.read()
    for cue, action in [
        ("OUTCOME", install(False)),
        ("CLOCK generation=1 state=uninstalled", install(True)),
        ("CLOCK generation=1 state=paced", lambda: None),
        ("SUBMIT ", lambda: driver.process.send_signal(signal.SIGINT)),
    ]:
        assert any(line.startswith(cue) for line in lines), cue
        action()
    driver.finish()
    assert driver.starting("STOPPING") == ["STOPPING reason=interrupted"]


def test_clock_interrupted_just_after_a_read_does_not_end_the_run(node: LoopbackNode) -> None:
    class Interrupted(Simulation):
        """Its connection is lost as soon as it has seen that the clock is available."""

        reads = itertools.count()
        clock_interrupted = property(lambda self: next(self.reads) > 0, lambda *_: None)

    simulation = Interrupted(build_parser().parse_args(["--node"]))
    with node.connect(domain=DOMAIN) as simulation.session, simulation.session.attach_clock():
        assert simulation._await_installed(TIMEOUT_S) is not None


def test_no_clock_event_is_reported_after_the_summary(
    node: LoopbackNode, capsys: pytest.CaptureFixture[str]
) -> None:
    simulation = Simulation(build_parser().parse_args(["--node"]))
    simulation.effects = SimpleNamespace(applied=set())
    simulation.clock_interrupted = True  # So the clock stays attached at the end.
    with node.connect(domain=DOMAIN) as session, session.attach_clock() as clock:
        assert simulation._finish([], 0) == 0
        node.control("cut")
        simulation.clock = itertools.islice(
            (event for event in clock if not isinstance(event, ClockTick)), 1
        )
        simulation._follow_clock()
    assert capsys.readouterr().out.splitlines()[-1].startswith("SUMMARY ")


def test_delayed_consumer_can_leave_before_it_opens(capsys: pytest.CaptureFixture[str]) -> None:
    simulation = Simulation(build_parser().parse_args(["--node"]))
    simulation._consume("output-1", "reading", "unused", 1e-9, Interval(seconds=0))
    assert capsys.readouterr().out.endswith("CONSUMER left consumer=output-1\n")


def test_clock_that_stays_uninstalled_is_status_2(tmp_path: Path, node: LoopbackNode) -> None:
    # The deadline also limits the wait for outcomes, so keep few in flight.
    options = "--ticks", "100000", "--deadline", "3s", "--credit-batches", "1"
    driver = Driver(tmp_path, *options, node=node)
    status, _ = driver.finish(
        {"OUTCOME": lambda: node.control("clock_installed", domain=DOMAIN, installed=False)}
    )
    assert status == 2
    assert driver.summary()["readings"] > 0


def test_replay_with_arrival_timestamps_never_expires(tmp_path: Path, node: LoopbackNode) -> None:
    ledger = OTHER_LEDGER.replace("2030-", "2001-").replace("2029-", "2000-")
    (tmp_path / "paced-simulation-ledger.jsonl").write_text(ledger, encoding="utf-8")
    driver = Driver(tmp_path, "--replay", "--timestamps", "now", "--ticks", "0", node=node)
    assert driver.finish() == (0, "")
    assert set(applied(tmp_path)) == {"g1-t0-s1-0", "g1-t1-s0-0", "g1-t1-s1-0"}


@pytest.mark.parametrize("options", ["--node --replay", "--ledger a --effects ./a"])
def test_unsafe_choice_of_files_is_refused(options: str) -> None:
    with pytest.raises(SetupError):
        choose_files(build_parser().parse_args(options.split()))


@pytest.mark.parametrize(
    "options", ["--node --server x", "--credit-batches 4294967296", "--credit-bytes 99999999999GiB"]
)
def test_parser_refuses(options: str) -> None:
    with pytest.raises(SystemExit, match="2"):
        build_parser().parse_args(options.split())


@pytest.mark.parametrize("store", [_records.LedgerFile, _records.Effects])
@pytest.mark.parametrize(
    "content",
    [
        b"first\nlast",
        b"one line",
        b'{"a": 1}',
        b'{"a": 1}\n{',
        b"[1]\n2",
        b'{"record":"reading"}\n{',
    ],
)
def test_foreign_file_is_not_changed(tmp_path: Path, store: type, content: bytes) -> None:
    (path := tmp_path / "notes").write_bytes(content)
    for unusable in (path, tmp_path):
        with pytest.raises(SetupError):
            store(unusable)
    assert path.read_bytes() == content


def test_report_omits_the_password_of_a_url(
    tmp_path: Path, imitations: dict[int, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NERVIX_CLIENT_LIBRARY", str(imitations[3]))
    with LoopbackNode(load=GRAPH, password="sesame", protocol="nxel") as node:
        host = node.uri.removeprefix("http://")
        url = f"nervix://default:sesame@{host}"
        driver = Driver(tmp_path, "--ticks", "0", "--server", url, node=node)
        assert driver.finish() == (0, "")
        assert driver.lines[0] == f"CONNECTED server=nervix://{host} domain={DOMAIN}"


def test_idle_consumers_then_lost_server(tmp_path: Path) -> None:
    options = "--consumers", "8", "--consumer-leave-after", "200ms", "--deadline", "10ms"
    with LoopbackNode(load=graph().replace("PERIOD 100ms", "PERIOD 24h")) as node:
        driver = Driver(tmp_path, *options, node=node)
        for _ in driver.read():
            if driver.starting("READY") and driver.starting("CONSUMER left"):
                break
        node.control("accept", mode="refuse")
        node.control("cut")
        assert driver.finish()[0] == 2
    assert driver.starting("STOPPING") == ["STOPPING reason=clock_unavailable"]
    assert driver.starting("SUMMARY readings=0 ")


def test_runs_on_new_nodes_share_no_files(tmp_path: Path) -> None:
    for run in (1, 2):
        driver = Driver(tmp_path, "--ticks", "2")
        assert driver.finish() == (0, "")
        assert len(applied(tmp_path / f"paced-simulation-run-{run}")) == 6
    used = "paced-simulation-run-1/paced-simulation-effects.jsonl"
    assert Driver(tmp_path, "--effects", used).finish()[0] == 2


def test_ack_timeout_cause(tmp_path: Path) -> None:
    with LoopbackNode(load=graph()) as node:
        override_reply(node, "SubmitBatchRequest", "AckTimedOut")
        driver = Driver(tmp_path, "--ticks", "1", node=node)
        assert driver.finish() == (3, "")
    assert driver.starting("OUTCOME")[0].endswith(" processing_failed ack_timeout")
    assert records(tmp_path, "ledger")[-1]["cause"] == "ack_timeout"


def test_inspection_of_real_server_reply() -> None:
    reply = """\
ingestor: till
kind: INGESTOR
from: CLIENT PRODUCER SCHEMA sale
schema: sale
owner: node-1
status: running
admission: open
producers: 1
forwarded producers: 0
outstanding batches: 2
outstanding bytes: 3
admitted batches: 4
output 0: into=sales construction=present branch=UNBRANCHED flush=IMMEDIATE
metrics:
  outgoing_edges:
    messages_total sent relay=sales physical_node=node-1 total=7 wall_rate_per_sec=0.4
"""
    assert format_description(reply, INGESTOR_KEYS) == (
        "source=CLIENT schema=sale owner=node-1 status=running admission=open producers=1 "
        "outstanding_batches=2 outstanding_bytes=3 admitted_batches=4"
    )


@pytest.mark.parametrize(
    ("nanoseconds", "text"),
    [
        (0, "1970-01-01T00:00:00Z"),
        (1_893_456_000_000_000_001, "2030-01-01T00:00:00.000000001Z"),
        (1_893_456_000_120_000_000, "2030-01-01T00:00:00.120Z"),
        (1_893_456_000_000_120_000, "2030-01-01T00:00:00.000120Z"),
        (-1, "1969-12-31T23:59:59.999999999Z"),
    ],
)
def test_timestamp_format(nanoseconds: int, text: str) -> None:
    assert Timestamp(nanoseconds).isoformat() == text
    assert _records.parse_time(text) == nanoseconds


@pytest.mark.parametrize(
    ("nanoseconds", "text"),
    [
        (10**8, "100ms"),
        (15 * 10**8, "1500ms"),
        (60 * 10**9, "1m"),
        (90 * 10**9, "90s"),
        (1001, "1001ns"),
    ],
)
def test_duration_format(nanoseconds: int, text: str) -> None:
    assert format_duration(nanoseconds) == text


@given(nanoseconds=st.integers(-(2**63), 2**63 - 1))
def test_timestamp_round_trip(nanoseconds: int) -> None:
    assert _records.parse_time(Timestamp(nanoseconds).isoformat()) == nanoseconds


def test_truncated_line_is_dropped(tmp_path: Path) -> None:
    path = tmp_path / "effects"
    path.write_bytes(
        b'{"kind": "reading", "reading_id": "a"}\n{"kind": "reading", "reading_id": "b"'
    )
    store = _records.Effects(path)
    assert [
        effect["reading_id"]
        for effect in store.apply([{"kind": "reading", "reading_id": name} for name in "ab"])
    ] == ["b"]
    store.close()
    assert [json.loads(line)["reading_id"] for line in path.read_text().splitlines()] == ["a", "b"]
    assert os.path.getsize(path) == len(path.read_bytes())


def test_run_on_official_library(
    tmp_path: Path, imitation: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("NERVIX_LOOPBACK_PROTOCOL", raising=False)
    driver = Driver(tmp_path, "--library", str(imitation), "--ticks", "12", "--inspect-every", "6")
    assert driver.finish() == (0, "")
    assert driver.summary()["effects"] == 36


def test_graph_for_the_older_protocol(tmp_path: Path) -> None:
    assert NXSM_GRAPH.read_text("utf-8") == for_protocol(GRAPH.read_text("utf-8"), "nxsm")
    with LoopbackNode(load=NXSM_GRAPH, protocol="nxsm") as node:
        assert Driver(tmp_path, "--ticks", "2", node=node).finish() == (0, "")


def test_own_node_ignores_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SERVER", "DOMAIN", "USERNAME", "PASSWORD", "CA_FILE"):
        monkeypatch.setenv(f"NERVIX_{name}", "other")
    assert Driver(tmp_path, "--ticks", "2").finish() == (0, "")
