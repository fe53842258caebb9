"""An echo of the session protocol in Rust, for measuring the client without a node's work.

Owns its build and its process.
"""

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
    """The compiled program."""
    cargo = os.environ.get("CARGO") or shutil.which("cargo")
    if cargo is None:
        pytest.skip("the echo of the protocol needs Rust's cargo, which is not on PATH")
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
    """The address of a server that hands out what is submitted to it, batches of so many rows."""
    program = [build(root / "core"), str(rows)]
    with subprocess.Popen(
        program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        yield f"http://127.0.0.1:{int(process.stdout.readline())}"
        process.communicate()  # It ends with its input.
