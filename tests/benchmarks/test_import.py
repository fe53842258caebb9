"""The time to import the package."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.benchmarks.support import Cost

PROGRAM = """
import time
wall, cpu = time.perf_counter(), time.process_time()
import {}
print(time.perf_counter() - wall, time.process_time() - cpu)
"""


def test_import(compare, tmp_path):
    """The first round compiles the bytecode, as an installer does."""
    environment = os.environ | {"PYTHONPYCACHEPREFIX": str(tmp_path), "PYTHONDONTWRITEBYTECODE": ""}

    def sample(module: str) -> Cost:
        command = [sys.executable, "-c", PROGRAM.format(module)]
        output = subprocess.check_output(command, cwd=tmp_path, env=environment)
        return Cost(*map(float, output.split()))

    compare(
        "import nervix_ffi",
        lambda: sample("nervix_ffi"),
        "import grpc",
        lambda: sample("grpc"),
        goal="speed ≥ 1.0",
    )
