"""A session protocol echo server in Rust, for measuring the client in isolation."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

import pytest


@cache
def build(core: Path) -> Path:
    """Build the server and return its path."""
    cargo = os.environ.get("CARGO") or shutil.which("cargo")
    if cargo is None:
        pytest.skip("the echo server needs cargo, which is not on PATH")
    subprocess.run(
        [cargo, "build", "--release", "--locked", "-p", "nervix-loopback", "--example", "echo"],
        cwd=core,
        check=True,
    )
    return (
        Path(os.environ.get("CARGO_TARGET_DIR", core / "target")) / "release" / "examples" / "echo"
    )


@contextmanager
def protocol_echo(root: Path, rows: int) -> Iterator[str]:
    """Run a server that echoes batches of `rows` rows, and yield its URI."""
    program = [build(root / "core"), str(rows)]
    with subprocess.Popen(
        program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        yield f"http://127.0.0.1:{int(process.stdout.readline())}"
        process.communicate()  # It exits when stdin closes.
