"""How soon a program can begin, and how large the package and its sessions are. Run with

python -m pytest tests/benchmarks/test_footprint.py --benchmark-only
"""

from __future__ import annotations

import io
import subprocess
import sys
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.conftest import Sample, timed

#: Prints how much memory each of 50 sessions takes in a process that has had one before.
SESSIONS = """
import gc, sys, nervix_ffi

def connect():
    session = nervix_ffi.connect(sys.argv[1])
    session.execute("SHOW CLUSTER STATUS;")
    return session

def memory():
    gc.collect()
    lines = open("/proc/self/smaps_rollup").read().splitlines()
    return 1024 * int(next(line for line in lines if line.startswith("Anonymous:")).split()[1])

with connect():
    before = memory()
    sessions = [connect() for _ in range(50)]
    print((memory() - before) // len(sessions))
"""


def starting(folder: Path, program: str) -> Sample:
    """The time that a Python program takes, above that of an empty one."""

    def run(code: str) -> float:
        # Elsewhere, because Python would import from the current directory.
        return timed(lambda: subprocess.run([sys.executable, "-c", code], check=True, cwd=folder))()

    return lambda: run(program) - run("pass")


def test_the_first_command(compare: Callable[..., None], tmp_path: Path) -> None:
    pytest.importorskip("redis", reason="redis-py is not installed: pip install -e '.[benchmarks]'")
    with LoopbackNode() as node:
        program = (
            f"import nervix_ffi; nervix_ffi.connect({node.uri!r}).execute('SHOW CLUSTER STATUS;')"
        )
        ours, theirs = starting(tmp_path, program), starting(tmp_path, "import redis")
        compare(
            "import, and the first command answered",
            ours,
            "import of redis-py",
            theirs,
            goal="time ≤ 0.7",
            rounds=25,
        )


def test_the_import(compare: Callable[..., None], tmp_path: Path) -> None:
    compare("import", starting(tmp_path, "import nervix_ffi"), goal="not more", rounds=25)


def test_the_size_of_a_wheel(compare: Callable[..., None]) -> None:
    """The package's files, compressed as a wheel has them."""

    def size() -> int:
        package, wheel = Path(nervix_ffi.__file__).parent, io.BytesIO()
        with zipfile.ZipFile(wheel, "w", zipfile.ZIP_DEFLATED) as archive:
            for path in package.rglob("*"):
                if path.is_file() and path.suffix not in (".pyc", ".c"):
                    archive.write(path, path.relative_to(package))
        return len(wheel.getvalue())

    compare("size of a wheel", size, goal="not more", unit="B", rounds=1)


@pytest.mark.skipif(
    not Path("/proc/self/smaps_rollup").exists(), reason="reads the memory in use from /proc"
)
def test_the_memory_of_a_session(compare: Callable[..., None], tmp_path: Path) -> None:
    def memory() -> int:
        run = subprocess.run(
            [sys.executable, "-c", SESSIONS, node.uri],
            check=True,
            cwd=tmp_path,
            stdout=subprocess.PIPE,
        )
        return int(run.stdout)

    with LoopbackNode() as node:
        compare("memory of a session", memory, goal="not more", unit="B", rounds=5)
