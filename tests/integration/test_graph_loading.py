"""Loading production graph files for tests."""

from __future__ import annotations

from pathlib import Path

import pytest

from nervix_ffi._plexus.outline import Outline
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
CREATE KAFKA CLIENT broker CONFIG {{'sasl.password' = 'secret'}};
CREATE JUNCTION sort FROM letters UNBRANCHED TO letters INHERIT ALL;
CREATE FUTURE SINK EMITTER outbox FROM letters TO broker;
ALTER EMITTER outbox SET FLUSH IMMEDIATE;
COMMIT;
BACKUP CLUSTER TO 'all';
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
    assert names == ["mail_1", "inbox", "joined", "letters", "json", "letter", "sort", "START;"]
    assert not any("broker" in text for text in texts)


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("NOW TO letters", "NOW TO leters"),
        ("NOW TO", "NOW TOO"),
        ("USING Json", "USING yaml"),
        ("COMMIT;", ""),
    ],
)
def test_mistakes_are_errors_not_omissions(right: str, wrong: str) -> None:
    with pytest.raises(LoopbackError):
        LoopbackNode(load=GRAPH.replace(right, wrong), protocol="nxel")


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
