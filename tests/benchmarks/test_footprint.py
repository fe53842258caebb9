"""Startup time, wheel size and memory per session."""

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
from tests.benchmarks.support import Sample, timed

SESSION_MEMORY = Path(__file__).resolve().with_name("session_memory.py")


def startup_time(folder: Path, program: str) -> Sample:
    """Sample a program's run time, minus the interpreter's startup time."""

    def run(code: str) -> float:
        # Change directory, so that Python does not import from the source tree.
        return timed(lambda: subprocess.run([sys.executable, "-c", code], check=True, cwd=folder))()

    return lambda: run(program) - run("pass")


def test_first_command(compare: Callable[..., None], tmp_path: Path) -> None:
    pytest.importorskip("redis", reason="redis-py is not installed: pip install -e '.[benchmarks]'")
    with LoopbackNode() as node:
        program = (
            f"import nervix_ffi; nervix_ffi.connect({node.uri!r}).execute('SHOW CLUSTER STATUS;')"
        )
        ours, theirs = startup_time(tmp_path, program), startup_time(tmp_path, "import redis")
        compare(
            "import, and the first command answered",
            ours,
            "import of redis-py",
            theirs,
            goal="time ≤ 0.7",
            rounds=25,
        )


def test_import(compare: Callable[..., None], tmp_path: Path) -> None:
    compare("import", startup_time(tmp_path, "import nervix_ffi"), goal="not more", rounds=25)


def test_wheel_size(compare: Callable[..., None]) -> None:
    """Estimate the size by compressing the package's files."""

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
def test_session_memory(compare: Callable[..., None], tmp_path: Path) -> None:
    def memory() -> int:
        run = subprocess.run(
            [sys.executable, SESSION_MEMORY, node.uri],
            check=True,
            cwd=tmp_path,
            stdout=subprocess.PIPE,
        )
        return int(run.stdout)

    with LoopbackNode() as node:
        compare("memory of a session", memory, goal="not more", unit="B", rounds=5)
