"""A graph and helpers for producer and consumer tests."""

from __future__ import annotations

from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S
from tests.support import GRAPH as RELAYS
from tests.support.plexus import for_protocol

#: The fields of every endpoint of the graph.
FIELDS = "id U64, note STRING OPTIONAL"


def ingestor(
    name: str, relay: str, *, schema: str = "row", window: str = "PARALLEL MAX 64", tail: str = ""
) -> str:
    """Return the statement that creates a client ingestor."""
    return (
        f"CREATE CLIENT PRODUCER INGESTOR {name} FROM SCHEMA {schema}"
        f" MODE ACK {window} ACK TIMEOUT 60s"
        " RETRY POLICY BACKOFF 10ms MAX 40ms ON QUIESCE SUSPEND TIMESTAMP NOW"
        f" TO {relay} INHERIT ALL UNBRANCHED"
        f" {tail or 'FLUSH IMMEDIATE ON MESSAGE ERROR LOG'}"
        " ON GENERAL ERROR LOG;"
    )


def emitter(
    name: str, relay: str, *, schema: str = "row", window: str = "PARALLEL MAX 64", tail: str = ""
) -> str:
    """Return the statement that creates a client emitter with batches of up to 16 rows."""
    return (
        f"CREATE CLIENT CONSUMER EMITTER {name} FROM {relay} TO SCHEMA {schema}"
        f" MODE ACK {window} ACK TIMEOUT 20s"
        " RETRY POLICY BACKOFF 10ms MAX 40ms INHERIT ALL"
        f" {tail or 'BATCH MAX MESSAGES 16 MAX SIZE 64KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG'}"
        " ON GENERAL ERROR LOG;"
    )


#: Batches sent to ``quick`` complete immediately. Those sent to ``gated`` stay in flight until a
#: consumer of ``out`` settles them.
GRAPH = "\n".join(
    [
        "CREATE UNPACED DOMAIN lab;",
        "USE lab;",
        f"CREATE SCHEMA row ({FIELDS});",
        "CREATE RELAY quiet SCHEMA row UNBRANCHED;",
        "CREATE RELAY watched SCHEMA row UNBRANCHED;",
        ingestor("quick", "quiet"),
        ingestor("gated", "watched"),
        emitter("out", "watched"),
        "START;",
        "",
    ]
)

#: This graph combined with the subscription tests' relays.
COMBINED_GRAPH = RELAYS.replace("START;\n", "") + GRAPH.replace("CREATE UNPACED DOMAIN lab;\n", "")


def rows(*ids: int) -> list[dict[str, Any]]:
    return [{"id": number, "note": f"row {number}"} for number in ids]


def ids(delivery: nervix_ffi.Delivery) -> list[Any]:
    return delivery.batch().column("id").to_list()


def producer(
    session: nervix_ffi.Session, name: str = "quick", **options: Any
) -> nervix_ffi.Producer:
    return session.open_producer(name, FIELDS, domain=DOMAIN, timeout=TIMEOUT_S, **options)


def consumer(session: nervix_ffi.Session, name: str = "out", **options: Any) -> nervix_ffi.Consumer:
    return session.open_consumer(name, FIELDS, domain=DOMAIN, timeout=TIMEOUT_S, **options)


def override_reply(node: LoopbackNode, kind: str, reply: str, **scope: object) -> None:
    """Override the node's reply to the next request of a kind."""
    node.control("answer", **{"kind": kind, "with": reply, **scope})


def execute(node: LoopbackNode, *statements: str, domain: str = DOMAIN) -> str:
    """Run statements outside the test's session, and return the last message."""
    message = ""
    for statement in map(for_protocol, statements):
        message = str(node.control("execute", domain=domain, statement=statement)["message"])
    return message


def describe(node: LoopbackNode, target: str) -> dict[str, str]:
    """Parse the output of DESCRIBE INGESTOR or DESCRIBE EMITTER."""
    lines = execute(node, f"DESCRIBE {target};").splitlines()
    return dict(line.split(": ", 1) for line in lines if ": " in line)


def count_forbidden_resends(node: LoopbackNode) -> int:
    """Count the batches that were resent in violation of the protocol."""
    number: int = node.counts()["batches"]["forbidden_resends"]
    return number


def set_exit_flush(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    """Set how long a block that raises waits for its batches."""
    monkeypatch.setattr("nervix_ffi._native.shutdown.EXIT_FLUSH_TIMEOUT_S", seconds)
