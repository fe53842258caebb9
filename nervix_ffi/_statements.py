"""Texts of statements: scripts and their parts, values in them, and CREATE SUBSCRIPTION."""

from __future__ import annotations

import json
import os
import re
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

from nervix_ffi._library import extension, lib
from nervix_ffi._native import Out, check, encode, read_text, require
from nervix_ffi._rows import plain
from nervix_ffi._text import cut
from nervix_ffi.errors import CommandFailed, InvalidArgumentError

#: The kinds of statements that begin or end a transaction.
BOUNDARIES = ("BEGIN", "COMMIT", "REVERT")


@dataclass(frozen=True)
class Statement:
    """One statement of a script: its text, and the line that it begins in.

    ``kind`` is "" if it can stand in a transaction, and "DOMAIN" for a command about a whole domain. For any other it is the first
    words: "USE", "CREATE SUBSCRIPTION", "BEGIN" and so on.
    """

    text: str
    line: int
    kind: str

    @property
    def selects(self) -> str | None:
        """The domain that a USE selects."""
        return self.text[:-1].split()[-1] if self.kind == "USE" else None

    @property
    def head(self) -> str:
        """Its first words, up to the first quote, since a password may follow: "CREATE SCHEMA visit"."""
        return cut(" ".join(re.split(r"[^\w\s]", self.text, maxsplit=1)[0].split()), 60)

    def __str__(self) -> str:
        first, *rest = self.text.splitlines()
        return f"line {self.line}: {first}{' ...' if rest else ''}"


def read_script(source: str | os.PathLike[str]) -> str:
    """The text of a script. ``source`` is the text, or the name of a file: a text has a semicolon or a line break."""
    if is_script(source):
        return str(source)
    try:
        return Path(source).read_text(encoding="utf-8")
    except FileNotFoundError as failure:
        failure.strerror = "no such file; a statement ends with a semicolon"
        raise


@contextmanager
def naming_file(source: str | os.PathLike[str]) -> Iterator[None]:
    """Has a CommandFailed name the file of the script."""
    try:
        yield
    except CommandFailed as failure:
        if not is_script(source):
            failure.file = os.fspath(source)
        raise


def is_script(source: str | os.PathLike[str]) -> bool:
    """Whether this is the text of a script, and not the name of its file."""
    return isinstance(source, str) and (";" in source or "\n" in source)


def split(script: str) -> list[Statement]:
    """The statements of a script."""
    require("nxx_script_split", "reading statements")
    data = encode(script, "the script")
    out = Out("nxx_text", lib.nxx_text_free)
    check(lib.nxx_script_split(data, len(data), out.place))
    return [
        Statement(
            data[part["start"] : part["end"]].decode("utf-8") + ";",
            data.count(b"\n", 0, part["start"]) + 1,
            part["kind"],
        )
        for part in json.loads(read_text(out))
    ]


def bound(query: str, values: Sequence[object] | None) -> str:
    """The query with ``values`` in the places of $1, $2 and so on. Any text is safe as a value."""
    if values is None:
        # With a place in it, somebody forgot the values.
        if "$" not in str(query) or not extension("nxx_statement_bind"):
            return query
        values = ()
    require("nxx_statement_bind", "values in a statement")
    if isinstance(values, str):
        raise TypeError("values is a list, with one value for $1, one for $2 and so on")
    data, given = (
        encode(query, "the statement"),
        json.dumps([_literal(*item) for item in enumerate(values, 1)]).encode("ascii"),
    )
    out = Out("nxx_text", lib.nxx_text_free)
    check(lib.nxx_statement_bind(data, len(data), given, len(given), out.place))
    return read_text(out)


def _literal(number: int, value: object) -> object:
    value = plain(value)
    if isinstance(value, Decimal):
        value = float(value)
    if isinstance(value, str):
        encode(value, f"value ${number}")
    elif isinstance(value, float) and value - value != 0:
        raise InvalidArgumentError(f"value ${number} is {value}, which a statement cannot have")
    elif not isinstance(value, (bool, int, float, type(None))):
        raise InvalidArgumentError(
            f"value ${number} is a {type(value).__name__}, which has no literal in a statement; pass a text, a number, a bool or None"
        )
    return value


def subscribe_statement(
    source: str,
    *,
    where: str | None,
    values: Sequence[object] | None,
    name: str | None,
    delivery: str | None,
    sample_rate: float | Decimal | None,
) -> str:
    """The CREATE SUBSCRIPTION statement for a relay, or ``source`` when it is one. Raises InvalidArgumentError."""
    if not isinstance(source, str):
        raise TypeError(
            f"source is the name of a relay or a CREATE SUBSCRIPTION statement (str), not {type(source).__name__}"
        )
    if any(statement.kind == "CREATE SUBSCRIPTION" for statement in split(source)):
        if (where, name, delivery, sample_rate) != (None,) * 4:
            raise InvalidArgumentError(
                "source is a whole statement; write where, name, delivery and sample_rate into the statement"
            )
        return bound(source, values)
    for text, what in ((source, "relay"), (name, "subscription")):
        if text is not None and not re.fullmatch(r"\w+", text):
            raise InvalidArgumentError(
                f"{text!r} is no name of a {what}; pass a name, or a whole CREATE SUBSCRIPTION statement"
            )
    words = ["CREATE SUBSCRIPTION", name or f"{source}_{uuid.uuid4().hex}", "TO", source]
    if delivery is not None:
        words.append(delivery)
    if sample_rate is not None:
        # In decimals, which the shortest text of a small float is not.
        words.append(f"BATCH SAMPLE RATE {Decimal(str(sample_rate)):f}")
    if where is not None:
        words.append(f"WHERE {bound(where, values)}")
    elif values is not None:
        raise InvalidArgumentError(
            "values are for the places $1, $2 and so on of where, which is missing"
        )
    return " ".join(words) + ";"
