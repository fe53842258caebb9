"""Domains, their models and their dataflow graphs."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import dataclass
from typing import NamedTuple

from nervix_ffi._util.text import escape_html, printable, printable_name, truncate
from nervix_ffi._util.times import Duration
from nervix_ffi.errors import InvalidArgumentError, ProtocolError

KINDS = (
    *("client", "codec", "correlator", "deduplicator", "emitter", "endpoint", "generator"),
    *("hash map", "inferencer", "ingestor", "junction", "parametrizer", "placement", "reingestor"),
    *("relay", "reorderer", "resource", "schema", "signaling protocol", "udf", "vhost"),
    *("wasm processor", "window processor"),
    *("wire avro schema", "wire cbor schema", "wire json schema"),
)

#: The kinds that the wire protocol and Plexus name differently.
_SYNONYMS = {"branch": "parametrizer", "branches": "parametrizer", "lookup": "hash map"}

#: Graph nodes that stand for an external system, or for an edge's missing end.
_NOT_MODELS = ("client", "unknown")

_CHARACTER_PX = 8
_GAP_PX = 48
_ROW_PX = 56
_MAX_LABEL_CHARS = 40


def parse_kind(text: str) -> str:
    """Return the member of KINDS for a kind in any case, singular or plural."""
    kind = " ".join(text.lower().replace("_", " ").split())
    kind = _SYNONYMS.get(kind, kind.removesuffix("s"))
    if kind not in KINDS:
        raise InvalidArgumentError(f"unknown kind {text!r}; use one of {', '.join(KINDS)}")
    return kind


def keywords_for(kind: str) -> tuple[str, ...]:
    """Return the keywords for a kind, newest protocol version first."""
    return ("PARAMETRIZER", "BRANCH") if kind == "parametrizer" else (kind.upper(),)


@dataclass(frozen=True)
class Domain:
    """A domain of the cluster.

    Attributes:
        name: Its name, in lower case.
        status: "running", "stopped", "paused", or "stopping" while it drains.
        start_version: How many times it has been started.
        period: The period of its clock. None for an unpaced domain.
        skew: The skew of its clock. None for an unpaced domain.
    """

    name: str
    status: str
    start_version: int
    period: Duration | None = None
    skew: Duration | None = None


class GraphNode(NamedTuple):
    """A relay, a processor, an endpoint or an external system.

    Attributes:
        id: What edges call the node.
        name: Its name in the domain.
        kind: "relay", "ingestor", "window processor" and so on.
    """

    id: str
    name: str
    kind: str


class GraphEdge(NamedTuple):
    """A link between two nodes.

    Attributes:
        source: The ID of the node that rows leave.
        target: The ID of the node that they reach.
        kind: "data", "message error" and so on.
    """

    source: str
    target: str
    kind: str


@dataclass(frozen=True)
class Graph:
    """A domain's committed contents, from ``Session.graph``. A notebook draws it.

    >>> print(session.graph().to_mermaid())
    flowchart LR
    ...

    Attributes:
        domain: The domain's name.
        nodes: The dataflow nodes. The ends of every edge are among them.
        edges: The links between them.
        entities: The sorted (name, kind) pairs of all models and resources.
    """

    domain: str
    nodes: list[GraphNode]
    edges: list[GraphEdge]
    entities: list[tuple[str, str]]

    def to_mermaid(self) -> str:
        """Return a Mermaid flowchart. Nodes are numbered, because a name may be a keyword."""

        def quote(text: str) -> str:
            escaped = "".join(c if c.isalnum() or c in " _()" else f"#{ord(c)};" for c in text)
            return f'"{escaped}"'

        ids = {node.id: f"n{number}" for number, node in enumerate(self.nodes)}
        lines = ["flowchart LR"]
        lines += (f"  {ids[node.id]}[{quote(f'{node.name} ({node.kind})')}]" for node in self.nodes)
        for edge in self.edges:
            arrow = "-->" if edge.kind == "data" else f"-.->|{quote(edge.kind)}|"
            lines.append(f"  {ids[edge.source]} {arrow} {ids[edge.target]}")
        return "\n".join(lines)

    def to_dot(self) -> str:
        """Return a Graphviz digraph."""

        def quote(text: str) -> str:
            escaped = printable(text).replace("\\", "\\\\").replace('"', '\\"')
            return f'"{escaped}"'

        lines = [f"digraph {quote(self.domain)} {{", "  rankdir=LR;"]
        for node in self.nodes:
            lines.append(f"  {quote(node.id)} [label={quote(f'{node.name} ({node.kind})')}];")
        for edge in self.edges:
            style = "" if edge.kind == "data" else f" [style=dashed, label={quote(edge.kind)}]"
            lines.append(f"  {quote(edge.source)} -> {quote(edge.target)}{style};")
        return "\n".join([*lines, "}"])

    def _repr_svg_(self) -> str | None:
        """Draw the nodes in columns. Mermaid and Graphviz would need a script or a program."""
        if not self.nodes:  # A notebook then shows the repr, instead of an empty image.
            return None
        longest = max(len(text) for node in self.nodes for text in node[1:])
        width = _CHARACTER_PX * min(longest, _MAX_LABEL_CHARS) + _GAP_PX // 2
        places: dict[str, tuple[int, int]] = {}
        rows = Counter[int]()
        for name, column in self._assign_columns().items():
            places[name] = (_GAP_PX // 2 + column * (width + _GAP_PX), 1 + rows[column] * _ROW_PX)
            rows[column] += 1
        shapes = []
        for edge in self.edges:
            (x1, y1), (x2, y2) = places[edge.source], places[edge.target]
            dashes = "" if edge.kind == "data" else ' stroke-dasharray="4"'
            # An edge that skips a column or leads back runs between the rows, not behind a box.
            detour = "" if x2 - x1 == width + _GAP_PX else f"h10 V{y1 + 48} H{x2 - 18} V{y2 + 20} "
            shapes.append(
                f'<path d="M{x1 + width},{y1 + 20} {detour}L{x2 - 6},{y2 + 20}" '
                f'fill="none" stroke="gray"{dashes}/>'
                f'<path d="M{x2},{y2 + 20} l-8,-4 v8 z" fill="gray"/>'
            )
        for node in self.nodes:
            x, y = places[node.id]
            name, kind = (
                escape_html(printable(truncate(text, _MAX_LABEL_CHARS))) for text in node[1:]
            )
            shapes.append(
                f'<g transform="translate({x},{y})"><rect width="{width}" height="40" rx="6" '
                f'fill="{"#dbeafe" if node.kind == "relay" else "#f3f4f6"}" stroke="gray"/>'
                f'<text x="{width // 2}" y="17">{name}</text>'
                f'<text x="{width // 2}" y="32" font-size="11" fill="#555">{kind}</text></g>'
            )
        size = f'width="{len(rows) * (width + _GAP_PX)}" '
        size += f'height="{max(rows.values()) * _ROW_PX}"'
        font = 'font-family="monospace" font-size="13" text-anchor="middle"'
        return f'<svg xmlns="http://www.w3.org/2000/svg" {size} {font}>{"".join(shapes)}</svg>'

    def _assign_columns(self) -> dict[str, int]:
        """Place each node after its sources. A cycle is entered at its first node."""
        sources: dict[str, set[str]] = {node.id: set() for node in self.nodes}
        for edge in self.edges:
            sources[edge.target].add(edge.source)
        columns: dict[str, int] = {}
        column = 0
        while waiting := [name for name in sources if name not in columns]:
            ready = [name for name in waiting if sources[name] <= columns.keys()]
            columns |= dict.fromkeys(ready or waiting[:1], column)
            column += 1
        return columns


def read_graph(text: str) -> Graph:
    """Read the result of nxx_session_snapshot, ignoring unknown keys."""
    snapshot = json.loads(text)
    nodes: dict[str, GraphNode] = {}
    edges = []
    try:
        graph = json.loads(snapshot["graph_json"])
        for node in graph.get("nodes", ()):
            kind = node["role"].get("processor") or node["role"]["kind"]
            nodes[node["id"]] = GraphNode(node["id"], node["label"], _words(kind))
        for edge in graph.get("edges", ()):
            edges.append(GraphEdge(edge["source"], edge["target"], _words(edge["kind"])))
            for end in edge["source"], edge["target"]:
                nodes.setdefault(end, GraphNode(end, end, "unknown"))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise ProtocolError(
            "cannot read the domain's graph; the server and this package may be different builds"
        ) from error
    entities = {(name, _SYNONYMS.get(kind, kind)) for name, kind in snapshot["entities"]}
    # A server lists relays, ingestors, emitters and processors only in its graph.
    entities |= {(node.name, node.kind) for node in nodes.values() if node.kind not in _NOT_MODELS}
    return Graph(snapshot["domain"], list(nodes.values()), edges, sorted(entities))


def suggest_names(graph: Graph, name: str, kind: str) -> str | None:
    """Say what a name is and list the models of the wanted kind, unless it is one of them."""
    names = [other for other, other_kind in graph.entities if other_kind == kind]
    if name in names:
        return None
    hint = f"the {kind}s are: {', '.join(names)}" if names else f"the domain has no {kind}s"
    actual = dict(graph.entities).get(name)
    if actual is not None:
        hint = f"{name} is {'an' if actual[0] in 'aeiou' else 'a'} {actual}; {hint}"
    return printable_name(hint)


def _words(constant: str) -> str:
    return constant.lower().replace("_", " ")
