"""The generated FlatBuffers code matches the schema files."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.programs import run_python


@pytest.mark.rule("F-1", "CF-2")
def test_generated_code_is_current(root: Path) -> None:
    result = run_python(str(root / "tools" / "codegen" / "wire_generate.py"), "--check")
    assert result.returncode == 0, result.stdout + result.stderr
