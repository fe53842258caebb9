"""The pytest plugin offers a node and loads nothing until it is asked for one."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from nervix_ffi.testing import LoopbackNode


def test_the_fixture_is_a_running_node(tmp_path: Path, root: Path) -> None:
    test = tmp_path / "test_it.py"
    test.write_text(
        "import sys, pytest\n"
        "def test_lazy():\n"
        "    assert 'nervix_ffi' not in sys.modules\n"
        "def test_node(loopback_node, loopback_session):\n"
        "    import nervix_ffi\n"
        "    with nervix_ffi.connect(loopback_node.uri, timeout=30) as session:\n"
        "        assert session.execute('LIST DOMAINS;').message == loopback_session.execute('LIST DOMAINS;').message\n"
        "class TestShop:\n"
        "    @pytest.fixture\n"
        "    def loopback_graph(self):\n"
        "        return 'CREATE DOMAIN shop;'\n"
        "    def test_graph(self, loopback_session):\n"
        "        assert loopback_session.domain == 'shop'\n",
        encoding="utf-8",
    )
    done = subprocess.run(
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
    assert done.returncode == 0, done.stdout + done.stderr
    assert "3 passed" in done.stdout


def test_server_subset_runs_on_a_separate_node(root: Path) -> None:
    with LoopbackNode(password="secret", protocol="nxel") as node, node.connect() as session:
        url = node.uri.replace("http://", "nervix://default:secret@")
        options = ["-m", "real_server", "-p", "no:cacheprovider", f"--nervix-server={url}"]
        done = subprocess.run(
            [sys.executable, "-m", "pytest", "tests/conformance/test_server.py", *options],
            cwd=root,
            # The run must neither start its own node nor connect to NERVIX_SERVER.
            env={**os.environ, "NERVIX_LOOPBACK": "missing", "NERVIX_SERVER": "127.0.0.1:1"},
            capture_output=True,
            encoding="utf-8",
            check=False,
        )
        domains = session.domains()
    assert done.returncode == 0, done.stdout + done.stderr
    assert f" {len(domains)} passed in" in done.stdout
    assert {domain.status for domain in domains} == {"stopped"}
