"""Rendering of diagnostics and outcomes."""

from __future__ import annotations

import importlib.metadata
import time
from dataclasses import fields

import pytest
from hypothesis import given
from hypothesis import strategies as st

import nervix_ffi
from nervix_ffi import Outcome
from nervix_ffi._results.outcome import Diagnostic, StatementOutcome, TransactionStatus
from nervix_ffi._results.outcome_reader import _make_transaction
from nervix_ffi._sync.producer import SubmissionOutcome
from nervix_ffi.enums import Disposition, SubmissionResult, TransactionState


@pytest.mark.parametrize(
    ("query", "span", "drawn"),
    [
        ("CREATE RELAY;", (12, 13), "1 | CREATE RELAY;\n  |             ^"),
        ("CREATE RELAY;", (12, 12), "1 | CREATE RELAY;\n  |             ^"),
        ("CREATE RELAY", (12, 12), "1 | CREATE RELAY\n  |             ^"),
        ("A;\nB wrong;\nC;", (5, 10), "2 | B wrong;\n  |   ^^^^^"),
        ("é wrong", (3, 8), "1 | é wrong\n  |   ^^^^^"),
        ("世界 wrong", (7, 12), "1 | 世界 wrong\n  |      ^^^^^"),
        ("\twrong", (1, 6), "1 |     wrong\n  |     ^^^^^"),
        ("a\0b wrong", (4, 9), "1 | a\N{REPLACEMENT CHARACTER}b wrong\n  |     ^^^^^"),
        ("one\ntwo", (2, 6), "1 | one\n  |   ^"),
        ("short", (90, 99), "1 | short\n  |      ^"),
    ],
)
def test_caret_position(query: str, span: tuple[int, int], drawn: str) -> None:
    assert Diagnostic("why", span).render(query) == drawn


def test_error_of_a_transaction_is_redacted() -> None:
    query = "CREATE USER ada WITH PASSWORD 'sesame';"
    reported = dict.fromkeys(field.name for field in fields(TransactionStatus))
    reported |= {"state": TransactionState.FAILED.value, "error": "'sesame' is too short"}
    assert "sesame" not in _make_transaction(reported, query).error


def test_outcome_repr() -> None:
    outcome = Outcome(Disposition.COMPLETED, "done", already_existed=True)
    assert (
        repr(outcome)
        == "Outcome(disposition=<Disposition.COMPLETED: 1>, message='done', already_existed=True)"
    )


def test_package_version(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(importlib.metadata, "version", {"nervix-ffi": "1.2.3"}.get)
    assert nervix_ffi.__version__ == "1.2.3"
    assert not hasattr(nervix_ffi, "missing")


@pytest.mark.parametrize("filling", ["x", "世", "é", "\t"])
@pytest.mark.parametrize("size", [1_000, 2_000_000])
def test_long_line_is_truncated_around_span(filling: str, size: int) -> None:
    many = filling * size
    query = f"CREATE RELAY {many} wrong {many};"
    start = query.encode().index(b"wrong")
    line, mark = Diagnostic("why", (start, start + 5)).render(query).splitlines()
    assert line.startswith("1 | …")
    assert line.endswith("…")
    assert " wrong " in line
    assert len(line) < 200
    assert mark.endswith(" ^^^^^")
    assert len(mark) < 200
    whole = Diagnostic("why", (13, 13 + len(many.encode()))).render(query).splitlines()
    assert all(len(part) < 200 for part in whole), "a long span is truncated too"
    assert whole[0].startswith("1 | CREATE RELAY ")
    assert "^" in whole[1]


def test_duplicate_messages_are_omitted() -> None:
    diagnostics = (
        Diagnostic("expected a name", (12, 13)),
        Diagnostic("expected a name"),
        Diagnostic("and more", (0, 6)),
    )
    outcome = Outcome(Disposition.FAILED, "expected a name", None, "CREATE RELAY;", diagnostics)
    summary, *details = str(outcome).splitlines()
    assert summary.endswith("FAILED: expected a name")
    assert details == [
        "1 | CREATE RELAY;",
        "  |             ^",
        "and more",
        "1 | CREATE RELAY;",
        "  | ^^^^^^",
    ]


def failed(message: str, *diagnostics: Diagnostic) -> StatementOutcome:
    return StatementOutcome(
        Disposition.FAILED, already_existed=False, message=message, diagnostics=diagnostics
    )


def test_excess_diagnostics_are_counted() -> None:
    statements = tuple(
        failed("no", Diagnostic(f"remark {number}", (0, 6)), Diagnostic("of all"))
        for number in range(100)
    )
    text = str(Outcome(Disposition.FAILED, "no", query="CREATE RELAY;", statements=statements))
    lines = text.splitlines()
    assert lines[0].endswith("FAILED: no")
    assert lines[1:5] == [
        "remark 0",
        "1 | CREATE RELAY;",
        "  | ^^^^^^",
        "of all",
    ]
    assert text.count("of all") == 1
    assert "remark 18\n" in text
    assert "remark 19\n" not in text
    assert lines[-1] == "… and 81 more"


@pytest.mark.timing
def test_many_diagnostics_render_quickly() -> None:
    query = "CREATE RELAY;" * 100
    statements = tuple(
        failed("no", Diagnostic("why", (start, start + 1 + start // 1000)))
        for start in range(100_000)
    )
    outcome = Outcome(Disposition.FAILED, "no", query=query, statements=statements)
    before = time.process_time()
    text = str(outcome)
    assert time.process_time() - before < 5, "deduplication must not be quadratic"
    assert text.endswith("… and 99980 more")


TEXTS = st.text() | st.builds(lambda text: text * 10_000, st.text(min_size=1, max_size=3))
DIAGNOSTICS = st.builds(
    Diagnostic, TEXTS, st.none() | st.tuples(st.integers(0, 99), st.integers(0, 99))
)
STATEMENTS = st.lists(
    st.builds(lambda diagnostics: failed("no", *diagnostics), st.lists(DIAGNOSTICS, max_size=4)),
    max_size=30,
).map(tuple)


@given(TEXTS, st.lists(DIAGNOSTICS, max_size=30).map(tuple), STATEMENTS, TEXTS)
def test_outcome_text_is_bounded_and_escaped(
    message: str,
    diagnostics: tuple[Diagnostic, ...],
    statements: tuple[StatementOutcome, ...],
    query: str,
) -> None:
    text = str(Outcome(Disposition.FAILED, message, None, query, diagnostics, statements))
    batch = str(SubmissionOutcome(SubmissionResult.PROCESSING_FAILED, message))
    assert len(text) < 100_000
    assert len(batch) < 5_000
    assert all(line.isprintable() for line in [*text.split("\n"), *batch.split("\n")])
