"""Tokens, classification, redaction and the field lookup. None of these needs a session."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nervix_ffi import Schema
from nervix_ffi._native.lexer import redact, tokenize
from nervix_ffi._plexus.statements import find_client_schema, find_fields, split
from nervix_ffi.cli._shell import unfinished

FRAGMENTS = [*"'\"$`;{}=,\n é世1a", "//", " CONFIG ", " WITH PASSWORD "]


@given(st.lists(st.sampled_from(FRAGMENTS)).map("".join))
def test_tokens_cover_the_text_and_redaction_keeps_offsets(text: str) -> None:
    joined = "".join(token.text for token in tokenize(text))
    assert "".join(joined.split()) == "".join(text.split())
    pairs = zip(text.encode(), redact(text).encode(), strict=True)
    assert all(after in (before, ord("*")) for before, after in pairs)


@pytest.mark.parametrize(
    ("kind", "script"),
    [
        ("", "CREATE SCHEMA s(domain I64); DROP RELAY user; CREATE IF NOT EXISTS RESOURCE node"),
        ("", "REBIND RESOURCE r; RESET WASM PROCESSOR p; SET LABELS ON RELAY domain {}; CRATE x"),
        ("READ", "show udfs; DESCRIBE DOMAIN; LOOKUP m KEY 1; DESCRIBE LICENSE"),
        ("DOMAIN", "CREATE IF NOT EXISTS PACED DOMAIN d; START; STOP; SET LABELS ON DOMAIN d {}"),
        ("COMMAND", "CREATE IF NOT EXISTS USER u; ALTER CLUSTER; RELOCATE RELAY r; DROP NODE n"),
        ("COMMAND", "CORDON NODE n; UNCORDON NODE n; DRAIN NODE n; ACTIVATE LICENSE"),
    ],
)
def test_classification(kind: str, script: str) -> None:
    assert {statement.kind for statement in split(script)} == {kind}


@pytest.mark.parametrize(
    "text",
    [
        "CREATE USER shown WITH PASSWORD 'hush';",
        'create user shown with password // why\n"hush";',
        "CREATE USER shown WITH PASSWORD$a$hush;\nhush$a$;",
        "CREATE USER shown WITH PASSWORD hush-hush;",
        "CREATE USER shown WITH PASSWORD = 'hush';",
        "CREATE USER shown WITH PASSWORD 'hush's hush';",
        "CREATE USER shown WITH PASSWORD 'hush\nhush';",
        "// CREATE USER u WITH PASSWORD 'hush';\nUSE shown;",
        "ACTIVATE LICENSE 'shown' WITH KEY 'hush';",
        "ACTIVATE LICENSE 'shown WITH KEY 'hush';",
        "CREATE USER shown WITH PASSWORD 'hush' hush';",
        "CREATE USER shown WITH PASSWORD 'hush',hush';",
        "CREATE X shown PATH '/a HEADERS { 'a' = 'hush' };",
        "CREATE X CLIENT shown CONFIG (a = 'hush');",
        "CREATE X CLIENT c // CONFIG {\n// 'a' = 'hush'\n// }\n// shown\nCONFIG {};",
        "CREATE X CLIENT c CONFIG{'a'='}hush','shown' = 'x://u:hush@h'};",
        "CREATE X CLIENT c CONFIG { 'a': 'hush' } LABELS { 'b' = 'shown' };",
        "CREATE X CLIENT c CONFIG { // 'a' = 'hush'\n 'shown' = hush };",
        "CREATE X CLIENT shown CONFIG { 'a' = 'hush'; 'b' = 'hush' };",
        "CREATE X CLIENT shown CONFIG { 'a' = { 'b' = 'hush' }, 'c' = 'hush' };",
        "CREATE X shown HEADERS { 'a' = concat('hush', 'hush'), 'b' = 'hush",
        "CREATE SCHEMA config (password STRING, headers STRING, shown I64);",
        "config 'a' has no entry with key 'shown'",
        "SHOW RELAY r MATERIALIZED STATE FOR BRANCH KEY { a = 'shown' };",
    ],
)
def test_redaction(text: str) -> None:
    assert "hush" not in redact(text) + repr(split(text)[0]) + str(split(text)[0])
    assert "shown" in redact(text)


@pytest.mark.parametrize("message", ["found x://u:hush@h", "bad login hush", r'found "a\\hush2"'])
def test_quoted_secret_is_redacted(message: str) -> None:
    assert "hush" not in redact(message, r"CONFIG { 'a' = 'x://u:hush@h', 'b' = 'a\hush2' }")


@pytest.mark.parametrize(
    ("text", "rest"), [("a; // b", ""), ("a; b ';' ", "b ';' "), ("a $x$ b;\n;", "a $x$ b;\n;")]
)
def test_unfinished_statement(text: str, rest: str) -> None:
    assert unfinished(text) == rest


def test_fields_in_server_replies() -> None:
    replies = Path(__file__).with_name("show_create.txt").read_text(encoding="utf-8")
    schema, *others = replies.split("\n\n")
    assert str(Schema(find_fields(schema) or "")) == "item STRING, sizes ARRAY<F32, 2, 3> OPTIONAL"
    assert [find_client_schema(reply) for reply in others] == [None, "sale", "sale"]


@pytest.mark.parametrize(
    ("reply", "schema"),
    [
        ("CREATE CLIENT PRODUCER INGESTOR schema FROM SCHEMA s;", "s"),
        ("CREATE CLIENT CONSUMER EMITTER e FROM schema WHERE a = 'TO SCHEMA x' TO SCHEMA s;", "s"),
        ("CREATE DETACHED EMITTER e FROM r TO CLIENT SCHEMA s;", "s"),
        ("CREATE KAFKA TOPIC INGESTOR i FROM schema TOPIC t;", None),
    ],
)
def test_schema_name_lookup(reply: str, schema: str | None) -> None:
    assert find_client_schema(reply) == schema


def test_field_list_follows_create_schema() -> None:
    schema = Schema("Item string sensitive optional, // a, b\n`End` VEC<VEC<I8>>,")
    assert str(schema) == "item STRING OPTIONAL SENSITIVE, end VEC<VEC<I8>>"
    assert schema.index("END") == 1
