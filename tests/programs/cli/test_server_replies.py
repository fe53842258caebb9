"""The command line's readers, fed with samples in the formats of a real server."""

from __future__ import annotations

import json
from pathlib import Path
from xml.etree import ElementTree

import pytest

from nervix_ffi._results.graph import Graph, read_graph
from nervix_ffi.cli._output import parse_listing
from nervix_ffi.errors import ProtocolError


def sample(name: str) -> str:
    return (Path(__file__).parent / "replies" / name).read_text(encoding="utf-8")


def parse(graph: str) -> Graph:
    return read_graph(json.dumps({"domain": "shop", "entities": [], "graph_json": graph}))


def test_graph_draws_cycles_and_escapes_names() -> None:
    edges = [{"source": a, "target": b, "kind": "DATA"} for a, b in ("ab", "ba", "b<")]
    image = ElementTree.fromstring(parse(json.dumps({"edges": edges}))._repr_svg_())
    boxes = image.findall("{*}g")
    assert [box.findtext("{*}text") for box in boxes] == ["a", "b", "<"]
    assert len({box.get("transform") for box in boxes}) == 3
    lines = [path.get("d", "") for path in image.findall("{*}path[@stroke]")]
    assert ["H" in line for line in lines] == [False, True, False], "the way back avoids the boxes"
    assert parse("{}")._repr_svg_() is None


def test_graph_exports() -> None:
    graph = parse(sample("graph.json"))
    assert graph.to_mermaid().splitlines() == [
        "flowchart LR",
        '  n0["sales (relay)"]',
        '  n1["hourly (window processor)"]',
        "  n0 --> n1",
    ]
    assert '"relay:sales" -> "window_processor:hourly";' in graph.to_dot()


@pytest.mark.parametrize("graph", ["", "[]", '{"nodes": [{}]}', '{"edges": 1}'])
def test_malformed_graph(graph: str) -> None:
    with pytest.raises(ProtocolError):
        parse(graph)


def test_listing() -> None:
    orders, till = parse_listing(sample("show_ingestors.txt"))
    assert (orders["from"], orders["codec"]) == ("KAFKA TOPIC", "order_json")
    assert (till["name"], till["admitted_batches"]) == ("till", "0")


def test_description() -> None:
    values = {row["name"]: row["value"] for row in parse_listing(sample("describe_ingestor.txt"))}
    assert values["from"] == "CLIENT PRODUCER SCHEMA sale"
    assert values["output 0"].startswith("into=sales")
    assert "total=7" in values["metrics"]
