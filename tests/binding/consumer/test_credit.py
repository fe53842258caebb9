"""A consumer's credit, pipelined acknowledgements, idle timeouts and repeated opens."""

from __future__ import annotations

from dataclasses import dataclass
from unittest.mock import Mock

import pytest

import nervix_ffi
from nervix_ffi.enums import OpenRefusal
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_requests,
    node_with,
    timeouts_paused,
    wait,
)
from tests.support.endpoints import (
    GRAPH,
    consumer,
    emitter,
    execute,
    ids,
    override_reply,
    rows,
)

MIB = 1 << 20
SETTLE = "SettleEmitterBatchRequest"
TAIL = "FLUSH IMMEDIATE ON MESSAGE ERROR LOG"

#: ``single`` delivers each row as a batch, and has an ACK TIMEOUT of 20 s.
node = node_with(
    GRAPH.replace(
        "START;",
        emitter("single", "quiet", tail=f"BATCH MAX MESSAGES 1 MAX SIZE 1KiB {TAIL}") + "START;",
    )
)


def test_slow_default_worker_handles_each_batch_once(node, session):
    node.control("clock", frozen=True)
    handled = []

    def handle(delivery):
        node.control("clock", advance="15s")
        handled.extend(ids(delivery))
        if len(handled) == 40:
            worker.stop()

    with consumer(session, "single") as worker:
        node.publish("quiet", rows(*range(40)))
        worker.run(handle, idle_timeout=TIMEOUT_S)
    assert handled == list(range(40))
    assert session.stats()["settlements_stale"] == 0


@pytest.mark.rule("EC-2")
def test_unread_consumer_has_one_live_attempt(node, session):
    node.control("clock", frozen=True)
    with consumer(session, "single") as idle:
        node.publish("quiet", rows(1, 2, 3))
        first = idle.next(timeout=TIMEOUT_S)
        for _ in range(3):
            node.control("clock", advance="21s")
        session.execute("SHOW CLUSTER STATUS;")
        assert count_requests(node, "ReadEmitterBatchRequest") == 2
        attempts = [first] + [idle.next(timeout=TIMEOUT_S) for _ in range(3)]
        settlements = [attempt.ack(check=False).name for attempt in attempts]
    assert settlements == ["STALE_REFERENCE"] * 3 + ["CONFIRMED"]


@pytest.mark.rule("EC-4")
def test_run_continues_before_confirmations_and_returns_after_them(node, session):
    node.control("delay", kind=SETTLE, when="after", count=3)
    handled = []

    def handle(delivery):
        handled.extend(ids(delivery))
        if len(handled) == 3:
            worker.stop()

    with consumer(session, "single", credit_batches=4) as worker:
        node.publish("quiet", rows(1, 2, 3))
        running = BackgroundCall(lambda: (worker.run(handle), session.stats()["settlements"]))
        wait(node, held=3)
        assert handled == [1, 2, 3]
        node.control("release")
        assert running.result() == (None, 3)


@pytest.mark.rule("EC-4")
@pytest.mark.usefixtures("each_api")
def test_refused_ack_is_logged_while_run_waits(node, caplog):
    override_reply(node, SETTLE, "StaleReference")

    def handle(delivery):
        pass

    def stop_at_warning(record):
        if "ACK TIMEOUT of 20s" in record.getMessage():
            worker.stop()
        return True

    caplog.handler.addFilter(stop_at_warning)
    try:
        with (
            connect(node) as session,
            session.open_consumer("single", credit_batches=2) as worker,
        ):
            node.publish("quiet", rows(1))
            worker.run(handle)  # Only the warning ends it.
    finally:
        caplog.handler.removeFilter(stop_at_warning)


@pytest.mark.rule("EC-4")
def test_failed_run_reports_unconfirmed_acks(node, session, caplog, monkeypatch):
    monkeypatch.setattr("nervix_ffi._sync.consumer.FAILED_RUN_FLUSH_TIMEOUT_S", 0.01)
    node.control("delay", kind=SETTLE, when="after", count=2)

    def handle(delivery):
        if ids(delivery) == [3]:
            wait(node, held=2)
            raise KeyError

    with consumer(session, "single", credit_batches=4) as worker:
        node.publish("quiet", rows(1, 2, 3))
        with pytest.raises(KeyError):
            worker.run(handle)
        node.control("release")
    assert "2 acknowledgements are unconfirmed" in caplog.text


def test_model_mismatch_ends_run_and_rejects_nothing(node, session):
    @dataclass
    class Other:
        missing: int

    with consumer(session, "single") as worker:
        node.publish("quiet", rows(1))
        with pytest.raises(nervix_ffi.TypeMismatchError):
            worker.run(
                lambda delivery: delivery.rows(Other),
                on_error="reject",
                max_attempts=1,
                idle_timeout=TIMEOUT_S,
            )
        with worker.next(timeout=TIMEOUT_S) as delivery:
            assert ids(delivery) == [1]


def test_idle_timeout_ends_a_loop_only_while_connected(node, session):
    with consumer(session, "single") as worker:
        with timeouts_paused():
            assert list(worker.deliveries(idle_timeout=0.01)) == []
        node.control("delay", kind="OpenEmitterRequest", when="before")
        execute(node, "STOP;")
        wait(node, held=1)
        with pytest.raises(nervix_ffi.DeadlineError):
            list(worker.deliveries(idle_timeout=0.01))


def test_outage_does_not_count_as_idle_time(session, monkeypatch):
    lost = nervix_ffi.InterruptedReadError()
    expired = nervix_ffi.DeadlineError()
    with consumer(session, "single") as worker:
        reads = Mock(side_effect=[lost, expired, "redelivery", lost, expired, expired])
        monkeypatch.setattr(worker, "_wait", reads)
        assert list(worker.deliveries(idle_timeout=5)) == ["redelivery"]


@pytest.mark.parametrize("finish", ["ack", "close"])
def test_attributes_outlive_the_delivery_and_its_session(node, finish):
    with node.connect(domain=DOMAIN) as session, consumer(session, "single") as worker:
        node.publish("quiet", rows(1))
        delivery = worker.next(timeout=TIMEOUT_S)
        getattr(delivery, finish)()
    wait(node, sessions={"exactly": 0})
    assert (delivery.source_relay, delivery.schema) == ("quiet", worker.schema)


@pytest.mark.rule("EC-1")
def test_default_byte_credit_grows_to_hold_a_batch(node, session):
    large = emitter("large", "quiet", tail=f"BATCH MAX MESSAGES 1 MAX SIZE 16MiB {TAIL}")
    execute(node, "STOP;", large, "START;")
    with session.open_consumer("single") as small, session.open_consumer("large") as grown:
        assert (small.grant.bytes, grown.grant.bytes) == (8 * MIB, 16 * MIB)
    with pytest.raises(nervix_ffi.RejectedError) as caught:
        session.open_consumer("large", credit_bytes=8 * MIB)
    assert caught.value.refusal is OpenRefusal.INVALID_LIMITS


@pytest.mark.parametrize(
    ("method", "name", "kind"),
    [
        ("open_producer", "quick", "OpenIngestorRequest"),
        ("open_consumer", "out", "OpenEmitterRequest"),
    ],
)
@pytest.mark.usefixtures("each_api")
def test_open_retries_an_unavailable_endpoint(node, method, name, kind):
    with connect(node) as session:
        open_endpoint = getattr(session, method)
        override_reply(node, kind, "EndpointUnavailable", count=3)
        with pytest.raises(nervix_ffi.RejectedError):
            open_endpoint(name, retry=False)
        assert count_requests(node, kind) == 1
        with open_endpoint(name):
            assert count_requests(node, kind) == 4
        override_reply(node, kind, "EndpointUnavailable", count=1000)
        with pytest.raises(nervix_ffi.RejectedError) as caught:
            open_endpoint(name, "id U64, note STRING OPTIONAL", timeout=1)
        assert caught.value.refusal is OpenRefusal.ENDPOINT_UNAVAILABLE
