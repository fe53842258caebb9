"""Fixtures that run ``nervix`` against a shop graph, in a pipe or a terminal."""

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
from tests.programs.cli.support import GRAPH, Nervix
from tests.support.terminal import Terminal


@pytest.fixture
def node() -> Iterator[LoopbackNode]:
    with LoopbackNode(load=GRAPH) as running:
        yield running


@pytest.fixture
def environment(node: LoopbackNode, tmp_path: Path) -> dict[str, str]:
    """Point the command at the node and an empty home directory."""
    return {"NERVIX_SERVER": node.uri, "HOME": str(tmp_path), "USERPROFILE": str(tmp_path)}


@pytest.fixture
def started(
    environment: dict[str, str], root: Path
) -> Iterator[Callable[..., subprocess.Popen[str]]]:
    """Start the command with pipes, and stop it when the test ends."""
    with ExitStack() as running:

        def start(*arguments: str | Path, **extra: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, "-m", "nervix_ffi.cli", *map(str, arguments)],
                **dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE),
                encoding="utf-8",
                env={**os.environ, "PYTHONPATH": str(root), **environment, **extra},
            )
            running.enter_context(process)
            running.callback(process.kill)
            return process

        yield start


@pytest.fixture
def nervix(started: Callable[..., subprocess.Popen[str]]) -> Nervix:
    """Run the command to completion."""

    def run(
        *arguments: str | Path,
        input: str = "",  # noqa: A002
        **extra: str,
    ) -> subprocess.CompletedProcess[str]:
        process = started(*arguments, **extra)
        output, errors = process.communicate(input, timeout=60)
        return subprocess.CompletedProcess(process.args, process.returncode, output, errors)

    return run


@pytest.fixture
def terminal(environment: dict[str, str]) -> Iterator[Callable[..., Terminal]]:
    """Start the command in a terminal."""
    with ExitStack() as open_terminals:

        def start(*arguments: str, **extra: Any) -> Terminal:
            return open_terminals.enter_context(
                Terminal(*arguments, environment=environment, **extra)
            )

        yield start
