"""Memory measurements shared by the stress tests and the benchmarks."""

from pathlib import Path

from tests.support.programs import program, run_python

#: Allowance for allocator pools. Leaking one small object per event would exceed it.
SLACK = 2 << 20


def rss_bytes() -> int:
    """Return this process's RSS in bytes."""
    fields = dict(
        line.split(":", 1)
        for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines()
    )
    return int(fields["VmRSS"].split()[0]) * 1024


def measure_endpoints(rows: int) -> tuple[int, int]:
    """Stream rows in a subprocess and return its RSS after warm-up and at the end."""
    result = run_python(program("stress/stream_rows"), str(rows))
    assert result.returncode == 0, result.stderr
    before, after = (int(number) for number in result.stdout.split())
    print(f"{before >> 10} KiB after warm-up, {after >> 10} KiB after {rows:,} rows")
    return before, after
