"""Threads, forks and interpreter shutdown with every kind of handle open."""

from __future__ import annotations

import subprocess
import threading

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    BackgroundCall,
    endpoints,
    expect_line,
    finish,
    node_with,
    reading,
    wait,
)
from tests.support.programs import program, start_python

GRAPH = (
    endpoints.GRAPH
    + """
USE lab;
CREATE SCHEMA reading (id U32, value I64 OPTIONAL, note STRING);
CREATE RELAY readings SCHEMA reading UNBRANCHED;
CREATE PACED DOMAIN beat WITH PERIOD 20ms SKEW 1ms;
USE beat;
START;
"""
)

node = node_with(GRAPH)


@pytest.mark.rule("B-2", "B-3", "B-9", "B-14", "B-15", "F-9")
@pytest.mark.parametrize("seed", [1, 2])
def test_concurrent_use(node: LoopbackNode, seed: int) -> None:
    process = start_python("-Xdev", program("stress/hammer"), node.uri, str(seed), "3")
    stop = threading.Event()

    def publish() -> None:
        rows = [reading(number, "n" * 100) for number in range(10)]
        while not stop.is_set():
            node.publish("readings", rows, domain=DOMAIN)

    publishing = BackgroundCall(publish)
    output, errors = finish(process)
    stop.set()
    publishing.result()
    print(output)
    assert (errors, process.returncode) == ("", 0)
    assert output.endswith("DONE\n")
    wait(
        node,
        sessions={"exactly": 0},
        clocks={"exactly": 0},
        producers={"exactly": 0},
        consumers={"exactly": 0},
    )


def publish_when_open(process: subprocess.Popen[str], node: LoopbackNode) -> None:
    """Wait until the program has opened its handles, then publish a row."""
    expect_line(process, "OPEN")
    node.publish("readings", [reading(1, "x")], domain=DOMAIN)
    assert process.stdin is not None
    process.stdin.write("\n")
    process.stdin.flush()


@pytest.mark.timing
@pytest.mark.unix
@pytest.mark.rule("B-2", "B-3", "B-14", "B-15")
def test_fork_with_handles_in_use(node: LoopbackNode) -> None:
    """Inherited handles are closed in the child. Views and the parent are unaffected."""
    process = start_python("-Xdev", program("stress/fork_in_use"), node.uri)
    publish_when_open(process, node)
    assert finish(process) == ("DONE\n", "")
    assert process.returncode == 0


@pytest.mark.rule("B-2", "B-3", "X-7")
@pytest.mark.parametrize("kept", ["in the module", "in a cycle", "by the threads"])
def test_exit_with_blocked_daemon_threads(node: LoopbackNode, kept: str) -> None:
    process = start_python("-Xdev", program("stress/exit_blocked"), node.uri, kept)
    publish_when_open(process, node)
    expect_line(process, "HOLD")
    for kind in (
        "CommandRequest",
        "SuggestRequest",
        "SubmitBatchRequest",
        "SettleEmitterBatchRequest",
        "CloseIngestorRequest",
    ):
        node.control("delay", kind=kind, when="before", count=10)
    assert process.stdin is not None
    process.stdin.write("\n")
    process.stdin.flush()
    expect_line(process, "BLOCKED")
    process.stdin.write("\n")
    output, errors = finish(process)
    assert output == ""
    assert errors
    assert all("unfinished" in line for line in errors.splitlines())
    assert process.returncode == 0
    node.control("release")
    ended = wait(node, sessions={"exactly": 0})
    assert ended["sessions"]["ended"]["end_stream"] == 0


@pytest.mark.rule("B-2")
def test_exit_waits_for_non_daemon_threads(node: LoopbackNode) -> None:
    process = start_python("-Xdev", program("stress/outlive_main"), node.uri)
    publish_when_open(process, node)
    assert finish(process) == ("DONE\n", "")
    assert process.returncode == 0
    wait(node, sessions={"exactly": 0})


@pytest.mark.rule("B-3", "F-9")
def test_views_outlive_owners_across_threads(node: LoopbackNode) -> None:
    """One thread releases the owners while others read the views."""
    process = start_python("-Xdev", program("stress/release_owners"), node.uri)
    publish_when_open(process, node)
    assert finish(process) == ("DONE\n", "")
    assert process.returncode == 0
