"""Read and run the code blocks of README and the guides."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.programs import ROOT, program, run_python


def blocks(page: str, language: str) -> list[str]:
    """Return a page's code blocks, except includes from examples/, which are tested separately."""
    matches = re.findall(
        rf"^```{language}\n(.*?)^```$", (ROOT / page).read_text(encoding="utf-8"), re.M | re.S
    )
    return [block for block in matches if not block.startswith("--8<--")]


def run_example(example: str, folder: Path) -> str:
    """Run a complete script, and return its output."""
    (folder / "example.py").write_text(example, encoding="utf-8")
    run = run_python(program("docs/run_example"), "example.py", cwd=folder)
    assert (run.returncode, run.stderr) == (0, "")
    return run.stdout


def promised_output(example: str) -> list[str]:
    """Return the comment that follows each ``print`` call, on its own line or the next."""
    return re.findall(r"print\(.*\)\s+# (.*)", example)
