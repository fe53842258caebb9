"""Loading production graph files for tests."""

from __future__ import annotations

from pathlib import Path

import pytest

from nervix_ffi._plan.outline import Outline
from nervix_ffi.testing import (
    SHOP_GRAPH,
    LoopbackError,
    LoopbackNode,
    PartialGraphWarning,
    ScratchDomain,
)
from nervix_ffi.testing._graph import IsolatedGraph

TAIL = "UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG"
SOURCE = "FROM broker TOPIC 'décodé; using' MODE NO ACK ON QUIESCE DROP DECODE USING Json"
GRAPH = f"""
CREATE UNPACED DOMAIN Mail; USE Mail;
CREATE USER ada WITH PASSWORD 'secret';
BEGIN;
CREATE KAFKA TOPIC INGESTOR inbox {SOURCE} TIMESTAMP NOW TO letters INHERIT ALL {TAIL};
CREATE KAFKA TOPIC INGESTOR keyed {SOURCE} TO letters SET body = metadata.topic {TAIL};
CREATE KAFKA TOPIC INGESTOR joined {SOURCE}
  TO letters SET body = lookup_hash_map('m', input.body, 'f') {TAIL};
CREATE RELAY letters SCHEMA letter UNBRANCHED;
CREATE JAQ JSON CODEC json TO SCHEMA letter WITH JAQ TRANSFORMATIONS ON INGESTION $$.; .$$;
CREATE SCHEMA letter (body STRING);
CREATE HASH MAP m KEY body FROM RESOURCE r PATH 'm.jsonl' DECODE USING json;
CREATE KAFKA CLIENT broker CONFIG {{'sasl.password' = 'secret'}};
CREATE JUNCTION sort FROM letters UNBRANCHED TO letters INHERIT ALL;
CREATE FUTURE SINK EMITTER outbox FROM letters TO broker;
ALTER EMITTER outbox SET FLUSH IMMEDIATE;
COMMIT;
BACKUP CLUSTER TO 'all'; DRAIN NODE n; REBIND RESOURCE r TO VERSION 2;
CREATE SUBSCRIPTION watch TO letters DROPPING;
CREATE SUBSCRIPTION odd TO letters WHERE length(body) > 0;
DESCRIBE RELAY letters; DESCRIBE JUNCTION sort; DESCRIBE INGESTOR joined; SHOW TRANSACTIONS;
"""


@pytest.mark.parametrize(
    "head",
    [
        *("|schema", "|wire json schema", "|hash map", "|window processor", "|ingestor", "|client"),
        *("paced|domain", "wire json|codec", "syslog|codec", "http|endpoint", "http|client"),
        *("client producer|ingestor", "http endpoint|ingestor", "future sink|emitter"),
    ],
)
def test_heads_do_not_depend_on_names(head: str) -> None:
    connector, kind = head.split("|")
    for name in ("x", "domain", "client", "schema", "codec"):
        text = f"Create // why\n IF NOT EXISTS {connector} {kind.upper()} {name} FROM x;"
        assert Outline(text).head == ("create", kind, name, connector, True)


def test_connector_ingestor_takes_a_producer() -> None:
    with pytest.warns(PartialGraphWarning) as caught:
        node = LoopbackNode(load=GRAPH, start=True, protocol="nxel")
    with node:
        assert node.trace()["entries"] == []
        with node.connect() as session, session.open_producer("inbox") as inbox:
            letters = session.subscribe("letters")
            inbox.send([{"body": "hi"}])
            assert letters.next(timeout=30).rows() == [{"body": "hi"}]
    (warning,) = (each.message for each in caught)
    assert isinstance(warning, PartialGraphWarning)
    assert set(warning.omitted) == {
        "ingestor keyed",
        "ingestor joined",
        "junction sort",
        "emitter outbox",
        "codec json",
        "hash map m",
        "client broker",
        "user ada",
        "BACKUP CLUSTER",
        "DRAIN NODE",
        "REBIND RESOURCE",
    }


def test_omitted_ingestor_can_be_dropped() -> None:
    with pytest.warns(PartialGraphWarning):
        LoopbackNode(load=GRAPH + "DROP INGESTOR joined;", protocol="nxel").stop()


@pytest.mark.parametrize("change", ["ALTER EMITTER ledger", "ALTER INGESTOR till"])
def test_altered_client_endpoint_is_named(change: str) -> None:
    with pytest.warns(PartialGraphWarning, match=change):
        LoopbackNode(load=f"{SHOP_GRAPH.read_text()}{change} SET FLUSH IMMEDIATE;").stop()


def test_server_keeps_processors_but_nothing_external() -> None:
    graph = IsolatedGraph(GRAPH, loopback=False, start=True, suffix="_1")
    texts = [statement.text for stage in graph.stages for statement in stage.statements]
    names = [Outline(text).head.name or text for text in texts]
    assert names == [
        *("mail_1", "inbox", "joined", "letters", "json", "letter", "m", "sort"),
        *("REBIND RESOURCE r TO VERSION 2;", "START;"),
    ]
    assert not any("broker" in text for text in texts)


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("NOW TO letters", "NOW TO leters"),
        ("NOW TO", "NOW TOO"),
        ("USING Json", "USING yaml"),
        ("COMMIT;", ""),
        ("CREATE RELAY", "CREAT RELAY"),
        ("CREATE RELAY", "CREATE RELYA"),
        ("CREATE JUNCTION", "CREATE JUNCTON"),
        ("TOPIC INGESTOR inbox", "TOPIC INGESTR inbox"),
        ("'f') UNBRANCHED", "'f') UNBRANCHD"),
        ("DOMAIN Mail;", "DOMAIN Mail PLACMENT NEUTRAL;"),
        ("DROPPING", "DROPING"),
        ("DESCRIBE RELAY", "DESCRIBE RELYA"),
        ("USE Mail;", "USE Mail; STRAT;"),
        ("DRAIN NODE", "DRAN NODE"),
        ("REBIND RESOURCE", "REBIND RESORCE"),
    ],
)
def test_mistakes_are_errors_not_omissions(right: str, wrong: str) -> None:
    with pytest.raises(LoopbackError):
        LoopbackNode(load=GRAPH.replace(right, wrong), protocol="nxel")


@pytest.mark.parametrize("keyword", ["CLIENT", "PRODUCER", "INGESTOR", "CONSUMER", "EMITTER"])
def test_misspelt_client_endpoint_is_an_error(keyword: str) -> None:
    with pytest.raises(LoopbackError):
        LoopbackNode(load=SHOP_GRAPH.read_text().replace(keyword, keyword[:-1]), protocol="nxel")


def test_what_the_node_lacks_is_named() -> None:
    graph = f"""
        CREATE PACED DOMAIN placement WITH PERIOD 1s SKEW 1s PLACEMENT PREFER COLOCATION;
        CREATE SCHEMA crate (kg I64 OPTIONAL);
        CREATE SCHEMA dock_key (dock STRING);
        CREATE PARAMETRIZER by_dock SCHEMA dock_key TTL 10m;
        ALTER PARAMETRIZER by_dock SET TTL 5m;
        CREATE RELAY crates SCHEMA crate UNBRANCHED;
        CREATE CLIENT PRODUCER INGESTOR gate FROM SCHEMA crate
          MODE ACK SEQUENTIAL ACK TIMEOUT 1s RETRY POLICY BACKOFF 1s MAX 1s ON QUIESCE SUSPEND
          TIMESTAMP NOW TO crates INHERIT ALL
          {TAIL.replace("LOG ON", "SEND TO crates SET kg = partial_output.kg ON")};
        START AT NOW TIME RATE 1e3;
    """
    with pytest.warns(PartialGraphWarning) as caught:
        node = LoopbackNode(load=graph, protocol="nxel")
    with node, node.connect() as session:
        assert [domain.status for domain in session.domains()] == ["running"]
    (warning,) = caught
    for feature in ("PLACEMENT", "ALTER PARAMETRIZER", "partial_output", "exponent"):
        assert feature in str(warning.message)


@pytest.mark.parametrize("protocol", ["nxsm", "nxel"])
def test_scratch_domain_stops_with_unread_rows(protocol: str) -> None:
    graph = SHOP_GRAPH.read_text()
    with LoopbackNode(protocol=protocol) as node, node.connect() as session:
        with ScratchDomain(node.uri, load=graph if protocol == "nxel" else None) as scratch:
            if protocol == "nxel":
                node.publish("sales", [{"item": "lamp", "cents": 1}], domain=scratch.domain)
        assert {domain.status for domain in session.domains()} == {"stopped"}


def test_file_without_a_domain_loads_with_its_upload(tmp_path: Path) -> None:
    (tmp_path / "tables").mkdir()
    (tmp_path / "tables" / "a").write_text("x")
    file = tmp_path / "graph.plexus"
    file.write_text("CREATE RESOURCE r; UPLOAD RESOURCE r VERSION './tables';")
    with LoopbackNode(load=file, start=True) as node, node.connect() as session:
        with ScratchDomain(node.uri, load=file) as scratch:
            assert [domain.status for domain in session.domains()] == ["running"] * 2
        status = {domain.name: domain.status for domain in session.domains()}
        assert status == {"test": "running", scratch.domain: "stopped"}
