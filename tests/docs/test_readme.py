"""Check the examples and claims in the README and the guides."""

from __future__ import annotations

import ast
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.pages import blocks, promised_output, run_example
from tests.support.programs import ROOT, run_python

GUIDES = [str(path.relative_to(ROOT)) for path in sorted((ROOT / "docs").rglob("*.md"))]
PAGES = ["README.md", *GUIDES]


@pytest.mark.parametrize("page", [page for page in GUIDES if blocks(page, "python")])
def test_example_output_matches_comments(
    page: str,
    shop: dict[str, Any],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
) -> None:
    monkeypatch.setenv("NERVIX_SERVER", shop["node"].uri)
    monkeypatch.setattr(signal, "signal", lambda *_: None)  # The test's process keeps its handlers.
    monkeypatch.chdir(tmp_path)
    for example in blocks(page, "python"):
        if "with LoopbackNode(" in example:
            shown = run_example(example, tmp_path)
        elif re.search(r"^node = ", example, re.M) or "nervix://" in example:
            continue  # The fixture already provides the node and the session.
        else:
            exec(example, shop)
            shown = capsys.readouterr().out
        assert shown.splitlines() == promised_output(example)


def test_script_loads_many_rows() -> None:
    script = re.sub(r"(?m)^sales = .*", r"\g<0> * 50_000", blocks("README.md", "python")[0])
    script = script.partition("    print(next(")[0]  # The subscription may overflow.
    assert run_python("-c", script).stdout == "100000 rows were completed\n"


def test_nothing_installs_the_package_by_name() -> None:
    # It is not on PyPI, where the name could belong to anyone.
    for path in [*PAGES, *ROOT.glob("nervix_ffi/**/*.py"), *ROOT.glob("examples/*.py")]:
        text = (ROOT / path).read_text(encoding="utf-8")
        assert not re.search(r"pip install\W+nervix", text), path


#: Guarantees that the documentation may mention only to deny them.
PROMISE = re.compile(
    r"\b(exactly[- ]once|deliver\w* (every|all) rows?|roll(s|ed)? back|undo(es|ne)?"
    r"|survive[sd]?(?! an exception)|guaranteed|resum\w+ from a position)\b",
    re.I,
)

#: The words that must come directly before such a guarantee.
DENIAL = re.compile(r"\b(not|never|cannot|no)( be| deliver\w*)? $", re.I)

#: Rule B-2, which is no guarantee.
RELEASE = "Release every object exactly once"


def find_promises(text: str) -> list[str]:
    """Return the guarantees in a text that are not denied, with the words before them."""
    text = re.sub(r"[\s*#]+", " ", text).replace(RELEASE, "")
    return [
        text[max(0, match.start() - 60) : match.end()]
        for match in PROMISE.finditer(text)
        if not DENIAL.search(text[: match.start()])
    ]


DOCUMENTED = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)


def texts(root: Path) -> Iterator[tuple[str, str]]:
    """Yield all user-facing prose: the README, guides, docstrings and header comments."""
    for page in PAGES:
        if "recipes" not in page:  # Recipes describe the application's guarantees.
            yield page, (root / page).read_text(encoding="utf-8")
    for path in sorted((root / "nervix_ffi").rglob("*.py")):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, DOCUMENTED) and (said := ast.get_docstring(node)):
                yield path.name, said
    for path in sorted((root / "include").glob("*.h")):
        for comment in re.findall(r"/\*(.*?)\*/", path.read_text(encoding="utf-8"), re.S):
            yield path.name, comment


@pytest.mark.rule("N-1", "N-2", "N-3", "N-4", "N-5", "N-6", "N-7", "N-8")
def test_no_unsupported_guarantees(root: Path) -> None:
    assert [(name, found) for name, text in texts(root) for found in find_promises(text)] == []


@pytest.mark.parametrize(
    "text",
    [
        "Rows are delivered exactly once, without any setup.",
        "With no extra code, a subscription survives a lost connection.",
        "Exactly-once delivery.",
        "A failure is not reported, but rolled back.",
        "Steps are not undone, and delivery is **guaranteed**.",
    ],
)
def test_promise_is_found_beside_a_negation(text: str) -> None:
    assert len(find_promises(text)) == 1
