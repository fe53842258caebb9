"""Run Python in a subprocess, with warnings as errors."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def program(name: str) -> str:
    """Return the argument that runs a test program: "abi/x" is tests/abi/subprocesses/x.py."""
    *folders, module = name.split("/")
    return "-m" + ".".join(["tests", *folders, "subprocesses", module])


def start_python(
    *arguments: str | Path, cwd: Path = ROOT, **environment: str
) -> subprocess.Popen[str]:
    """Start an interpreter with unbuffered, piped streams."""
    return subprocess.Popen(
        [sys.executable, "-u", "-W", "error", "-X", "faulthandler", *arguments],
        cwd=cwd,
        env={**os.environ, "PYTHONPATH": str(ROOT), "PYTHONIOENCODING": "utf-8", **environment},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        encoding="utf-8",
    )


def run_python(
    *arguments: str | Path, cwd: Path = ROOT, **environment: str
) -> subprocess.CompletedProcess[str]:
    """Run an interpreter to completion. The test's own timeout bounds the wait."""
    with start_python(*arguments, cwd=cwd, **environment) as process:
        try:
            output, errors = process.communicate()
        finally:
            process.kill()
    return subprocess.CompletedProcess(process.args, process.returncode, output, errors)
