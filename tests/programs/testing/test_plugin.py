"""The pytest plugin provides a node and imports the package lazily."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode, ScratchDomain
from tests.faults.certificates import CertificateAuthority
from tests.support.programs import run_python


def test_fixtures(tmp_path: Path, root: Path) -> None:
    test = tmp_path / "test_it.py"
    shutil.copy(root / "tests/programs/testing/subprocesses/plugin_user.py", test)
    options = ["-q", "-p", "pytest_nervix", "-p", "no:cacheprovider"]
    production = {"NERVIX_SERVER": "127.0.0.1:1", "NERVIX_DOMAIN": "production"}
    result = run_python("-m", "pytest", *options, test, cwd=tmp_path, **production)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "4 passed" in result.stdout


def test_scratch_domain_keeps_its_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    authority = CertificateAuthority(tmp_path / "ca")
    with authority.node(user="default", password="p@ss") as node:
        monkeypatch.chdir(authority.file.parent)
        monkeypatch.setenv("NERVIX_CA_FILE", authority.file.name)
        monkeypatch.setenv("NERVIX_PASSWORD", "p@ss")
        with ScratchDomain(node.uri) as scratch:
            monkeypatch.chdir(tmp_path)
            monkeypatch.setenv("NERVIX_PASSWORD", "wrong")
            scratch.connect().close()
            for name, value in scratch.environ.items():
                monkeypatch.setenv(name, value)
            with nervix_ffi.connect() as session:
                assert session.domain == scratch.domain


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
