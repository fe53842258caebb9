"""Tokens, redaction and names. The lexer itself is in the core."""

from __future__ import annotations

import json
import string
from typing import Literal, NamedTuple

from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import call_for_text
from nervix_ffi.errors import InvalidArgumentError

MAX_NAME_BYTES = 128

_LOWER_CASE = str.maketrans(string.ascii_uppercase, string.ascii_lowercase)


class Token(NamedTuple):
    """A Plexus token. ``text`` is ``source[start:end]``, including any quotes."""

    kind: Literal["word", "number", "string", "unterminated", "parameter", "comment", "symbol"]
    text: str
    start: int
    end: int


def tokenize(source: str, *, comments: bool = True) -> list[Token]:
    """Split any text into tokens, omitting whitespace."""
    data = source.encode("utf-8", "replace")
    spans = json.loads(call_for_text(lib.nxx_script_tokenize, data, len(data)))
    tokens = []
    end = 0
    previous_byte = 0
    for kind, start_byte, end_byte in spans:
        start = end + len(data[previous_byte:start_byte].decode())
        end = start + len(data[start_byte:end_byte].decode())
        previous_byte = end_byte
        if comments or kind != "comment":
            tokens.append(Token(kind, source[start:end], start, end))
    return tokens


def redact(text: str, statement: str = "") -> str:
    """Replace passwords, licence keys, and CONFIG and HEADERS values with asterisks.

    Byte offsets and line numbers are preserved, so diagnostics still point at the right place.

    Args:
        text: Statements, or a message.
        statement: The statement that a message is about. Its secrets are hidden there too.
    """
    data = text.encode("utf-8", "replace")
    query = statement.encode("utf-8", "replace")
    return call_for_text(lib.nxx_script_redact, data, len(data), query, len(query))


def fold_name(name: str, kind: str) -> str:
    """Return a name as the server stores it, with ASCII letters in lower case."""
    if not isinstance(name, str):
        raise TypeError(f"the {kind} name must be a str, not {type(name).__name__}")
    return name.translate(_LOWER_CASE)


def identifier(name: str, kind: str) -> str:
    """Validate a name for insertion into a statement, and return it in lower case."""
    folded = fold_name(name, kind)
    if not (name.isascii() and name.isidentifier() and len(name) <= MAX_NAME_BYTES):
        raise InvalidArgumentError(
            f"{redact(name)!r} is not a valid {kind} name; use up to {MAX_NAME_BYTES} ASCII "
            "letters, digits and underscores, and do not start with a digit"
        )
    return folded
