"""A copy of the source tree that builds with a fake cargo."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

FAKE_CARGO = Path(__file__).resolve().with_name("fake_cargo.py")


@dataclass
class Tree:
    """A copy of the source tree."""

    path: Path
    programs: Path
    log: Path

    def run(self, *command: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a command in the tree, with the fake tools first on PATH."""
        variables = {**os.environ, "PATH": f"{self.programs}:/usr/bin:/bin", **environment}
        variables["CFLAGS"] = "-O0"  # Optimising the extension would take most of the time.
        variables.pop("CARGO", None)
        return subprocess.run(
            command,
            cwd=self.path,
            env=variables,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
            check=False,
        )

    def pip(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run pip offline, using this environment's build requirements."""
        command = [sys.executable, "-m", "pip", "--disable-pip-version-check", arguments[0]]
        return self.run(
            *command,
            "--no-build-isolation",
            "--no-deps",
            "--no-index",
            *arguments[1:],
            PIP_ROOT_USER_ACTION="ignore",
            **environment,
        )

    def cargo_calls(self) -> list[list[str]]:
        """Return the arguments of each cargo invocation."""
        return [json.loads(line) for line in self.log.read_text(encoding="utf-8").splitlines()]

    def set_cargo(self, status: int = 0) -> None:
        """Install a fake cargo that exits with ``status``."""
        cargo = self.programs / "cargo"
        paths = self.path / "core", self.programs.parent / "built", self.log
        command = shlex.join(map(str, [sys.executable, FAKE_CARGO, *paths, status]))
        cargo.write_text(f'#!/bin/sh\nexec {command} "$@"\n', encoding="utf-8")
        cargo.chmod(0o755)
