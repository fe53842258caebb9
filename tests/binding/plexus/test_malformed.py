"""Mistyped statements neither leak a secret nor change a parameter."""

import pytest

from nervix_ffi import InvalidArgumentError
from nervix_ffi._native.lexer import redact
from nervix_ffi._plexus.statements import bind_params


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE USER ada PASSWORD xyzzy;",
        "ALTER USER ada WITH PASSWORD = xyzzy;",
        "ACTIVATE LICENSE 'xyzzy';",
        "ACTIVATE LICENSE KEY xyzzy;",
    ],
)
def test_secret_is_redacted(statement: str) -> None:
    assert "xyzzy" not in redact(statement)


def test_long_line_of_secrets_is_redacted() -> None:
    # Searching the line again for each secret would take hours.
    statement = "CONFIG {" + "'a'='xyzzy'," * 50_000
    assert redact(statement, statement) == statement.replace("xyzzy", "*****")


@pytest.mark.parametrize("condition", ["n = 1$1", "n = $1.5", "n = 0.$1"])
def test_parameter_cannot_merge_with_a_number(condition: str) -> None:
    with pytest.raises(InvalidArgumentError):
        bind_params(condition, [2])


@pytest.mark.parametrize("delimiter", [";", "; ", ";a;", "}", "};", ",", "{", "="])
@pytest.mark.parametrize(
    "template",
    [
        "CREATE USER ada WITH PASSWORD '%s';",
        "ACTIVATE LICENSE 'a' WITH KEY '%s';",
        "CREATE X CLIENT c CONFIG { 'a' = '%s' };",
        "CREATE X e HEADERS { 'a' = '%s' };",
    ],
)
def test_secret_with_a_quote_before_a_delimiter(template: str, delimiter: str) -> None:
    assert "xyzzy" not in redact(template % f"abc'{delimiter}xyzzy=")


@pytest.mark.parametrize("rest", ["USE shown;", " X shown $a$\n$a$;", "\nUSE shown; 'open"])
def test_statement_after_a_secret_stays_visible(rest: str) -> None:
    assert "shown" in redact(f"CREATE USER ada WITH PASSWORD 'abc';{rest}")
