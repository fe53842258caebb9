"""Memory measurements shared by the stress tests and the benchmarks."""

import subprocess
import sys
from pathlib import Path

#: Allowance for allocator pools. Leaking one small object per event would exceed it.
SLACK = 2 << 20


def rss_bytes() -> int:
    """Return this process's RSS in bytes."""
    fields = dict(
        line.split(":", 1)
        for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines()
    )
    return int(fields["VmRSS"].split()[0]) * 1024


def measure_endpoints(root: Path, rows: int) -> tuple[int, int]:
    """Stream rows in a subprocess and return its RSS after warm-up and at the end."""
    command = [sys.executable, "-W", "error", "-m", "tests.stress.programs.stream_rows", str(rows)]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    before, after = (int(number) for number in done.stdout.split())
    print(f"{before >> 10} KiB after warm-up, {after >> 10} KiB after {rows:,} rows")
    return before, after
