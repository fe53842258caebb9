"""The harness that drives a probe's scenario on a loopback node and checks its report."""

from __future__ import annotations

import json
import struct
from contextlib import closing
from itertools import zip_longest
from pathlib import Path
from typing import Any

from nervix_ffi import Timestamp
from nervix_ffi.conformance._checks import ProbeSettings, Report, check
from nervix_ffi.conformance._clock import probe_clock
from nervix_ffi.conformance._io import probe_io
from nervix_ffi.conformance._rows import probe_rows
from nervix_ffi.testing import LoopbackNode

PROBES = {"rows": probe_rows, "clock": probe_clock, "io": probe_io}
SCENARIOS = Path(__file__).with_name("scenarios")

DOMAIN = "conformance"
SETTINGS = {
    "USERNAME": "prober",
    "PASSWORD": "sesame",
    "DOMAIN": DOMAIN,
    "RELAY": "typed_rows",
    "SUBSCRIPTION": "probe",
    "ROWS": "3",
    "INGESTOR": "typed_in",
    "EMITTER": "typed_out",
}


def run_scenario(name: str, protocol: str) -> Report:
    """Run a probe on a new loopback node."""
    graph = SCENARIOS / (f"{name}.nspl" if protocol == "nxsm" else f"{name}.plexus")
    with LoopbackNode(
        user=SETTINGS["USERNAME"], password=SETTINGS["PASSWORD"], load=graph, protocol=protocol
    ) as node:
        yield from drive_scenario(name, node, node.uri)


def drive_scenario(name: str, node: LoopbackNode, uri: str) -> Report:
    """Yield a probe's report while acting on its cues, and fail at the first unexpected line."""
    expected = (SCENARIOS / f"{name}.report").read_text(encoding="utf-8").splitlines()
    settings = ProbeSettings(SETTINGS, GRPC_URI=uri, CA_FILE="")  # Hides NERVIX_CA_FILE.
    with closing(PROBES[name](settings)) as report:
        for index, (line, wanted) in enumerate(zip_longest(report, expected)):
            if line is not None:
                yield line
            check(line == wanted, f"line {index + 1}: expected {wanted!r}, got {line!r}")
            if line not in expected[:index]:  # Only the first occurrence of a line is a cue.
                _act_on_cue(node, line)


def scenario_rows() -> list[dict[str, Any]]:
    """Read ``rows.json``, which has floats as their bits, bytes in hex and times as nanoseconds."""

    def decode(value: dict[str, Any]) -> object:
        if "bits" in value:
            bits = bytes.fromhex(value["bits"])
            return struct.unpack(">f" if len(bits) == 4 else ">d", bits)[0]
        if "hex" in value:
            return bytes.fromhex(value["hex"])
        return value | {"at": Timestamp(value["at"])}

    rows: list[dict[str, Any]] = json.loads(
        (SCENARIOS / "rows.json").read_bytes(), object_hook=decode
    )
    return rows


def _act_on_cue(node: LoopbackNode, line: str) -> None:
    match line.split():
        case ["SUBSCRIBED"]:
            for row in scenario_rows():
                node.publish(SETTINGS["RELAY"], [row], domain=DOMAIN)
        case ["TICK", _, "generation=1", _]:
            for statement in ("STOP;", "START AT '2031-01-01T00:00:00Z' TIME RATE 4.0;"):
                node.control("execute", domain=DOMAIN, statement=statement)
        case ["TICK", _, "generation=2", _] | ["HOLDING"]:
            node.control("accept", mode="refuse")
            node.control("cut")
        case ["INTERRUPTED", _] | ["WAITING", "restore"]:
            node.control("accept", mode="accept")
