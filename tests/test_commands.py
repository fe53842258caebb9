"""README's commands work, and its two test commands leave out no test."""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import INTEGRATION
from tests.support.pages import blocks, promised_output, run_example
from tests.support.programs import ROOT, run_python

#: The files with test functions that neither command collects, and what runs them.
RUN_ELSEWHERE = {
    "tests/abi/fake/": "tests/abi/test_subprocess.py",
    "tests/programs/testing/subprocesses/plugin_user.py": "tests/programs/testing/test_plugin.py",
    "tests/programs/ray/faults.py": "tools/stress.py",
    # These need Spark or an idle machine.
    "tests/benchmarks/": "docs/contributing/work.md",
    "tests/programs/ray/benchmark.py": "docs/contributing/work.md",
    "tests/programs/ray/recipes.py": "docs/contributing/work.md",
}


def find_commands(module: str) -> list[list[str]]:
    """Return the arguments of README's ``python -m`` commands for a module."""
    lines = re.findall(rf"python (-m {module}\b.*)", "".join(blocks("README.md", "sh")))
    return [shlex.split(line, comments=True) for line in lines]


def test_demo_prints_the_documented_output() -> None:
    (expected,) = blocks("README.md", "text")
    command = [sys.executable, "-u", ROOT / "examples" / "flights.py"]
    output = subprocess.check_output(command, stderr=subprocess.STDOUT, encoding="utf-8")
    assert output.startswith(expected.removesuffix("...\n"))


def test_script_prints_the_documented_output(tmp_path: Path) -> None:
    (script,) = blocks("README.md", "python")
    assert run_example(script, tmp_path).splitlines() == promised_output(script)


@pytest.mark.parametrize(
    ("name", "last_line"),
    [("conformance", "PASS"), ("paced_simulation", "SUMMARY readings=15 completed=15 ")],
)
def test_program_runs(name: str, last_line: str, tmp_path: Path) -> None:
    (command,) = find_commands(f"nervix_ffi.{name}")
    result = run_python(*command, cwd=tmp_path)
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.splitlines()[-1].startswith(last_line)


@pytest.mark.integration  # The fixtures of those folders import their packages.
def test_every_test_file_is_collected() -> None:
    collected = set()
    for command in find_commands("pytest"):
        options = ["--collect-only", "-p", "tests.support.list_files", "-p", "no:cacheprovider"]
        result = run_python(*command, *options, PYTEST_ADDOPTS="")
        assert result.returncode == pytest.ExitCode.NO_TESTS_COLLECTED, result.stderr
        collected.update(result.stdout.splitlines())
    with_tests = {
        path.relative_to(ROOT).as_posix()
        for path in (ROOT / "tests").rglob("*.py")
        if re.search(r"^ *(async )?def test", path.read_text(encoding="utf-8"), re.M)
    }
    left_out = {name for name in with_tests - collected if not name.startswith((*RUN_ELSEWHERE,))}
    assert left_out == set()
    assert [name for name in (*INTEGRATION, *RUN_ELSEWHERE) if not (ROOT / name).exists()] == []
