"""Splits scripts, binds parameters, and builds the statements that methods send."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from itertools import takewhile

from nervix_ffi._native.lexer import MAX_NAME_BYTES, identifier, redact, tokenize
from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import call_for_text, encode
from nervix_ffi._plexus.literals import format_literal
from nervix_ffi._util.text import truncate
from nervix_ffi.errors import CommandFailed, InvalidArgumentError

#: The kinds of statements that begin or end a transaction.
BOUNDARIES = ("BEGIN", "COMMIT", "REVERT")


@dataclass(frozen=True)
class Statement:
    """One statement of a script. Its ``str`` and ``repr`` are redacted.

    Attributes:
        text: The source text, including secrets and the final semicolon.
        line: The line on which it starts, counted from 1.
        kind: Empty for a model change, "READ", "DOMAIN" for a command about a whole domain,
            "COMMAND" for one about users, nodes or the cluster, or the head of a statement that
            the client handles itself, such as "USE" or "BEGIN".
        file: The file that contains it, if known.
    """

    text: str
    line: int
    kind: str
    file: str | None = None

    @staticmethod
    def split(script: str) -> list[Statement]:
        """Split a script into its statements, without sending anything.

        >>> [each.kind for each in nervix_ffi.Statement.split("USE shop; SHOW INGESTORS;")]
        ['USE', 'READ']

        Args:
            script: The text of the script.

        Returns:
            The statements, in order.
        """
        return split(script)

    @property
    def selects(self) -> str | None:
        """The domain that a USE selects."""
        if self.kind != "USE":
            return None
        return tokenize(self.text, comments=False)[1].text.strip("`").lower()

    @property
    def transactional(self) -> bool:
        """Whether a transaction can hold the statement."""
        return not self.kind

    @property
    def head(self) -> str:
        """The leading words, such as "CREATE SCHEMA visit"."""
        tokens = tokenize(redact(self.text), comments=False)
        words = takewhile(lambda token: token.kind in ("word", "number"), tokens)
        return truncate(" ".join(word.text for word in words), 60)

    def __repr__(self) -> str:
        return f"Statement(text={redact(self.text)!r}, line={self.line}, kind={self.kind!r})"

    def __str__(self) -> str:
        first, *rest = redact(self.text).splitlines()
        prefix = f"{self.file}, " if self.file else ""
        return f"{prefix}line {self.line}: {first}{' ...' if rest else ''}"


def read_script(source: str | os.PathLike[str]) -> str:
    """Return a script, given its text or its path."""
    if is_script(source):
        return str(source)
    try:
        with open(source, encoding="utf-8-sig") as file:
            return file.read()
    except FileNotFoundError as error:
        hint = "no such file"
        if isinstance(source, str) and len(source.split()) > 1:
            hint += "; a statement ends with a semicolon"
        raise FileNotFoundError(error.errno, hint, redact(os.fspath(source))) from None


@contextmanager
def naming_file(source: str | os.PathLike[str] | None) -> Iterator[None]:
    """Record the script's path in a CommandFailed."""
    try:
        yield
    except CommandFailed as failure:
        if source is not None and not is_script(source):
            failure.file = os.fspath(source)
        raise


def is_script(source: str | os.PathLike[str]) -> bool:
    """Return whether ``source`` is the text of a script rather than a path."""
    return isinstance(source, str) and (";" in source or "\n" in source)


def split(script: str, file: str | None = None) -> list[Statement]:
    """Split a script into classified statements."""
    data = encode(script, "the script")
    return [
        Statement(
            data[part["start"] : part["end"]].decode("utf-8") + ";",
            data.count(b"\n", 0, part["start"]) + 1,
            part["kind"],
            file,
        )
        for part in json.loads(call_for_text(lib.nxx_script_split, data, len(data)))
    ]


def split_script(script: str, file: str | None = None) -> list[Statement]:
    """Split a script that is about to run, refusing it if a string has no closing quote.

    A stray quote moves the statement boundaries: ``PASSWORD 'a';b';`` would set the password "a"
    and then show the rest of the secret in an error.
    """
    statements = split(script, file)
    for token in tokenize(script) if len(statements) > 1 else ():
        if token.kind == "unterminated":
            line = script.count("\n", 0, token.start) + 1
            prefix = f"{file}, " if file else ""
            raise InvalidArgumentError(
                f"{prefix}line {line}: a string has no closing quote, so nothing was run; "
                "write a value that contains quotes as $tag$...$tag$"
            )
    return statements


def find_unfinished_begin(statements: list[Statement]) -> Statement | None:
    """Return the last BEGIN if no COMMIT or REVERT follows it."""
    boundaries = [statement for statement in statements if statement.kind in BOUNDARIES]
    return boundaries[-1] if boundaries and boundaries[-1].kind == "BEGIN" else None


def bind_params(query: str, params: Sequence[object] | None) -> str:
    """Replace the parameters $1, $2, ... with literals, except in strings and comments."""
    encode(query, "the command")
    if params is None:
        if "$" not in query:
            return query
        params = ()
    if isinstance(params, (str, bytes, bytearray, Mapping, set, frozenset)):
        raise TypeError("params must be a list, with one value for each of $1, $2 and so on")
    parameters = {f"${number}": value for number, value in enumerate(params, 1)}
    tokens = tokenize(query, comments=False)
    words = ["", *(token.text.upper() for token in tokens), ""]
    parts: list[str] = []
    end = 0
    in_braces = False
    for before, token, after in zip(words, tokens, words[2:]):
        if token.text in ("{", "}"):
            in_braces = token.text == "{"
        if token.kind != "parameter":
            continue
        if token.text not in parameters:
            raise InvalidArgumentError(
                f"there is no value for {token.text}; pass one item in `params` per parameter"
            )
        neighbours = query[token.start - 1 : token.start] + query[token.end : token.end + 1]
        if any(character.isalnum() or character in "_.$" for character in neighbours):
            raise InvalidArgumentError(
                f"{token.text} would merge with the text next to it; add a space"
            )
        # START AT and { key = value } take literals, not expressions.
        bare = before == "AT" or (in_braces and before == "=" and after in (",", "}"))
        try:
            literal = format_literal(parameters[token.text], expression=not bare)
        except ValueError as error:
            raise InvalidArgumentError(f"cannot bind {token.text}: {error}") from None
        parts += query[end : token.start], literal
        end = token.end
    if unused := sorted(parameters.keys() - words):
        raise InvalidArgumentError(
            f"the statement does not use {', '.join(unused)}; write parameters outside quotes"
        )
    return "".join(parts) + query[end:]


def state_statement(relay: str, key: Mapping[str, object] | None) -> str:
    """Build SHOW RELAY ... MATERIALIZED STATE, up to its LIMIT clause."""
    query = f"SHOW RELAY {identifier(relay, 'relay')} MATERIALIZED STATE"
    if not key:
        return query
    pairs = (f"{identifier(name, 'field')} = ${number}" for number, name in enumerate(key, 1))
    return bind_params(f"{query} FOR BRANCH KEY {{ {', '.join(pairs)} }}", list(key.values()))


def is_subscribe_statement(source: str) -> bool:
    """Return whether the source of a subscription is a whole statement, not a relay's name."""
    return [statement.kind for statement in split(source)] == ["CREATE SUBSCRIPTION"]


def subscribe_statement(
    source: str,
    *,
    where: str | None,
    params: Sequence[object] | None,
    name: str | None,
    dropping: bool,
    sample_rate: float | Decimal | None,
) -> str:
    """Build CREATE SUBSCRIPTION for a relay, or bind ``source`` if it is that statement."""
    if not isinstance(source, str):
        raise TypeError(
            "source must be a relay name or a CREATE SUBSCRIPTION statement (str), "
            f"not {type(source).__name__}"
        )
    if not isinstance(dropping, bool):
        raise TypeError(f"dropping must be True or False, not {type(dropping).__name__}")
    if is_subscribe_statement(source):
        if dropping or (where, name, sample_rate) != (None,) * 3:
            raise InvalidArgumentError(
                "source is a whole statement; write where, name, dropping and sample_rate into it"
            )
        return bind_params(source, params)
    relay = identifier(source, "relay")
    if name is None:
        suffix = f"_{os.urandom(16).hex()}"
        name = relay[: MAX_NAME_BYTES - len(suffix)] + suffix
    words = ["CREATE SUBSCRIPTION", identifier(name, "subscription"), "TO", relay]
    if dropping:
        words.append("DROPPING")
    if sample_rate is not None:
        words.append(f"BATCH SAMPLE RATE {_format_rate(sample_rate)}")
    if where is not None:
        condition = bind_params(where, params)
        statements = split(f"WHERE {condition}")
        if len(statements) > 1:
            raise InvalidArgumentError("where must be one condition, without a second statement")
        words.append(statements[0].text.removesuffix(";"))
    elif params is not None:
        raise InvalidArgumentError("params needs a where condition with parameters such as $1")
    return " ".join(words) + ";"


def _format_rate(rate: float | Decimal) -> str:
    with suppress(ArithmeticError):
        if 0 <= (number := Decimal(str(rate))) <= 1:
            return f"{number:f}"
    raise InvalidArgumentError(f"sample_rate must be a number from 0 to 1, not {rate!r}")


# No typed reply contains an endpoint's fields, so they are read from SHOW CREATE replies.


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
