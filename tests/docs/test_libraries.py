"""README's script, the demo and ``nervix watch`` print the same on every library."""

from __future__ import annotations

from functools import cache
from pathlib import Path

import pytest

from nervix_ffi import Timestamp
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.support import wait
from tests.support.pages import blocks
from tests.support.programs import run_python, start_python

PROGRAMS = {"script": ["-c", blocks("README.md", "python")[0]], "demo": ["examples/flights.py"]}


@cache
def run(name: str, library: str) -> str:
    """Run a program on the node that it picks. An imitation reads only one protocol version."""
    result = run_python(*PROGRAMS[name], NERVIX_CLIENT_LIBRARY=library, NERVIX_LOOPBACK_PROTOCOL="")
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


@cache
def watch(file_format: str, library: str) -> str:
    fields = "item STRING SENSITIVE, cents I64 OPTIONAL, at DATETIME, share F32"
    graph = SHOP_GRAPH.read_text().partition("CREATE SCHEMA")[0]
    graph += f"CREATE SCHEMA sale ({fields}); CREATE RELAY sales SCHEMA sale UNBRANCHED; START;"
    rows = [{"item": "lamp", "cents": n, "at": Timestamp(1), "share": 0.5} for n in (None, 1, 2)]
    with LoopbackNode(load=graph, protocol="nxsm") as node:
        command = "-m", "nervix_ffi.cli", "-d", "shop", "watch", "sales", "-n2", "-f", file_format
        with start_python(*command, NERVIX_SERVER=node.uri, NERVIX_CLIENT_LIBRARY=library) as run:
            try:
                wait(node, subscriptions=1)
                node.publish("sales", rows, domain="shop")
                output, errors = run.communicate()
            finally:
                run.kill()
    assert run.returncode == 0, errors
    assert "00.000000001" in output
    return output


@pytest.mark.parametrize("name", PROGRAMS)
def test_quick_start(name: str, imitation: Path) -> None:
    assert run(name, str(imitation)) == run(name, "")


@pytest.mark.parametrize("file_format", ["jsonl", "csv"])
def test_watch(file_format: str, imitations: dict[int, Path]) -> None:
    assert watch(file_format, str(imitations[1])) == watch(file_format, "")
