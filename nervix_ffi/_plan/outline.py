"""The structure of a graph file: what each statement does, and which ones commit together."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, NamedTuple, TypeAlias

from nervix_ffi._data.schema import Schema
from nervix_ffi._native.lexer import Token, tokenize
from nervix_ffi._plexus.statements import BOUNDARIES, Statement
from nervix_ffi._util.text import printable_text
from nervix_ffi.errors import InvalidArgumentError

PROCESSORS = (
    *("junction", "deduplicator", "reorderer", "correlator", "reingestor", "generator"),
    *("inferencer", "window processor", "wasm processor"),
)
WIRE_SCHEMAS = ("wire json schema", "wire cbor schema", "wire avro schema")

_PLAIN_KINDS = (
    *PROCESSORS,
    *WIRE_SCHEMAS,
    *("schema", "relay", "parametrizer", "branch", "resource", "vhost", "udf", "user", "domain"),
    *("placement", "subscription", "hash map", "signaling protocol"),
    *("ingestor", "emitter", "codec"),
)

#: Each kind with the number of connector words before it, in order of precedence. Connectors are
#: not listed, because servers keep adding them. Only CREATE names a connector.
_HEADS = (
    *((0, kind) for kind in _PLAIN_KINDS),
    *((2, "ingestor"), (2, "emitter"), (0, "client"), (0, "endpoint")),
    *((1, "client"), (1, "endpoint"), (1, "domain"), (1, "codec"), (2, "codec")),
)

_SECOND_WORDS = {"start": (";", "at"), "stop": (";", "enforce", "cancel")}
_VERBS = {
    *("create", "alter", "drop", "use", "upload", "start", "stop", "set", "rebind", "reset"),
    *("backup", "restore", "activate", "cordon", "uncordon", "drain", "relocate"),
}

Action: TypeAlias = Literal["create", "alter", "drop", "run", "unchanged", "skip"]

#: The action for each verb. Any other statement is "run".
ACTIONS: dict[str, Action] = {"create": "create", "alter": "alter", "drop": "drop"}

_SIGNS = {"create": "+", "alter": "~", "drop": "-", "run": ">", "unchanged": "=", "skip": "="}


class Head(NamedTuple):
    """The start of a statement in lower case. Parts that it lacks are empty."""

    verb: str
    kind: str = ""
    name: str = ""
    #: The words before the kind, such as "kafka topic".
    connector: str = ""
    if_not_exists: bool = False

    def __str__(self) -> str:
        return f"{self.verb.upper()} {self.kind.upper()} {self.name}".strip()


class Outline:
    """The tokens of a statement that are outside all brackets, and its head."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.tokens: list[Token] = []
        #: Every token in lower case, including those inside brackets.
        self.all_words: list[str] = []
        #: ``tokens`` in lower case.
        self.words: list[str] = []
        depth = 0
        for token in tokenize(text, comments=False):
            word = token.text.lower().strip("`")
            self.all_words.append(word)
            depth -= token.text in (")", "]", "}")
            if depth == 0:
                self.tokens.append(token)
                self.words.append(word)
            depth += token.text in ("(", "[", "{")
        #: ``name_index`` is the position of the head's name in ``tokens``.
        self.head, self.name_index = self._read_head()

    def _read_head(self) -> tuple[Head, int]:
        words = self.words
        verb = words[0] if words else ""
        if verb not in ("create", "alter", "drop", "upload"):
            return Head(verb), 0
        if_not_exists = words[1:4] == ["if", "not", "exists"]
        start = 4 if if_not_exists else 1
        start += words[start : start + 1] in (["attached"], ["detached"])
        for prefix, kind in _HEADS:
            first = start + prefix
            end = first + kind.count(" ") + 1
            if end < len(words) and words[first:end] == kind.split():
                connector = " ".join(words[start:first])
                return Head(verb, kind, words[end], connector, if_not_exists), end
        return Head(verb), 0

    def find(self, *phrase: str) -> int | None:
        """Return the index of the token that follows ``phrase``, searching after the head."""
        for end in range(self.name_index + 1 + len(phrase), len(self.words)):
            if tuple(self.words[end - len(phrase) : end]) == phrase:
                return end
        return None

    def fields(self) -> str:
        """Return the source text inside the first pair of parentheses."""
        index = self.find("(")
        if index is None:
            return ""
        return self.text[self.tokens[index - 1].end : self.tokens[index].start]

    def replace(self, index: int, text: str) -> str:
        """Return the statement with one token replaced."""
        token = self.tokens[index]
        return self.text[: token.start] + text + self.text[token.end :]


@dataclass(eq=False)
class Stage:
    """One transaction, or one statement that cannot be part of a transaction."""

    domain: str | None
    statements: list[Statement]
    transactional: bool
    #: Whether the script itself encloses the statements in BEGIN and COMMIT.
    explicit: bool = False


def _check_start_or_stop(statement: Statement, words: list[str]) -> None:
    """Check the two statements that a plan may skip, in which case no server parses them."""
    expected = _SECOND_WORDS.get(words[0]) if len(words) > 1 else None
    if expected and (words[1] not in expected or not _VERBS.isdisjoint(words[1:])):
        raise InvalidArgumentError(
            f"{statement}: unexpected text after {words[0].upper()}; is a semicolon missing?"
        )


def group_stages(statements: list[Statement], domain: str | None) -> list[Stage]:
    """Group each BEGIN ... COMMIT block, and each other run of model changes, into one stage.

    Raises:
        InvalidArgumentError: A block is unbalanced or contains a statement that it must not.
    """
    stages: list[Stage] = []
    begin: Statement | None = None
    for statement in statements:
        words = Outline(statement.text).words
        _check_start_or_stop(statement, words)
        if words == ["begin", ";"] and begin is None:
            begin = statement
            stages.append(Stage(domain, [], transactional=True, explicit=True))
        elif words == ["commit", ";"] and begin is not None:
            begin = None
        elif statement.kind in BOUNDARIES:
            raise InvalidArgumentError(f"{statement}: expected matching pairs of BEGIN and COMMIT")
        elif statement.transactional:
            if begin is None and (
                not stages or stages[-1].explicit or not stages[-1].transactional
            ):
                stages.append(Stage(domain, [], transactional=True))
            stages[-1].statements.append(statement)
        elif begin is None:
            domain = statement.selects or domain
            stages.append(Stage(domain, [statement], transactional=False))
        elif words[:2] not in (["describe", "transaction"], ["show", "transactions"]):
            raise InvalidArgumentError(
                f"{statement}: this cannot be part of a transaction; "
                "move it before BEGIN or after COMMIT"
            )
    if begin is not None:
        raise InvalidArgumentError(f"{begin}: the transaction has no COMMIT")
    return [stage for stage in stages if stage.statements]


@dataclass(frozen=True)
class PlanStep:
    """The planned action for one statement.

    Attributes:
        statement: The statement and its line.
        domain: The domain that is selected when it runs.
        action: ``"create"``, ``"alter"``, ``"drop"`` or ``"run"``; ``"unchanged"`` if IF NOT
            EXISTS names something that exists; ``"skip"`` for a redundant START or STOP.
        checked: Whether the server has validated the statement.
        note: Why the statement is unchanged, skipped or not checked.
        warning: How an existing schema differs from the script, if it does.
    """

    statement: Statement
    domain: str | None
    action: Action
    checked: bool = False
    note: str = ""
    warning: str = ""

    def __str__(self) -> str:
        note = f"  ({self.note})" if self.note else ""
        warning = f"\n  warning: {self.warning}" if self.warning else ""
        return printable_text(f"{_SIGNS[self.action]} {self.statement}{note}{warning}")


def compare_fields(script: Outline, server: Outline) -> str:
    """Return a warning if two CREATE SCHEMA statements have different fields, else ""."""
    wanted, actual = _normalize(script.fields()), _normalize(server.fields())
    if wanted == actual:
        return ""
    return (
        f"{script.head.kind} {script.head.name} has the fields ({actual}) on the server, "
        f"but ({wanted}) in the script; use ALTER to change it"
    )


def _normalize(fields: str) -> str:
    try:
        return str(Schema(fields))
    except InvalidArgumentError:  # The types of a wire schema, or of a newer server.
        return " ".join(Outline(fields).all_words).removesuffix(" ,")
