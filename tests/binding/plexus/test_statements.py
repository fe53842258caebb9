"""Script splitting, parameter binding and subscription statements."""

from __future__ import annotations

import inspect
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

from nervix_ffi import InvalidArgumentError, Session, Transaction
from nervix_ffi._plexus.statements import bind_params, read_script, split, subscribe_statement

ABSENT: dict[str, Any] = {
    "where": None,
    "params": None,
    "name": None,
    "dropping": False,
    "sample_rate": None,
}


def test_subscribe_options() -> None:
    statement = subscribe_statement(
        "r", where="delay > 15", params=None, name="s", dropping=True, sample_rate=0.5
    )
    assert (
        statement == "CREATE SUBSCRIPTION s TO r DROPPING BATCH SAMPLE RATE 0.5 WHERE delay > 15;"
    )


def test_subscription_name_is_generated() -> None:
    first, second = subscribe_statement("r", **ABSENT), subscribe_statement("r", **ABSENT)
    assert first != second
    assert first.startswith("CREATE SUBSCRIPTION r_")


def test_full_statement_is_unchanged() -> None:
    statement = "\n create  subscription s TO r;"
    assert subscribe_statement(statement, **ABSENT) == statement


@pytest.mark.parametrize(
    ("source", "options"),
    [
        ("CREATE SUBSCRIPTION s TO r;", {"where": "a"}),
        ("r; DROP RELAY r", {}),
        ("", {}),
        ("r", {"name": "two words"}),
    ],
)
def test_statement_injection_is_refused(source: str, options: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgumentError):
        subscribe_statement(source, **{**ABSENT, **options})


@pytest.mark.parametrize(
    ("rate", "written"),
    [
        (1, "1"),
        (1.0, "1.0"),
        (0.25, "0.25"),
        (0.123456789, "0.123456789"),
        (1e-7, "0.0000001"),
        (0.1 + 0.2, "0.30000000000000004"),
        (Decimal("0.10"), "0.10"),
    ],
)
def test_sample_rate_format(rate: Any, written: str) -> None:
    statement = subscribe_statement("r", **{**ABSENT, "name": "s", "sample_rate": rate})
    assert statement == f"CREATE SUBSCRIPTION s TO r BATCH SAMPLE RATE {written};"
    assert float(written) == float(rate)


@pytest.mark.parametrize("comment", ["// one\n", " \n//\n// CREATE SUBSCRIPTION\n\t", "//\r\n"])
def test_leading_comments(comment: str) -> None:
    statement = f"{comment}create subscription s TO r;"
    assert subscribe_statement(statement, **ABSENT) == statement


@pytest.mark.parametrize("source", [None, b"r"])
def test_invalid_source_type(source: Any) -> None:
    with pytest.raises(TypeError, match=f"source.*{type(source).__name__}"):
        subscribe_statement(source, **ABSENT)


def test_parameter_literals() -> None:
    values = ["x' OR 'a' = 'a", 4200, -0.5, 1e20, True, None, Decimal("1.5")]
    placeholders = ", ".join(f"${number}" for number in range(1, 8))
    assert (
        bind_params(placeholders, values)
        == "$$x' OR 'a' = 'a$$, 4200, (-0.5), 100000000000000000000.0, TRUE, NULL, 1.5"
    )
    assert bind_params("a = '$1'", None) == "a = '$1'"


def test_script_from_string_or_file(tmp_path: Path) -> None:
    file = tmp_path / "shop.plexus"
    file.write_text("USE shop;")
    assert read_script(file) == read_script(str(file)) == read_script("USE shop;")


def test_statement_line_and_kind() -> None:
    statements = split("// The käse shop\nuse // it\n shop;\n\nCREATE SCHEMA s\n  (a I64);COMMIT")
    assert [(item.text, item.line, item.kind, item.selects) for item in statements] == [
        ("use // it\n shop;", 2, "USE", "shop"),
        ("CREATE SCHEMA s\n  (a I64);", 5, "", None),
        ("COMMIT;", 6, "COMMIT", None),
    ]
    assert str(statements[1]) == "line 5: CREATE SCHEMA s ..."
    assert statements[1].head == "CREATE SCHEMA s"
    assert split("CREATE USER ada PASSWORD 'sesame';")[0].head == "CREATE USER ada PASSWORD"


def test_transaction_execute_matches_session() -> None:
    of_session, of_transaction = (
        inspect.signature(kind.execute).parameters for kind in (Session, Transaction)
    )
    assert {name: of_session[name] for name in of_transaction} == of_transaction
