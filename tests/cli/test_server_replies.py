"""The command line's readers, fed with samples in the formats of a real server."""

from __future__ import annotations

from pathlib import Path

import pytest

from nervix_ffi._results.snapshot import Snapshot
from nervix_ffi.cli._graph import render_dot, render_mermaid
from nervix_ffi.cli._output import parse_listing
from nervix_ffi.errors import ProtocolError


def sample(name: str) -> str:
    return (Path(__file__).parent / "replies" / name).read_text(encoding="utf-8")


def test_graph_exports() -> None:
    snapshot = Snapshot("shop", [], sample("graph.json"))
    assert render_mermaid(snapshot).splitlines() == [
        "flowchart LR",
        '  n0["sales (relay)"]',
        '  n1["hourly (window processor)"]',
        "  n0 --> n1",
    ]
    assert '"relay:sales" -> "window_processor:hourly";' in render_dot(snapshot)


@pytest.mark.parametrize("graph", ["", "[]", '{"nodes": [{}]}', '{"edges": 1}'])
def test_malformed_graph(graph: str) -> None:
    with pytest.raises(ProtocolError):
        Snapshot("shop", [], graph).read_graph()


def test_listing() -> None:
    orders, till = parse_listing(sample("show_ingestors.txt"))
    assert (orders["from"], orders["codec"]) == ("KAFKA TOPIC", "order_json")
    assert (till["name"], till["admitted_batches"]) == ("till", "0")


def test_description() -> None:
    values = {row["name"]: row["value"] for row in parse_listing(sample("describe_ingestor.txt"))}
    assert values["from"] == "CLIENT PRODUCER SCHEMA sale"
    assert values["output 0"].startswith("into=sales")
    assert "total=7" in values["metrics"]
