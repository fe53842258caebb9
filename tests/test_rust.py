"""Run the Rust tests as part of this suite."""

from __future__ import annotations

import json
import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support import STRESS_SEED

CORE = Path(__file__).resolve().parent.parent / "core"

#: The name of the test binaries that README's test command runs.
RULES = "rules"

# A test also compiles, which takes as long as the machine needs.
pytestmark = pytest.mark.timeout(1800, func_only=True)


def build(*targets: str) -> list[tuple[Path, str, str]]:
    """Build test binaries, and return the crate folder, the name and the path of each.

    One build of the workspace, with the profile of ``pip install``, reuses its dependencies.
    ``cargo test -p`` would select other features for each crate and compile them again.
    """
    command = ["cargo", "test", "--release", "--locked", "--workspace", "--no-run", *targets]
    output = subprocess.check_output(
        [*command, "--message-format=json-render-diagnostics"], cwd=CORE, encoding="utf-8"
    )
    return [
        (Path(message["manifest_path"]).parent, message["target"]["name"], message["executable"])
        for message in map(json.loads, output.splitlines())
        if message.get("executable") and message["profile"]["test"]
    ]


def run(binaries: list[tuple[Path, str, str]]) -> None:
    assert binaries
    seed = 0 if STRESS_SEED is None else STRESS_SEED + 1
    environment = {**os.environ, "PROPTEST_RNG_SEED": str(seed)}
    failed = []
    for crate, name, path in binaries:
        done = subprocess.run(
            [path, "--quiet"],
            cwd=crate,
            env=environment,
            stdout=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
            check=False,
        )
        print(done.stdout)
        if done.returncode != 0:
            tests = re.findall(r"^---- (.+) stdout ----$", done.stdout, re.MULTILINE)
            failed.append(f"{crate.name}/{name} exited with {done.returncode}: {tests}")
    assert not failed, "; ".join(failed)


def test_rules() -> None:
    run(build("--test", RULES))


@pytest.mark.integration
@pytest.mark.parametrize("folder", sorted(path.parent.name for path in CORE.glob("*/Cargo.toml")))
def test_crate(folder: str) -> None:
    # Only this build has the engine's assertions, because they need the engine compiled again.
    binaries = build("--tests", "--config", "test-profile.toml")
    run([(crate, name, path) for crate, name, path in binaries if crate.name == folder])
