"""The page "Binding rules" has every rule, and cites code and tests that name that rule."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.conftest import in_integration

ROOT = Path(__file__).resolve().parents[2]
PAGE = "docs/guide/binding-rules.md"

RULES = [f"B-{number}" for number in range(1, 17)]

#: A definition cites its rule within this many lines: in a comment, a mark or its docstring.
LINES_BEFORE, LINES_AFTER = 4, 25


def read_rows() -> dict[str, list[str]]:
    lines = (ROOT / PAGE).read_text(encoding="utf-8").splitlines()
    rows = [line.strip("| ").split(" | ") for line in lines if line.startswith("| B-")]
    return {rule: cells for rule, *cells in rows}


def find_definition(cell: str, folder: str) -> str:
    """Return the lines around the definition that a cell cites as "`name` in `path`"."""
    citation = re.match(r"`(\w+)` in `([\w/.]+)`", cell)
    assert citation, f"start the cell with `name` in `path`: {cell}"
    name, path = citation.groups()
    file = ROOT / ("" if path.startswith("core/") else folder) / path
    lines = file.read_text(encoding="utf-8").splitlines()
    for number, line in enumerate(lines):
        if re.search(rf"\b(class|def|fn) {name}\b", line):
            return "\n".join(lines[max(0, number - LINES_BEFORE) : number + LINES_AFTER])
    pytest.fail(f"{path} does not define {name}")


def test_page_has_every_rule_and_is_linked() -> None:
    assert list(read_rows()) == RULES
    assert f"({PAGE})" in (ROOT / "README.md").read_text(encoding="utf-8")


@pytest.mark.parametrize("rule", RULES)
def test_row_is_complete(rule: str) -> None:
    sentence, enforced_by, left_to_user, test = read_rows()[rule]
    assert sentence.endswith(".")
    assert left_to_user.endswith(".")
    for cell, folder in [(enforced_by, "nervix_ffi"), (test, "tests")]:
        assert re.search(rf"\b{rule}\b", find_definition(cell, folder)), f"{cell} must cite {rule}"


@pytest.mark.parametrize("rule", RULES)
def test_cited_test_is_in_the_first_command(rule: str) -> None:
    cell = read_rows()[rule][-1]
    path = cell.split("`")[3]
    if path.startswith("core/"):
        assert "/tests/rules" in path
    else:
        assert not in_integration(ROOT / "tests" / path)
        decorators = find_definition(cell, "tests").splitlines()[:LINES_BEFORE]
        assert "@pytest.mark.integration" not in decorators
