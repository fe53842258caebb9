"""The cffi extension and its generated stub."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

import build_ffi


def test_stub_is_current(root: Path) -> None:
    stub = (root / "nervix_ffi" / "_ffi.pyi").read_text(encoding="utf-8")
    assert stub == build_ffi.stub_text(), "run `python build_ffi.py --stub > nervix_ffi/_ffi.pyi`"


@pytest.mark.unix
def test_extension_does_not_link_client_library(root: Path) -> None:
    import nervix_ffi._ffi

    output = subprocess.run(
        ["readelf", "-d", nervix_ffi._ffi.__file__],
        capture_output=True,
        encoding="utf-8",
        check=True,
    ).stdout
    assert "nervix_client" not in output


def test_package_is_imported_from_source_tree(root: Path) -> None:
    import nervix_ffi

    assert Path(nervix_ffi.__file__).parent == root / "nervix_ffi"
