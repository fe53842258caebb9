"""What the README and the documentation show is what happens."""

from __future__ import annotations

import ast
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

RunPython = Callable[..., "subprocess.CompletedProcess[str]"]

ROOT = Path(__file__).resolve().parent.parent


def blocks(page: str, language: str) -> list[str]:
    """The code blocks of one language. Those that include a file of examples/ have tests of their own."""
    found = re.findall(
        rf"^```{language}\n(.*?)^```$", (ROOT / page).read_text(encoding="utf-8"), re.M | re.S
    )
    return [block for block in found if not block.startswith("--8<--")]


PAGES = [
    "README.md",
    *(str(path.relative_to(ROOT)) for path in sorted((ROOT / "docs").rglob("*.md"))),
]


@pytest.mark.parametrize("page", [page for page in PAGES if blocks(page, "python")])
def test_the_examples_print_what_their_comments_say(
    page: str,
    run_python: RunPython,
    shop: dict[str, Any],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    monkeypatch.setenv("NERVIX_SERVER", shop["node"].uri)
    monkeypatch.chdir(tmp_path)
    for example in blocks(page, "python"):
        if "with LoopbackNode(" in example:
            run = run_python(example)
            assert (run.returncode, run.stderr) == (0, "")
            shown = run.stdout
        elif re.search(r"^node = ", example, re.M) or "nervix://" in example:
            continue  # The fixture has opened a shop, and connected.
        else:
            exec(example, shop)
            shown = capsys.readouterr().out
        assert shown.splitlines() == re.findall(r"print\(.*\)\s+# (.*)", example)


def test_a_refused_command_is_drawn_as_shown(run_python: RunPython) -> None:
    (drawn,) = blocks("README.md", "text")
    script = """
import nervix_ffi
from nervix_ffi.testing import LoopbackNode

with LoopbackNode() as node, nervix_ffi.connect(node.uri) as session:
    session.execute("CREATE UNPACED DOMAIN d;")
    session.execute("USE d;")
    session.execute("CREATE RELAY;")
"""
    run = run_python(script)
    assert run.returncode == 1
    assert drawn in run.stderr


def test_the_figures_say_how_to_take_them(root: Path) -> None:
    text = (root / "README.md").read_text(encoding="utf-8")
    section = text.split("## Performance", 1)[1].split("\n## ", 1)[0]
    assert "pytest tests/benchmarks" in section
    assert len(re.findall(r"\| \d+(\.\d+)? times as fast \|$", section, re.M)) >= 2


#: What users must not be told, by its point in the manual, and where the README tells them so.
DENIALS = {
    "N-1": "does not deliver every row, nor each row once, and it cannot be resumed from a position",
    "N-2": "No error takes anything back",
    "N-3": "it may have happened, or may still happen",
    "N-4": "reported as uncertain, never as failed and never as done",
    "N-5": "The server sends typed rows, and Arrow is made here",
    "N-6": "never acknowledges it. An acknowledgement whose answer was lost may have been applied",
    "N-7": "clocks, producers and consumers do not survive the loss of their connection",
    "N-8": "No batch is delivered exactly once for certain. One that failed or is unknown may have had effects",
}

#: What would be such a promise if no word of its sentence took it back.
PROMISE = re.compile(
    r"exactly[- ]once|deliver\w* (every|all) row|roll(s|ed)? back|undo(es|ne)?\b|surviv\w+|guarante\w+|resum\w+ from"
)
DENIAL = re.compile(r"\b(no|not|never|neither|none|nor|nothing|cannot|without)\b", re.I)


def texts(root: Path) -> Iterator[tuple[str, str]]:
    """What tells users what to expect: README, documentation, the docstrings of the package, and the comments of the headers."""
    for page in PAGES:
        if "recipes" not in page:  # There it is the reader's program that promises something.
            yield page, (root / page).read_text(encoding="utf-8")
    for path in sorted((root / "nervix_ffi").glob("[a-z]*.py")):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, (ast.Module, ast.ClassDef, ast.FunctionDef)) and (
                said := ast.get_docstring(node)
            ):
                yield path.name, said
    for path in sorted((root / "include").glob("*.h")):
        for comment in re.findall(r"/\*(.*?)\*/", path.read_text(encoding="utf-8"), re.S):
            yield path.name, comment


@pytest.mark.rule("N-1", "N-2", "N-3", "N-4", "N-5", "N-6", "N-7", "N-8")
def test_what_a_client_must_not_promise_is_denied_and_promised_nowhere(root: Path) -> None:
    readme = " ".join((root / "README.md").read_text(encoding="utf-8").split())
    section = readme.split("## What is certain", 1)[1].split(" ## ", 1)[0]
    for rule, denial in DENIALS.items():
        assert denial in section, rule
    seen = 0
    for name, text in texts(root):
        for sentence in re.split(r"(?<=[.;:!?])\s+", re.sub(r"\s+[*#]?\s*", " ", text)):
            if PROMISE.search(sentence):
                seen += 1
                assert DENIAL.search(sentence), f"{name}: {sentence}"
    assert seen > len(DENIALS) / 2, "nothing was found: the words are not those that are used"
