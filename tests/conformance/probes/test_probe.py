"""The conformance probes print the expected reports byte for byte."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from nervix_ffi import DeadlineError
from nervix_ffi.conformance import _clock, _scenarios
from nervix_ffi.conformance.__main__ import main
from nervix_ffi.conformance._checks import ProbeSettings
from nervix_ffi.conformance._scenarios import DOMAIN, PROBES, SETTINGS, drive_scenario
from nervix_ffi.testing import LoopbackNode
from tests.conformance.probes import golden
from tests.support.programs import run_python
from tests.support.scenarios import scenario_table

Capture = pytest.CaptureFixture[str]


def start_node(name: str, nodes: int = 1) -> LoopbackNode:
    return LoopbackNode(
        nodes, user=SETTINGS["USERNAME"], password=SETTINGS["PASSWORD"], load=golden.graph(name)
    )


def run_program(*arguments: str) -> subprocess.CompletedProcess[str]:
    return run_python("-m", "nervix_ffi.conformance", *arguments)


@pytest.mark.rule("K-2", "K-4", "K-5", "B-9", "B-11")
@pytest.mark.rule("P-5", "P-8", "EC-3", "EC-4", "EC-5", "B-12", "B-13", "B-14", "B-15", "B-16")
@pytest.mark.parametrize("protocol", ["nxel", "nxsm"])
@pytest.mark.parametrize("name", PROBES)
def test_probe_on_own_node(name: str, protocol: str, capsys: Capture) -> None:
    assert main([name, "--node", "--protocol", protocol]) == 0
    assert capsys.readouterr() == (golden.expected_report(name), "")


@pytest.mark.parametrize("name", PROBES)
def test_probe_through_follower(name: str) -> None:
    with start_node(name, nodes=3) as node:
        report = list(drive_scenario(name, node, node.followers[-1]))
    assert report == golden.expected_report(name).splitlines()


def test_io_probe_releases_everything() -> None:
    with start_node("io") as node:
        list(drive_scenario("io", node, node.uri))
        for model, lines in {
            "INGESTOR typed_in": {"producers: 0", "outstanding batches: 0"},
            "EMITTER typed_out": {"consumers: 0", "retained batches: 0"},
        }.items():
            reply = node.control("execute", domain=DOMAIN, statement=f"DESCRIBE {model};")
            assert lines <= set(reply["message"].splitlines())


@pytest.mark.rule("R-3", "R-4", "R-5", "B-4", "B-6")
@pytest.mark.parametrize("name", ["keys", "lists", "many"])
def test_rows_probe_on_other_relays(name: str) -> None:
    relay = golden.read_scenario(name).relay
    batches = golden.batches(name)
    report = []
    with start_node(name) as node:
        rows = str(sum(map(len, batches)))
        for line in PROBES["rows"](
            ProbeSettings(SETTINGS, GRPC_URI=node.uri, RELAY=relay, ROWS=rows)
        ):
            report.append(line)
            if line == "SUBSCRIBED":
                for batch in batches:
                    node.publish(relay, scenario_table(name, batch), domain=DOMAIN)
    assert report == golden.expected_report(name).splitlines()


@pytest.mark.integration
@pytest.mark.rule("B-6", "R-5")
@pytest.mark.parametrize("name", PROBES)
def test_probe_on_official_library(
    name: str, imitation: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("NERVIX_LOOPBACK_PROTOCOL", raising=False)
    result = run_program(name, "--node", "--library", str(imitation))
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout == golden.expected_report(name)


def test_unusable_library_is_one_line() -> None:
    result = run_program("--node", "--library", "no-such-library.so")
    (line,) = result.stderr.splitlines()
    assert (result.returncode, result.stdout) == (1, "")
    assert line.startswith("probe failed: ")
    assert "no-such-library.so" in line


@pytest.mark.parametrize(
    ("old", "new"), [("u8:255", "u8:254"), ("PASS\n", ""), ("PASS\n", "PASS\nMORE\n")]
)
def test_unexpected_report_fails(
    old: str, new: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    # The default, copy2, calls a function that Wine 8 lacks.
    scenarios = shutil.copytree(_scenarios.SCENARIOS, tmp_path / "copy", copy_function=shutil.copy)
    (scenarios / "rows.report").write_text(
        golden.expected_report("rows").replace(old, new), "utf-8"
    )
    monkeypatch.setattr(_scenarios, "SCENARIOS", scenarios)
    assert main(["--node"]) == 1
    assert capsys.readouterr().err.startswith("probe failed: line ")


def test_server_from_environment(monkeypatch: pytest.MonkeyPatch, capsys: Capture) -> None:
    with start_node("rows") as node:
        for name, value in {**SETTINGS, "GRPC_URI": node.uri, "ROWS": "0"}.items():
            monkeypatch.setenv(f"NERVIX_PROBE_{name}", value)
        assert main([]) == 0
        assert capsys.readouterr().out.endswith("SUBSCRIBED\nCHECKS ok\nCLOSED completed\nPASS\n")

        monkeypatch.setenv("NERVIX_PROBE_PASSWORD", "xyzzy")
        assert main([]) == 1
        (line,) = capsys.readouterr().err.splitlines()
        assert line.startswith("probe failed: ")
        assert "xyzzy" not in line


def test_empty_library_is_not_the_bundled_one(capsys: Capture) -> None:
    assert main(["--node", "--library", ""]) == 1
    assert capsys.readouterr().out == ""


def test_clock_probe_ends_without_a_harness(monkeypatch: pytest.MonkeyPatch) -> None:
    with start_node("clock") as node:
        report = PROBES["clock"](ProbeSettings(SETTINGS, GRPC_URI=node.uri))
        assert any(line.startswith("TICK") for line in report)
        monkeypatch.setattr(_clock, "TIMEOUT_S", 0.5)
        with pytest.raises(DeadlineError):
            next(report)


def test_missing_setting_is_named(capsys: Capture) -> None:
    assert main([]) == 1
    assert "NERVIX_PROBE_RELAY" in capsys.readouterr().err


@pytest.mark.parametrize("name", ["keys", "lists", "many", "rows"])
def test_expected_reports_match_independent_reader(name: str) -> None:
    assert golden.report(name) == golden.expected_report(name)


def test_own_node_ignores_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("SERVER", "DOMAIN", "USERNAME", "PASSWORD", "CA_FILE"):
        monkeypatch.setenv(f"NERVIX_{name}", "other")
    assert main(["--node"]) == 0
