"""Finds an endpoint's fields in SHOW CREATE replies, because no typed reply contains them."""

from __future__ import annotations

from nervix_ffi._native.lexer import tokenize


def find_client_schema(statement: str) -> str | None:
    """Return the schema name of a client ingestor or emitter, or None for a connector."""
    words = [token.text.lower() for token in tokenize(statement, comments=False)]
    head = next((at for at, word in enumerate(words) if word in ("ingestor", "emitter")), None)
    if head is None:
        return None
    clause = ["from" if words[head] == "ingestor" else "to", "schema"]
    if "client" not in words[:head]:  # nxsm names the connector in the clause, not in the head.
        clause.insert(1, "client")
    for end in range(head + 2 + len(clause), len(words)):
        if words[end - len(clause) : end] == clause:
            return words[end].strip("`")
    return None


def find_fields(statement: str) -> str | None:
    """Return the field list of a CREATE SCHEMA statement, or None if it has none."""
    brackets = [token for token in tokenize(statement) if token.text in ("(", ")")]
    return statement[brackets[0].end : brackets[1].start] if len(brackets) > 1 else None
