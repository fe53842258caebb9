"""Build artifacts and build errors."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest

from tests.packaging.support import Tree

PROGRAMS = Path(__file__).resolve().parent / "subprocesses"


@pytest.mark.unix
def test_wheel_contents_and_tags(tree: Tree, tmp_path: Path) -> None:
    process = tree.pip("wheel", "--wheel-dir", str(tmp_path / "wheels"), ".")
    assert process.returncode == 0, process.stdout
    (call,) = tree.cargo_calls()
    assert call[:4] == ["build", "--profile", "release", "--locked"]
    (wheel,) = (tmp_path / "wheels").iterdir()
    assert "-cp310-abi3-" in wheel.name
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
        modes = {info.filename: info.external_attr >> 16 for info in archive.infolist()}
    expected = (
        "_ffi.abi3.so",
        "_capi.abi3.so",
        "libnervix_client_ffi.so",
        "nervix-loopback",
        "py.typed",
        "_ffi.pyi",
        "testing/shop.nspl",
        "testing/shop.plexus",
        "conformance/scenarios/io.report",
        "paced_simulation/paced_simulation.plexus",
        "include/nervix_client.h",
        "include/nervix_client_ext.h",
    )
    assert {f"nervix_ffi/{name}" for name in expected} <= names
    assert "pytest_nervix.py" in names
    assert not [
        name
        for name in names
        if name.startswith(("core", "include", "tests", "build_ffi", "setup"))
    ]
    assert modes["nervix_ffi/nervix-loopback"] & 0o111 == 0o111
    assert not list((tree.path / "nervix_ffi").glob("*.so")), "the source tree was modified"

    target = tmp_path / "installed"
    process = tree.pip("install", "--target", str(target), str(wheel))
    assert process.returncode == 0, process.stdout
    dynamic = subprocess.run(
        ["readelf", "-d", target / "nervix_ffi" / "_ffi.abi3.so"],
        capture_output=True,
        encoding="utf-8",
        check=True,
    )
    assert "RPATH" not in dynamic.stdout
    assert "RUNPATH" not in dynamic.stdout
    assert "nervix_client" not in dynamic.stdout
    environment = {
        name: value for name, value in os.environ.items() if name != "NERVIX_CLIENT_LIBRARY"
    }
    loaded = subprocess.run(
        [sys.executable, PROGRAMS / "show_paths.py"],
        cwd=tmp_path,
        env={**environment, "PYTHONPATH": str(target)},
        capture_output=True,
        encoding="utf-8",
        check=True,
    )
    assert loaded.stdout.split() == [
        str(target / "nervix_ffi" / "__init__.py"),
        str(target / "nervix_ffi" / "libnervix_client_ffi.so"),
    ]


@pytest.mark.unix
def test_editable_install(tree: Tree, tmp_path: Path) -> None:
    process = tree.pip("install", "--target", str(tmp_path / "installed"), "--editable", ".")
    assert process.returncode == 0, process.stdout
    built = {path.name for path in (tree.path / "nervix_ffi").iterdir()}
    assert {"_ffi.abi3.so", "_capi.abi3.so", "libnervix_client_ffi.so", "nervix-loopback"} <= built
    assert os.access(tree.path / "nervix_ffi" / "nervix-loopback", os.X_OK)


@pytest.mark.unix
@pytest.mark.parametrize("missing", ["cargo", "a C compiler"])
def test_missing_tool_error(tree: Tree, tmp_path: Path, missing: str) -> None:
    environment = {"CC": "no-such-cc"}
    if missing == "cargo":
        (tree.programs / "cargo").unlink()
        environment = {}
    process = tree.pip("wheel", "--wheel-dir", str(tmp_path / "wheels"), ".", **environment)
    assert process.returncode != 0
    messages = [
        line.strip()
        for line in process.stdout.splitlines()
        if line.strip().startswith("error:") and "PATH" in line
    ]
    assert len(messages) == 1, process.stdout
    assert environment.get("CC", "cargo") in messages[0]
    assert "Traceback" not in process.stdout


@pytest.mark.unix
def test_missing_headers_are_reported_before_cargo_runs(tree: Tree, tmp_path: Path) -> None:
    process = tree.pip("wheel", "--wheel-dir", str(tmp_path / "wheels"), ".", CC="cc -nostdinc")
    assert process.returncode != 0
    assert re.search(r"error: .* Python\.h \(.+\); .* python3-dev", process.stdout), process.stdout
    assert "Traceback" not in process.stdout
    assert not tree.log.exists()


@pytest.mark.unix
def test_compile_error(tree: Tree, tmp_path: Path) -> None:
    tree.set_cargo(status=101)
    process = tree.pip("wheel", "--wheel-dir", str(tmp_path / "wheels"), ".")
    assert process.returncode != 0
    assert "error: it does not compile" in process.stdout
    assert "error: cargo" in process.stdout
    assert "Traceback" not in process.stdout


@pytest.mark.unix
def test_sdist_has_exactly_the_tracked_files(tree: Tree, tmp_path: Path) -> None:
    for command in (["init"], ["add", "."]):
        assert tree.run("git", *command).returncode == 0
    for secret in ("core/server.key", "nervix_ffi/.env"):
        (tree.path / secret).write_text("", encoding="utf-8")
    (tree.path / "core" / "target").mkdir()
    (tree.path / "core" / "target" / "big").write_text("", encoding="utf-8")
    process = tree.run(sys.executable, str(PROGRAMS / "build_sdist.py"), str(tmp_path))
    assert process.returncode == 0, process.stdout
    (archive,) = tmp_path.glob("*.tar.gz")
    with tarfile.open(archive) as contents:
        names = {name.partition("/")[2] for name in contents.getnames()}
    expected = {
        "build_ffi.py",
        "setup.py",
        "pyproject.toml",
        "LICENSE",
        "include/nervix_client.h",
        "include/nervix_client_ext.h",
        "core/Cargo.toml",
        "core/Cargo.lock",
        "core/ffi/src/lib.rs",
        "nervix_ffi/_ffi.pyi",
        "nervix_ffi/py.typed",
        "pytest_nervix.py",
    }
    assert expected <= names, expected - names
    assert not {"core/server.key", "nervix_ffi/.env"} & names
    assert not [name for name in names if name.startswith("core/target") or name.endswith(".so")]
