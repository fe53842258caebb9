"""The demo shop."""

from pathlib import Path

import pytest

from nervix_ffi.testing import SHOP_GRAPH, DemoShop, LoopbackNode
from tests.support import TIMEOUT_S
from tests.support.plexus import for_protocol
from tests.support.programs import ROOT


@pytest.mark.parametrize(
    "graph", [SHOP_GRAPH, ROOT / "examples/flights.plexus"], ids=["shop", "flights"]
)
def test_both_languages_have_the_same_graph(graph: Path) -> None:
    newer, older = (graph.with_suffix(suffix).read_text("utf-8") for suffix in (".plexus", ".nspl"))
    assert older == for_protocol(newer, "nxsm")


@pytest.mark.parametrize(
    ("variable", "argument", "identifier"),
    [
        ("", None, b"NXEL"),
        ("nxsm", None, b"NXSM"),
        ("", "nxsm", b"NXSM"),
        ("nxsm", "nxel", b"NXEL"),
    ],
)
def test_protocol_version(
    monkeypatch: pytest.MonkeyPatch, variable: str, argument: str | None, identifier: bytes
) -> None:
    monkeypatch.setenv("NERVIX_LOOPBACK_PROTOCOL", variable)
    with DemoShop(interval=0.05, protocol=argument) as shop, shop.connect() as session:
        assert session.subscribe("sales").next(timeout=TIMEOUT_S).frame[4:8] == identifier


@pytest.mark.parametrize("protocol", ["nxsm", "nxel", ["nxsm", "nxel", "nxsm"]], ids=str)
@pytest.mark.parametrize("suffix", [".plexus", ".nspl"])
def test_graph_loads_on_every_node(protocol: str | list[str], suffix: str) -> None:
    LoopbackNode(3, load=SHOP_GRAPH.with_suffix(suffix), protocol=protocol).stop()


def test_shop_keeps_working_without_a_consumer() -> None:
    # More batches than an unread emitter can retain.
    with DemoShop(interval=0.05) as shop, shop.connect() as session:
        with session.open_producer("till") as till:
            for cents in range(1200):
                till.submit([{"item": "lamp", "cents": cents}], timeout=20)
        with session.open_consumer("ledger") as ledger, ledger.next(timeout=60) as delivery:
            assert delivery.rows()


@pytest.mark.parametrize("interval", [0.01, 3600])
def test_stop_drains_an_unread_ledger(interval: float) -> None:
    with DemoShop(interval=interval) as shop, shop.connect() as session:
        for batches in (1, 40):
            with session.open_producer("till") as till:
                for cents in range(batches):
                    till.send([{"item": "lamp", "cents": cents}], timeout=20)
            session.execute("STOP;", timeout=20)
            session.execute("START;", timeout=20)
