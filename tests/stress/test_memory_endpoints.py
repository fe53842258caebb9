"""Long-lived producers and consumers do not leak."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.stress.memory import SLACK, measure_endpoints
from tests.support import STRESS_SEED

ROWS = 250_000 if STRESS_SEED is None else 1_000_000


@pytest.mark.unix
@pytest.mark.rule("EC-2", "B-15", "P-4")
@pytest.mark.skipif(
    not Path("/proc/self/status").exists(), reason="reads the memory in use from /proc"
)
def test_endpoints_do_not_leak() -> None:
    before, after = measure_endpoints(ROWS)
    assert after - before < SLACK
