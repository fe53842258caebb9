"""The pytest plugin provides a node and imports the package lazily."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from nervix_ffi.testing import LoopbackNode
from tests.integration.programs import read_program


def test_fixtures(tmp_path: Path, root: Path) -> None:
    test = tmp_path / "test_it.py"
    test.write_text(read_program("plugin_user"), encoding="utf-8")
    result = subprocess.run(
        [
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "-p",
            "pytest_nervix",
            "-p",
            "no:cacheprovider",
            str(test),
        ],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(root)},
        capture_output=True,
        encoding="utf-8",
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert "3 passed" in result.stdout


def test_server_subset_runs_on_a_separate_node(root: Path) -> None:
    with LoopbackNode(password="secret", protocol="nxel") as node, node.connect() as session:
        url = node.uri.replace("http://", "nervix://default:secret@")
        options = ["-m", "real_server", "-p", "no:cacheprovider", f"--nervix-server={url}"]
        result = subprocess.run(
            [sys.executable, "-m", "pytest", "tests/conformance/test_server.py", *options],
            cwd=root,
            # The run must neither start its own node nor connect to NERVIX_SERVER.
            env={**os.environ, "NERVIX_LOOPBACK": "missing", "NERVIX_SERVER": "127.0.0.1:1"},
            capture_output=True,
            encoding="utf-8",
            check=False,
        )
        domains = session.domains()
    assert result.returncode == 0, result.stdout + result.stderr
    assert f" {len(domains)} passed in" in result.stdout
    assert {domain.status for domain in domains} == {"stopped"}
