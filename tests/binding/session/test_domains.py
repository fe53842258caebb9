"""Listing domains and entity names."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import nervix_ffi
from nervix_ffi import InvalidArgumentError, RejectedError
from nervix_ffi._results.graph import Domain
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode

GRAPH = """
CREATE UNPACED DOMAIN shop;
USE shop;
CREATE SCHEMA sale (item STRING);
CREATE RELAY sales SCHEMA sale UNBRANCHED;
CREATE PACED DOMAIN trial WITH PERIOD 100ms SKEW 20ms;
USE trial;
START;
"""


@pytest.fixture(scope="module")
def node() -> Iterator[LoopbackNode]:
    with LoopbackNode(load=GRAPH) as running:
        yield running


def test_list_domains(node: LoopbackNode) -> None:
    with nervix_ffi.connect(node.uri) as session:
        assert session.domains() == [
            Domain("shop", "stopped", 0),
            Domain("trial", "running", 1, 100_000_000, 20_000_000),
        ]


def test_list_names_by_domain_and_kind(node: LoopbackNode) -> None:
    with nervix_ffi.connect(node.uri, domain="trial") as session:
        assert session.list_names() == []
        assert (
            session.list_names(domain="shop")
            == session.list_names("relays", domain="shop")
            == ["sales"]
        )
        assert session.list_names("Schema", domain="shop") == ["sale"]
        assert session.list_names("branches") == []
        assert session.domain == "trial"
        assert session.list_names("window processors") == []
        session.execute("CREATE RESOURCE prices;")
        assert session.list_names("resource") == ["prices"]
        with pytest.raises(InvalidArgumentError):
            session.list_names("rely")


def test_names_need_an_existing_domain(node: LoopbackNode) -> None:
    with nervix_ffi.connect(node.uri) as session:
        with pytest.raises(InvalidArgumentError):
            session.list_names()
        with pytest.raises(RejectedError):
            session.list_names(domain="shopp")


def test_lost_snapshot_is_requested_again(node: LoopbackNode) -> None:
    node.control("cut", direction="out", kind="DomainSnapshotObserved", when="before")
    with nervix_ffi.connect(node.uri) as session:
        assert session.list_names(domain="SHOP") == ["sales"]


def test_graph_of_a_lone_relay() -> None:
    script = """CREATE SCHEMA s (id U64, grid ARRAY<F32, 2, 3> OPTIONAL);
        CREATE RELAY r SCHEMA s UNBRANCHED; START;"""
    with LoopbackNode(load=script) as node, node.connect() as session:
        rows = session.subscribe("r", where="input.id IN $1", params=[[1, 2**63]])
        node.publish("r", [{"id": 1}, {"id": 2}, {"id": 2**63}])
        assert [row["id"] for row in rows.next(timeout=30).rows()] == [1, 2**63]
        assert [(node.name, node.kind) for node in session.graph().nodes] == [("r", "relay")]


def test_wrong_name_lists_the_right_ones() -> None:
    with LoopbackNode(load=SHOP_GRAPH) as node, node.connect() as session:
        with pytest.raises(
            nervix_ffi.CommandFailed, match="an ingestor; the relays are: sales"
        ) as e:
            session.subscribe("till")
        assert "SUBSCRIPTION" not in str(e.value)
        with pytest.raises(nervix_ffi.RejectedError, match="a relay; the emitters are: ledger"):
            session.open_consumer("sales")
        with pytest.raises(nervix_ffi.RejectedError, match="the emitters are: ledger"):
            session.open_consumer("till", "item STRING")
        with pytest.raises(nervix_ffi.RejectedError, match="the ingestors are: till"):
            session.open_producer("ledger", "item STRING")
        with pytest.raises(nervix_ffi.CommandFailed, match=r"1 \| price > 1\n  \| \^") as e:
            session.subscribe("sales", where="price > 1")
        assert e.value.hint is None
