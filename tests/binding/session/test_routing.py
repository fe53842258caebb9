"""Routing of statements to request types, and client-side refusals."""

from __future__ import annotations

from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, connect, counts

pytestmark = pytest.mark.usefixtures("each_api")


def requests(node: LoopbackNode) -> dict[str, Any]:
    """Every request the node saw, by kind."""
    by_kind: dict[str, Any] = counts(node)["frames"]["in"]
    return by_kind


@pytest.mark.rule("L-2", "L-1")
def test_use_selects_domain_locally(node: LoopbackNode) -> None:
    with connect(node, domain=None) as session:
        before = requests(node)
        outcome = session.execute("use lab; // from here on", timeout=TIMEOUT_S)
        assert outcome.completed
        assert outcome.origin is None
        assert requests(node) == before
        assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed


@pytest.mark.rule("L-1")
def test_command_without_domain(node: LoopbackNode) -> None:
    with connect(node, domain=None) as session:
        with pytest.raises(nervix_ffi.CommandFailed):
            session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S)
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed


@pytest.mark.rule("L-1", "E-2")
def test_prepare_captures_domain(
    session: nervix_ffi.Session,
) -> None:
    session.execute("CREATE UNPACED DOMAIN other;", timeout=TIMEOUT_S)
    execution = session.prepare("SHOW CREATE RELAY readings;")
    session.execute("USE other;", timeout=TIMEOUT_S)
    assert execution.run(timeout=TIMEOUT_S).completed
    with pytest.raises(nervix_ffi.CommandFailed):
        session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S)


@pytest.mark.rule("L-2")
def test_list_domains_request(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    outcome = session.execute("list  domains", timeout=TIMEOUT_S)
    assert outcome.completed
    assert "lab" in outcome.message
    assert requests(node) == {"ListDomainsRequest": 1}


@pytest.mark.rule("L-2", "S-1")
def test_subscription_requests(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    opened = session.execute(
        "/// comment\ncreate subscription s to readings where note != ';';", timeout=TIMEOUT_S
    )
    assert opened.subscription is not None
    assert opened.subscription.name == "s"
    session.execute("Delete Subscription s", timeout=TIMEOUT_S)
    assert requests(node) == {"SubscribeRequest": 1, "UnsubscribeRequest": 1}


MIXED = [
    "USE lab; SHOW CREATE RELAY readings;",
    "SHOW CREATE RELAY readings; USE lab;",
    "LIST DOMAINS; LIST DOMAINS;",
    "CREATE SUBSCRIPTION a TO readings; CREATE SUBSCRIPTION b TO readings;",
    "DELETE SUBSCRIPTION a; USE lab;",
    "CREATE SCHEMA a (id U32); CREATE SCHEMA b (id U32);",
    "ATTACH DOMAIN CLOCK; DETACH DOMAIN CLOCK;",
    "UPLOAD RESOURCE r VERSION '/tmp/r'; USE lab;",
    "BACKUP CLUSTER TO '/tmp/b'; LIST DOMAINS;",
    "LIST DOMAINS; RESTORE CLUSTER FROM '/tmp/b';",
    "SHOW TRANSACTIONS; SHOW CLUSTER STATUS;",
    "SHOW CLUSTER STATUS; DESCRIBE TRANSACTION;",
    "CREATE SCHEMA a (id U32); // one\nCREATE SCHEMA b (id U32)",
]


@pytest.mark.rule("L-2")
@pytest.mark.parametrize("text", MIXED)
def test_standalone_statements_cannot_be_combined(
    node: LoopbackNode, session: nervix_ffi.Session, text: str
) -> None:
    before = requests(node)
    outcome = session.execute(text, timeout=TIMEOUT_S, check=False)
    assert outcome.disposition == Disposition.FAILED
    assert outcome.message
    assert requests(node) == before
    with pytest.raises(nervix_ffi.CommandFailed):
        session.execute(text, timeout=TIMEOUT_S)


@pytest.mark.rule("L-2")
@pytest.mark.parametrize(
    "text",
    [
        "SHOW CLUSTER STATUS",
        "SHOW CLUSTER STATUS;;;",
        " ; SHOW CLUSTER STATUS ; // USE lab;\n ;",
        "// LIST DOMAINS;\nSHOW CLUSTER STATUS;",
    ],
)
def test_empty_statements_and_comments_are_ignored(
    node: LoopbackNode, session: nervix_ffi.Session, text: str
) -> None:
    assert session.execute(text, timeout=TIMEOUT_S).completed
    assert requests(node) == {"CommandRequest": 1}


@pytest.mark.rule("L-2")
def test_quoted_semicolon(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    session.execute(
        "CREATE SUBSCRIPTION q TO readings WHERE note = 'its; USE lab; // no comment';",
        timeout=TIMEOUT_S,
    )
    assert requests(node) == {"SubscribeRequest": 1}
