"""Importing the package without one of its extension modules."""

from __future__ import annotations

import pytest

from tests.support.programs import run_python


@pytest.mark.parametrize("module", ["nervix_ffi._ffi", "_cffi_backend"])
def test_only_an_unbuilt_package_is_called_not_compiled(module: str) -> None:
    result = run_python("-c", f"import sys; sys.modules[{module!r}] = None; import nervix_ffi")
    message = result.stderr.splitlines()[-1]
    assert module in message
    assert ("not compiled" in message) == (module == "nervix_ffi._ffi")
