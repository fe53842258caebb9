"""The typed domain snapshot: every model and resource, and the dataflow graph."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import NamedTuple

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


class Node(NamedTuple):
    """A relay, a processor, an endpoint or an external system."""

    id: str
    name: str
    kind: str


class Edge(NamedTuple):
    """A link between two node ids. ``kind`` is "data", "message error" and so on."""

    source: str
    target: str
    kind: str


@dataclass(frozen=True)
class Snapshot:
    """A domain's committed contents. ``entities`` holds (name, kind) pairs."""

    domain: str
    entities: list[tuple[str, str]]
    graph_json: str

    @classmethod
    def from_json(cls, text: str) -> Snapshot:
        """Read the result of nxx_session_snapshot."""
        data = json.loads(text)
        entities = [(name, _SYNONYMS.get(kind, kind)) for name, kind in data["entities"]]
        snapshot = cls(data["domain"], entities, data["graph_json"])
        # A server lists relays, ingestors, emitters and processors only in its graph.
        nodes, _ = snapshot.read_graph()
        models = {(node.name, node.kind) for node in nodes if node.kind not in _NOT_MODELS}
        return replace(snapshot, entities=sorted(models.union(entities)))

    def read_graph(self) -> tuple[list[Node], list[Edge]]:
        """Decode the graph, ignoring unknown keys. Every edge's ends are among the nodes."""
        nodes: dict[str, Node] = {}
        edges = []
        try:
            graph = json.loads(self.graph_json)
            for node in graph.get("nodes", ()):
                kind = node["role"].get("processor") or node["role"]["kind"]
                nodes[node["id"]] = Node(node["id"], node["label"], _words(kind))
            for edge in graph.get("edges", ()):
                edges.append(Edge(edge["source"], edge["target"], _words(edge["kind"])))
                for end in edge["source"], edge["target"]:
                    nodes.setdefault(end, Node(end, end, "unknown"))
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise ProtocolError(
                "cannot read the domain's graph; "
                "the server and this package may be different builds"
            ) from error
        return list(nodes.values()), edges


def _words(constant: str) -> str:
    return constant.lower().replace("_", " ")
