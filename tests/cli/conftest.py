"""A shop, and the command ``nervix`` in a pipe and in a terminal, both connected with it."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.support.terminal import Terminal

GRAPH = """
CREATE UNPACED DOMAIN shop;
USE shop;
CREATE SCHEMA sale (item STRING, cents I64 OPTIONAL, at DATETIME OPTIONAL, card STRING OPTIONAL SENSITIVE);
CREATE RELAY sales SCHEMA sale UNBRANCHED;
CREATE SCHEMA entry (item STRING, cents I64 OPTIONAL);
CREATE RELAY entries SCHEMA entry UNBRANCHED;
CREATE CLIENT PRODUCER INGESTOR till FROM SCHEMA entry
    MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s ON QUIESCE SUSPEND
  TIMESTAMP NOW TO entries INHERIT ALL UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
CREATE CLIENT CONSUMER EMITTER ledger FROM entries DETACHED TO SCHEMA entry
    MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
  INHERIT ALL WHERE input.cents > 1000
  BATCH MAX MESSAGES 1000 MAX SIZE 1MiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
START;
"""

Nervix = Callable[..., "subprocess.CompletedProcess[str]"]


@pytest.fixture
def node() -> Iterator[LoopbackNode]:
    with LoopbackNode(load=GRAPH) as one:
        yield one


@pytest.fixture
def environment(node: LoopbackNode, tmp_path: Path) -> dict[str, str]:
    """What the command finds: the shop's server, and an empty home."""
    return {"NERVIX_SERVER": node.uri, "HOME": str(tmp_path)}


@pytest.fixture
def started(
    environment: dict[str, str], root: Path
) -> Iterator[Callable[..., subprocess.Popen[str]]]:
    """Starts the command with pipes. It is ended with the test."""
    with ExitStack() as running:

        def start(*arguments: str | Path, **more: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, "-m", "nervix_ffi.cli", *map(str, arguments)],
                **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
                text=True,
                env={**os.environ, "PYTHONPATH": str(root), **environment, **more},
            )
            running.enter_context(process)
            running.callback(process.kill)
            return process

        yield start


@pytest.fixture
def nervix(started: Callable[..., subprocess.Popen[str]]) -> Nervix:
    """Runs the command to its end."""

    def run(
        *arguments: str | Path,
        input: str = "",  # noqa: A002
        **more: str,
    ) -> subprocess.CompletedProcess[str]:
        process = started(*arguments, **more)
        output, errors = process.communicate(input, timeout=60)
        return subprocess.CompletedProcess(process.args, process.returncode, output, errors)

    return run


@pytest.fixture
def terminal(environment: dict[str, str]) -> Iterator[Callable[..., Terminal]]:
    """Starts the command in a terminal."""
    with ExitStack() as open_terminals:

        def start(*arguments: str, **more: Any) -> Terminal:
            return open_terminals.enter_context(
                Terminal(*arguments, environment=environment, **more)
            )

        yield start
