"""Mistyped statements neither leak a secret nor change a parameter."""

import pytest

from nervix_ffi import InvalidArgumentError
from nervix_ffi._plexus.lexer import redact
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


@pytest.mark.parametrize("condition", ["n = 1$1", "n = $1.5", "n = 0.$1"])
def test_parameter_cannot_merge_with_a_number(condition: str) -> None:
    with pytest.raises(InvalidArgumentError):
        bind_params(condition, [2])
