"""Fixtures for building a copy of the source tree with a fake cargo."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import nervix_ffi
from tests.packaging.support import Tree

FILES = (
    "pyproject.toml",
    "setup.py",
    "build_ffi.py",
    "pytest_nervix.py",
    "MANIFEST.in",
    "LICENSE",
    "README.md",
)


@pytest.fixture
def tree(tmp_path: Path, root: Path) -> Tree:
    path, programs, built = tmp_path / "tree", tmp_path / "programs", tmp_path / "built"
    for folder in (path, programs, built):
        folder.mkdir()
    for name in FILES:
        if (root / name).exists():
            shutil.copy2(root / name, path / name)
    unbuilt = shutil.ignore_patterns("*.so", "*.dylib", "nervix-loopback", "__pycache__", "target")
    for folder in ("include", "nervix_ffi", "core"):
        shutil.copytree(root / folder, path / folder, ignore=unbuilt)
    shutil.copy2(nervix_ffi.library().path, built / "libnervix_client_ffi.so")
    (built / "nervix-loopback").write_text("#!/bin/sh\n", encoding="utf-8")
    (built / "nervix-loopback").chmod(0o755)
    copy = Tree(path, programs, tmp_path / "cargo.json")
    copy.set_cargo()
    return copy
