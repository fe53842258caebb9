"""What a domain has, by its names."""

from __future__ import annotations

import re
from dataclasses import dataclass

from nervix_ffi import Session

#: What rows pass, in the order in which they mostly do. Then what else a domain has.
ROUTES = (
    *(
        "ingestor",
        "generator",
        "reingestor",
        "relay",
        "junction",
        "deduplicator",
        "reorderer",
        "correlator",
        "window processor",
    ),
    *("inferencer", "wasm processor", "emitter"),
)
KINDS = (
    *ROUTES,
    "schema",
    "branch",
    "parametrizer",
    "resource",
    "lookup",
    "client",
    "codec",
    "endpoint",
    "vhost",
    "udf",
)


def contents(session: Session, kinds: tuple[str, ...] = KINDS) -> list[tuple[str, str]]:
    """The name and the kind of everything in the selected domain."""
    known = [item.value for item in session.suggest("SHOW CREATE ", page_size=100).items]
    there = [kind for kind in kinds if kind.upper().split()[0] in known]
    return [(name, kind) for kind in there for name in session.names(kind)]


@dataclass(frozen=True)
class Node:
    """A part of the graph, and the relays that it reads and writes."""

    name: str
    kind: str
    reads: tuple[str, ...]
    writes: tuple[str, ...]


#: Texts and comments, in which names mean nothing.
_QUOTED = re.compile(r"'[^'\n]*'|\"[^\"\n]*\"|\$(\w*)\$.*?\$\1\$|//[^\n]*", re.DOTALL)


def read_graph(session: Session) -> list[Node]:
    """The graph of the selected domain."""
    found = contents(session, ROUTES)
    relays = {name for name, kind in found if kind == "relay"}
    nodes = []
    for name, kind in found:
        created = (
            ""
            if kind == "relay"
            else session.execute(f"SHOW CREATE {kind.upper()} {name};").message
        )
        nodes.append(
            Node(
                name,
                kind,
                *(_named_after(word, _QUOTED.sub("", created), relays) for word in ("FROM", "TO")),
            )
        )
    return nodes


def _named_after(word: str, statement: str, relays: set[str]) -> tuple[str, ...]:
    lists = re.findall(rf"\b{word}\s+(\w+(?:\s*,\s*\w+)*)", statement, re.IGNORECASE)
    return tuple(
        dict.fromkeys(
            name for names in lists for name in re.split(r"\s*,\s*", names) if name in relays
        )
    )
