"""Tests that need their own process."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]


def run(*args: str | Path, **env: str) -> None:
    process = subprocess.run(
        [sys.executable, "-W", "error", "-X", "faulthandler", *args],
        env={**os.environ, "PYTHONPATH": str(ROOT), **env},
        cwd=ROOT,
        capture_output=True,
        encoding="utf-8",
        timeout=240,
        check=False,
    )
    assert (process.returncode, process.stderr) == (0, ""), process.stdout + process.stderr


def test_fake_library_suite(fake_library: Path) -> None:
    suite = HERE / "fake"
    # Captured log records would keep library objects alive through their exceptions.
    options = ["-q", "-p", "no:logging", "-p", "no:cacheprovider", f"--confcutdir={suite}"]
    run("-m", "pytest", *options, suite, NERVIX_CLIENT_LIBRARY=str(fake_library), PYTEST_ADDOPTS="")


def test_exit_with_blocked_daemon_threads(fake_library: Path) -> None:
    run(HERE / "programs" / "exit_while_blocked.py", NERVIX_CLIENT_LIBRARY=str(fake_library))


@pytest.mark.unix
@pytest.mark.rule("S-9", "EC-2", "B-14")
def test_result_racing_with_ctrl_c_is_kept() -> None:
    run(HERE / "programs" / "interrupt_race.py")
