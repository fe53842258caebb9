"""Tests that need their own process."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.programs import program, run_python

HERE = Path(__file__).resolve().parent


def run(*args: str | Path, **env: str) -> None:
    process = run_python(*args, **env)
    assert (process.returncode, process.stderr) == (0, ""), process.stdout + process.stderr


@pytest.mark.timing
def test_fake_library_suite(fake_library: Path) -> None:
    suite = HERE / "fake"
    # Captured log records would keep library objects alive through their exceptions.
    options = ["-q", "-p", "no:logging", "-p", "no:cacheprovider", f"--confcutdir={suite}"]
    run("-m", "pytest", *options, suite, NERVIX_CLIENT_LIBRARY=str(fake_library), PYTEST_ADDOPTS="")


def test_exit_with_blocked_daemon_threads(fake_library: Path) -> None:
    run(program("abi/exit_while_blocked"), NERVIX_CLIENT_LIBRARY=str(fake_library))


@pytest.mark.unix
@pytest.mark.rule("S-9", "EC-2", "B-14")
def test_result_racing_with_ctrl_c_is_kept() -> None:
    run(program("abi/interrupt_race"))
