"""Session logging, server notices and statistics."""

from __future__ import annotations

import logging

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, connect, is_gap, publish, wait_for_restore
from tests.support.endpoints import COMBINED_GRAPH, consumer, producer, rows

pytestmark = pytest.mark.usefixtures("each_api")


def test_disconnect_and_reconnect_are_logged(
    node: LoopbackNode, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "nervix_ffi")
    with connect(node) as session, session.subscribe("readings") as readings:
        node.control("cut")
        assert isinstance(readings.next(timeout=TIMEOUT_S), nervix_ffi.Gap)
        wait_for_restore(node)
        publish(node, 1)
        assert readings.next(timeout=TIMEOUT_S).rows()
        session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
    # A gap is logged when it is read, which can be before or after the reconnect.
    (gap,) = [record for record in caplog.records if record.module == "events"]
    connected, lost, reconnected, reopened, *_ = (
        record for record in caplog.records if record is not gap
    )
    for record, level in ((connected, "INFO"), (lost, "WARNING"), (reconnected, "WARNING")):
        assert record.levelname == level
        assert node.uri in record.getMessage()
    assert is_gap(gap.args[-1], nervix_ffi.enums.EventKind.INTERRUPTED)
    assert "reconnect" in reconnected.getMessage()
    assert readings.name in reopened.getMessage()


@pytest.mark.blocking_only
def test_connect_failure_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    with LoopbackNode(nodes=3) as node, nervix_ffi.connect(node.uris) as session:
        node.stop()
        with pytest.raises(nervix_ffi.Error):
            session.execute("SHOW CLUSTER STATUS;", timeout=2)
    lost, *reasons = [record.getMessage() for record in caplog.records]
    assert any(uri in lost for uri in node.uris)
    assert sorted(uri for reason in reasons for uri in node.uris if uri in reason) == sorted(
        node.uris
    )


def test_notices_are_logged_and_retained(
    node: LoopbackNode, caplog: pytest.LogCaptureFixture
) -> None:
    with connect(node) as session:
        node.control("notice", level="Warning", message="emitter out: publish failed")
        session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
        assert [str(notice) for notice in session.notices()] == [
            "warning: emitter out: publish failed"
        ]
        assert session.notices() == []
    assert "emitter out: publish failed" in caplog.text


def test_session_repr() -> None:
    with LoopbackNode(load="CREATE UNPACED DOMAIN lab;", user="ada", password="secret") as node:
        session = nervix_ffi.connect(node.uri, username="ada", password="secret", domain="lab")
        assert repr(session) == f"<Session {node.uri} user=ada domain=lab>"
        assert (session.server, session.connection_state) == (node.uri, "online")
        node.stop()
        with pytest.raises(nervix_ffi.Error):
            session.execute("SHOW CLUSTER STATUS;", timeout=1)
        assert (session.server, session.connection_state) == (node.uri, "unreachable")
        session.close()
        assert (repr(session), session.connection_state) == (
            f"<Session {node.uri} closed>",
            "closed",
        )


def test_stats() -> None:
    with LoopbackNode(load=COMBINED_GRAPH) as node, connect(node) as session:
        with consumer(session) as out, producer(session, "gated") as gated:
            submission = gated.submit(rows(1, 2), timeout=TIMEOUT_S)
            out.next(timeout=TIMEOUT_S).ack()
            submission.result(timeout=TIMEOUT_S)
        with session.subscribe("readings") as readings:
            publish(node, 1, 2, 3)
            readings.next(timeout=TIMEOUT_S)
        numbers = session.stats()
    wanted = {
        "connections": 1,
        "batches_sent": 1,
        "batches_completed": 1,
        "deliveries": 1,
        "settlements": 1,
        "rows": 3,
        "events": 1,
    }
    assert {name: numbers[name] for name in wanted} == wanted
