"""Run the tests of each Rust crate as part of this suite."""

from __future__ import annotations

import json
import subprocess
from collections import defaultdict
from pathlib import Path

import pytest

CORE = Path(__file__).resolve().parent.parent / "core"

# The first test also compiles, which takes as long as the machine needs.
pytestmark = pytest.mark.timeout(1800, func_only=True)


@pytest.fixture(scope="session")
def executables() -> dict[str, list[str]]:
    """Build the test executables and group them by crate folder.

    One build of the workspace, with the profile of ``pip install``, reuses its dependencies.
    ``cargo test -p`` would select other features for each crate and compile them again.
    """
    command = ["cargo", "test", "--release", "--locked", "--workspace", "--tests", "--no-run"]
    output = subprocess.check_output(
        [*command, "--message-format=json-render-diagnostics"], cwd=CORE, encoding="utf-8"
    )
    by_crate = defaultdict(list)
    for message in map(json.loads, output.splitlines()):
        if message.get("executable") and message["profile"]["test"]:
            by_crate[Path(message["manifest_path"]).parent.name].append(message["executable"])
    return by_crate


@pytest.mark.parametrize("crate", sorted(path.parent.name for path in CORE.glob("*/Cargo.toml")))
def test_crate(crate: str, executables: dict[str, list[str]]) -> None:
    assert executables[crate], "the crate has no tests"
    failed = [
        Path(executable).name
        for executable in executables[crate]
        if subprocess.call([executable, "--quiet"], cwd=CORE / crate) != 0
    ]
    assert not failed
