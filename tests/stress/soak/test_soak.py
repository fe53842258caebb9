"""A 20-second soak test. ``python tools/stress.py soak`` runs for an hour."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.programs import run_python


@pytest.mark.unix
@pytest.mark.rule(
    "B-1",
    "B-2",
    "B-14",
    "B-15",
    "B-16",
    "C-5",
    "C-7",
    "D-4",
    "D-5",
    "D-6",
    "E-2",
    "E-3",
    "EC-4",
    "EC-5",
    "EC-6",
    "F-8",
    "K-3",
    "K-5",
    "L-3",
    "P-4",
    "P-5",
    "P-8",
    "S-5",
    "S-7",
    "X-2",
    "X-3",
    "X-6",
    "X-7",
)
@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="needs /proc")
def test_short_soak() -> None:
    """Use a subprocess, so that other tests do not affect the leak checks."""
    result = run_python("-m", "tests.stress.soak", "--duration", "20", "--seed", "1")
    print(result.stdout)
    assert result.returncode == 0, result.stdout + result.stderr
