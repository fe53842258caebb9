"""The write journal's documented examples."""

from __future__ import annotations

import doctest
import re
from pathlib import Path

import pytest

from nervix_ffi import verdicts
from nervix_ffi.enums import SubmissionRefusal
from nervix_ffi.verdicts import MUTATION_ERROR_CLASSES


def test_table_has_every_code(root: Path) -> None:
    page = (root / "docs" / "reference" / "verdicts.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| `(\w+)` \| (\w+) \| .+ \|$", page, re.M)
    transient = dict.fromkeys(
        [refusal.name.lower() for refusal in SubmissionRefusal]
        + ["not_sent", "no_answer", "processing_failed", "outcome_unknown", "malformed_request"],
        "transient",
    )
    assert dict(rows) == transient | MUTATION_ERROR_CLASSES


def test_guide_output(
    root: Path,
    shop: dict[str, object],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    page = (root / "docs" / "guide" / "journal.md").read_text(encoding="utf-8")
    example = "".join(re.findall(r"^```python\n(.*?)^```$", page, re.M | re.S))
    exec(example, shop)
    assert capsys.readouterr().out.splitlines() == re.findall(r"print\(.*\)\s+# (.*)", example)


def test_docstring_example(
    shop: dict[str, object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    (test,) = (
        test
        for test in doctest.DocTestFinder().find(verdicts.WriteJournal, globs=shop)
        if test.examples
    )
    output: list[str] = []
    doctest.DocTestRunner(verbose=False).run(test, out=output.append)
    assert not output, "".join(output)
