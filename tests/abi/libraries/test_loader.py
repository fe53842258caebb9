"""Libraries that the loader must refuse."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.programs import run_python


def test_missing_file(import_with: Any, tmp_path: Path) -> None:
    with pytest.raises(ImportError) as caught, import_with(tmp_path / "missing.so"):
        pass
    assert caught.value.path == str(tmp_path / "missing.so")


@pytest.mark.parametrize(
    ("generation", "function"),
    [
        (1, "nx_error_message"),
        (1, "nx_schema_branch"),
        (2, "nx_connect_options_timeout"),
        (2, "nx_connect_options_new"),
        (3, "nx_connect_options_new"),
        (3, "nx_schema_parametrizer"),
    ],
)
def test_missing_function(
    import_with: Any, imitations: dict[int, Path], tmp_path: Path, generation: int, function: str
) -> None:
    name = function.encode()
    path = tmp_path / "incomplete.so"
    path.write_bytes(imitations[generation].read_bytes().replace(name, name.upper()))
    with pytest.raises(ImportError) as caught, import_with(path):
        pass
    assert caught.value.path == str(path)


def test_adapter_is_imported_only_for_another_library() -> None:
    code = "import sys, nervix_ffi.aio; print('nervix_ffi._adapter' in sys.modules)"
    assert run_python("-c", code, NERVIX_CLIENT_LIBRARY="").stdout == "False\n"
