"""The pytest plugin provides a node and imports the package lazily."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.support.programs import run_python


def test_fixtures(tmp_path: Path, root: Path) -> None:
    test = tmp_path / "test_it.py"
    shutil.copy(root / "tests/programs/testing/subprocesses/plugin_user.py", test)
    options = ["-q", "-p", "pytest_nervix", "-p", "no:cacheprovider"]
    production = {"NERVIX_SERVER": "127.0.0.1:1", "NERVIX_DOMAIN": "production"}
    result = run_python("-m", "pytest", *options, test, cwd=tmp_path, **production)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "4 passed" in result.stdout


@pytest.mark.slow
def test_server_subset_runs_on_a_separate_node(root: Path) -> None:
    with LoopbackNode(password="secret", protocol="nxel") as node, node.connect() as session:
        url = node.uri.replace("http://", "nervix://default:secret@")
        options = ["-m", "real_server", "-p", "no:cacheprovider", f"--nervix-server={url}"]
        # The run must neither start its own node nor connect to NERVIX_SERVER.
        result = run_python(
            "-m",
            "pytest",
            root / "tests/conformance/test_server.py",
            *options,
            NERVIX_LOOPBACK="missing",
            NERVIX_SERVER="127.0.0.1:1",
        )
        domains = session.domains()
    assert result.returncode == 0, result.stdout + result.stderr
    assert f" {len(domains)} passed in" in result.stdout
    assert {domain.status for domain in domains} == {"stopped"}
