"""The guide's recovery code passes both type checkers, in both APIs."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

import pytest

from tests.docs.test_readme import ROOT, blocks
from tests.support.programs import run_python

#: The optional libraries would only slow the check down.
MYPY_CONFIG = "[mypy]\n[mypy-numpy.*,pandas.*,polars.*,pyarrow.*,pydantic.*]\nfollow_imports = skip"


@pytest.mark.parametrize("checker", ["mypy", "pyright"])
def test_recovery_is_typed(checker: str, tmp_path: Path) -> None:
    examples = blocks("docs/guide/errors.md", "python")
    [example] = [block for block in examples if "error.execution" in block]
    body = textwrap.indent(re.sub(r"(?m)^ *node\..*\n", "", example), "    ")
    program = tmp_path / "recover.py"
    program.write_text(
        "import nervix_ffi\nfrom nervix_ffi import aio\n"
        f"def blocking(session: nervix_ffi.Session) -> None:\n{body}"
        "async def asynchronous(session: aio.Session) -> None:\n"
        + body.replace("outcome = ", "outcome = await ")
    )
    (tmp_path / "mypy.ini").write_text(MYPY_CONFIG)
    options = [f"--config-file={tmp_path}/mypy.ini", "--follow-imports=silent"]
    result = run_python("-m", checker, str(program), *options * (checker == "mypy"), cwd=ROOT)
    assert result.returncode == 0, result.stdout
