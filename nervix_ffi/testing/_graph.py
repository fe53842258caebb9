"""Adapts a production graph for tests, so that it never touches an external system."""

from __future__ import annotations

import os
import warnings
from dataclasses import replace
from itertools import groupby, pairwise
from pathlib import Path

from nervix_ffi._plan.outline import PROCESSORS, WIRE_SCHEMAS, Head, Outline, Stage, group_stages
from nervix_ffi._plexus.literals import format_literal
from nervix_ffi._plexus.statements import Statement, is_script, read_script, split_script
from nervix_ffi.errors import InvalidArgumentError

#: The domain of a graph that names none.
DEFAULT_DOMAIN = "test"

_EXTERNAL_KINDS = ("client", "vhost", "endpoint", "signaling protocol")
_SERVER_ONLY_KINDS = (*PROCESSORS, *WIRE_SCHEMAS, "codec", "hash map", "udf")

#: The only statements outside a transaction that a test needs, besides CREATE DOMAIN. The others
#: are reads, or affect the whole cluster.
_DOMAIN_VERBS = ("use", "start", "stop", "upload")

#: The values of ``Statement.kind`` for those others that change something.
_ADMINISTRATIVE_KINDS = ("DOMAIN", "COMMAND", "BACKUP", "RESTORE")
_ADMINISTRATIVE = "administers the cluster"

#: Dependencies come first.
_CREATE_ORDER = {"schema": 0, "parametrizer": 1, "branch": 1, "relay": 2, "ingestor": 3}

_CLIENT_MODE = (
    "MODE ACK SEQUENTIAL ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 1s ON QUIESCE SUSPEND"
)


class PartialGraphWarning(UserWarning):
    """Parts of a graph do not run in this test. See the guide "Testing".

    Attributes:
        omitted: The reason for each part, keyed by kind and name, such as ``"junction split"``.
    """

    def __init__(self, omitted: dict[str, str]) -> None:
        super().__init__(omitted)
        self.omitted = omitted

    def __str__(self) -> str:
        by_reason: dict[str, list[str]] = {}
        for part, reason in self.omitted.items():
            by_reason.setdefault(reason, []).append(part)
        groups = (f"{', '.join(parts)} ({reason})" for reason, parts in by_reason.items())
        return f"these parts of the graph do not run in this test: {'; '.join(groups)}"


class IsolatedGraph:
    """The stages of a graph file, with its connectors replaced or removed.

    Args:
        source: A graph file or its text.
        loopback: Whether to also remove what the loopback node cannot run.
        start: Whether to start the domains that the file never starts.
        suffix: Appended to the name of every domain.
    """

    def __init__(
        self, source: str | os.PathLike[str], *, loopback: bool, start: bool, suffix: str = ""
    ) -> None:
        self.file = None if is_script(source) else os.fspath(source)
        self.stages: list[Stage] = []
        #: The domains that the stages create, and the one that they select last.
        self.domains: list[str] = []
        self.domain: str | None = None
        self._loopback = loopback
        self._suffix = suffix
        self._omitted: dict[str, str] = {}
        #: Models that were removed or converted, so that statements about them no longer apply.
        self._replaced: set[tuple[str | None, str, str]] = set()
        self._codecs: dict[tuple[str | None, str], str] = {}
        self._started: set[str] = set()
        for stage in group_stages(split_script(read_script(source)), None):
            if stage.transactional:
                self._add_models(stage)
            else:
                self._add_command(stage.statements[0])
        for domain in self.domains:
            if start and domain not in self._started:
                self.stages.append(Stage(domain, split_script("START;"), transactional=False))

    def omit(self, head: Head, reason: str) -> None:
        """Record a part that does not run."""
        self._omitted.setdefault(f"{head.kind} {head.name}", reason)

    def omit_statement(self, outline: Outline, reason: str) -> None:
        """Record a statement by its model, or else by its first words."""
        if outline.head.kind == "domain":
            self.omit_change(outline.head, reason)
        elif outline.head.kind:
            self.omit(outline.head, reason)
        else:
            words = (word.upper() for word in outline.words[:2] if word.isalpha())
            self._omitted[" ".join(words)] = reason

    def omit_change(self, head: Head, reason: str) -> None:
        """Record a statement or clause that is not applied to a part that does run."""
        self._omitted[str(head)] = reason

    def is_omitted(self, head: Head) -> bool:
        """Return whether a statement is about a part that does not run."""
        return f"{head.kind} {head.name}" in self._omitted

    def mentions_omitted(self, outline: Outline) -> bool:
        """Return whether a statement names a model that does not run."""
        return any(f"{kind} {name}" in self._omitted for kind, name in pairwise(outline.words))

    def warn(self) -> None:
        """Emit one warning for all omitted parts."""
        if self._omitted:
            warnings.warn(PartialGraphWarning(self._omitted), stacklevel=3)

    def select_domain(self, name: str | None = None) -> str:
        """Select ``name`` or keep the current domain. A graph without a domain is given one."""
        if name is not None:
            self.domain = name + self._suffix
        elif self.domain is None:
            self.domain = self.domains[-1] if self.domains else DEFAULT_DOMAIN + self._suffix
        if self.domain not in self.domains:
            self.domains.append(self.domain)
            create = split_script(f"CREATE UNPACED DOMAIN {self.domain};")
            self.stages.append(Stage(None, create, transactional=False))
        return self.domain

    def _add_command(self, statement: Statement) -> None:
        outline = Outline(statement.text)
        head = outline.head
        text = statement.text
        domain = None
        if statement.selects:
            self.select_domain(statement.selects)
            return
        if head[:2] == ("create", "domain"):
            if (name := head.name + self._suffix) not in self.domains:
                self.domains.append(name)
            text = outline.replace(outline.name_index, name)
            if self._loopback and (index := outline.find("placement")) is not None:
                self.omit_change(head, "the loopback node lacks PLACEMENT, and runs without it")
                text = statement.text[: outline.tokens[index - 1].start] + ";"
        elif head.verb in _DOMAIN_VERBS:
            domain = self.select_domain()
            if head.verb == "start":
                self._started.add(domain)
            elif head.verb == "upload":
                text = self._locate_upload(outline)
        elif self._loopback and (is_check(outline) or _node_checks_head(statement, head)):
            domain = self.domain or next(reversed(self.domains), None)
        else:
            if statement.kind in _ADMINISTRATIVE_KINDS:
                self.omit_statement(outline, _ADMINISTRATIVE)
            return
        self.stages.append(Stage(domain, [replace(statement, text=text)], transactional=False))

    def _locate_upload(self, outline: Outline) -> str:
        """Fall back to the graph file's directory, since tests can be run from anywhere."""
        index = outline.find("version")
        if index is None or self.file is None:
            return outline.text
        path = Path(outline.tokens[index].text[1:-1])
        sibling = Path(self.file).parent / path
        if path.exists() or not sibling.exists():
            return outline.text
        return outline.replace(index, format_literal(str(sibling)))

    def _add_models(self, stage: Stage) -> None:
        domain = self.select_domain()
        models = [(statement, Outline(statement.text)) for statement in stage.statements]
        for _, outline in models:
            if outline.head.kind == "codec" and (index := outline.find("to", "schema")):
                self._codecs[domain, outline.head.name] = outline.tokens[index].text
        if self._loopback and stage.explicit:
            # A transaction allows forward references, but the node loads one statement at a time.
            runs = groupby(models, key=lambda model: model[1].head.verb == "create")
            models = [
                model
                for creates, run in runs
                for model in (sorted(run, key=_creation_rank) if creates else run)
            ]
        kept = []
        for statement, outline in models:
            text = self._adapt(statement, outline)
            if text != statement.text:
                self._replaced.add((domain, outline.head.kind, outline.head.name))
            if text is not None:
                kept.append(replace(statement, text=text))
        if kept:
            self.stages.append(replace(stage, domain=domain, statements=kept))

    def _adapt(self, statement: Statement, outline: Outline) -> str | None:
        """Return the text to run instead of a model statement, or None to leave it out."""
        head = outline.head
        if self._loopback and (is_check(outline) or _node_checks_head(statement, head)):
            return statement.text
        if _is_misspelt_endpoint(outline):
            raise InvalidArgumentError(
                f"{statement}: expected CLIENT PRODUCER INGESTOR or CLIENT CONSUMER EMITTER"
            )
        if reason := self._reason_to_omit(outline):
            self.omit_statement(outline, reason)
            return None
        if head.kind not in ("ingestor", "emitter"):
            return statement.text
        if head.verb != "create":
            converted = (self.domain, head.kind, head.name) in self._replaced
            if self.is_omitted(head):
                return None
            if converted and head.verb == "alter":
                self.omit_change(head, "alters a connector")
                return None
            return statement.text
        if _is_client_endpoint(outline):
            return statement.text
        if head.kind == "ingestor":
            return self._convert_ingestor(statement, outline)
        self.omit(head, "writes to an external system")
        return None

    def _reason_to_omit(self, outline: Outline) -> str | None:
        """Return why no statement of this kind can run, or None if it can."""
        head = outline.head
        if head.kind in _EXTERNAL_KINDS:
            return "serves a connector"
        if head.kind == "placement" or outline.words[:2] == ["set", "labels"]:
            return _ADMINISTRATIVE
        if self._loopback and head.kind in _SERVER_ONLY_KINDS:
            return "needs a Nervix server"
        return None

    def _convert_ingestor(self, statement: Statement, outline: Outline) -> str | None:
        head = outline.head
        words = outline.words
        codec = outline.find("decode", "using")
        if codec is None:
            self.omit(head, "has no codec to take its schema from")
            return None
        schema = self._codecs.get((self.domain, words[codec]))
        if schema is None:
            raise InvalidArgumentError(f"{statement}: the graph has no codec {words[codec]}")
        # Clauses of the connector may follow the codec. The rest is common to all ingestors.
        common = (
            i for i in range(codec + 1, len(words)) if words[i] in ("timestamp", "filter", "to")
        )
        offset = outline.tokens[next(common, len(words) - 1)].start
        routes = outline.text[offset:]
        if any(
            (word, after) == ("metadata", ".") or (word.startswith("read_header") and after == "(")
            for word, after in pairwise(Outline(routes).all_words)
        ):
            self.omit(head, "reads headers or metadata, which a producer cannot send")
            return None
        create = "CREATE IF NOT EXISTS" if head.if_not_exists else "CREATE"
        source = (
            f"CLIENT PRODUCER INGESTOR {head.name} FROM"
            if head.connector
            else f"INGESTOR {head.name} FROM CLIENT"  # The syntax of nxsm servers.
        )
        padding = "\n" * outline.text.count("\n", 0, offset)  # Keeps line numbers in errors right.
        return f"{create} {source} SCHEMA {schema} {_CLIENT_MODE} {padding}{routes}"


def is_check(outline: Outline) -> bool:
    """Return whether a statement changes nothing in a test, but the node can validate it."""
    head = outline.head
    if head.verb in ("show", "describe"):
        return not outline.words[1].startswith("transaction")
    return head[:2] in (("create", "subscription"), ("drop", "domain"))


def _node_checks_head(statement: Statement, head: Head) -> bool:
    """Return whether only the node can tell a statement that it lacks from a misspelt one."""
    return not head.kind and statement.kind in ("", "DOMAIN", "COMMAND")


def _creation_rank(model: tuple[Statement, Outline]) -> int:
    return _CREATE_ORDER.get(model[1].head.kind, len(_CREATE_ORDER))


def _is_misspelt_endpoint(outline: Outline) -> bool:
    """Return whether a client endpoint's head would pass for a client's or a connector's."""
    head = outline.head
    if head.kind == "client" and not head.connector and head.verb == "create":
        following = outline.words[outline.name_index + 1 : outline.name_index + 2]
        return head.name in ("producer", "consumer") and following != ["type"]
    first, _, second = head.connector.partition(" ")
    return (first == "client") != (second in ("producer", "consumer"))


def _is_client_endpoint(outline: Outline) -> bool:
    if outline.head.connector:
        return outline.head.connector.startswith("client ")
    direction = "from" if outline.head.kind == "ingestor" else "to"
    return bool(outline.find(direction, "client", "schema") or outline.find(direction, "schema"))
