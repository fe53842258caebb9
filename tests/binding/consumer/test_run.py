"""How a consumer's loop and ``Consumer.run`` settle deliveries."""

from __future__ import annotations

from contextlib import nullcontext
from operator import methodcaller

import pytest

import nervix_ffi
from nervix_ffi.enums import Settlement
from tests.support import TIMEOUT_S, connect, node_with
from tests.support.endpoints import (
    GRAPH,
    override_reply,
    rows,
)

pytestmark = pytest.mark.usefixtures("each_api")

SETTLE = "SettleEmitterBatchRequest"

node = node_with(GRAPH)


def decisions(node):
    return [entry["decision"] for entry in node.trace()["entries"] if entry["what"] == "settled"]


@pytest.mark.rule("EC-4")
def test_loop_awaits_acks(node, caplog):
    override_reply(node, SETTLE, "StaleReference")
    with (
        connect(node) as session,
        session.open_consumer("out", credit_batches=4) as consumer,
    ):
        node.publish("watched", rows(1))
        for delivery in consumer:
            with delivery:
                consumer.stop()
            assert delivery.settlement is Settlement.STALE_REFERENCE
            assert delivery.identity.hex() in caplog.text
            assert "ACK TIMEOUT" in caplog.text
        assert session.stats()["settlements_stale"] == 1


@pytest.mark.rule("B-15")
def test_failed_retry_or_reject_never_becomes_an_ack(node):
    cancel = nervix_ffi.CancelToken()
    cancel.trigger()
    failures = [
        methodcaller("retry", cancel=cancel),
        methodcaller("retry", timeout=-1),
        methodcaller("reject", "bad", timeout=0),
        methodcaller("reject", ""),
        methodcaller("reject", KeyError()),
        methodcaller("reject"),
    ]
    with (
        connect(node) as session,
        session.open_consumer("out") as consumer,
    ):
        node.publish("watched", rows(1))
        for fail in failures:
            with (
                consumer.next(timeout=TIMEOUT_S) as delivery,
                pytest.raises((nervix_ffi.Error, TypeError)),
            ):
                fail(delivery)
    assert set(decisions(node)) == {"Retry"}


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ({}, ["Retry"]),
        ({"on_error": "retry"}, ["Retry"] * 4 + ["Ack"]),
        ({"on_error": "reject"}, ["Retry", "Retry", "Reject"]),
        ({"on_error": "reject", "max_attempts": 1}, ["Reject"]),
    ],
)
def test_error_policy(node, policy, expected):
    remaining = list(expected)

    def handle(delivery):
        decision = remaining.pop(0)
        if not remaining:
            consumer.stop()
        if decision != "Ack":
            raise TypeError("a bug in the handler")

    with (
        connect(node) as session,
        session.open_consumer("out") as consumer,
    ):
        node.publish("watched", rows(1))
        with nullcontext() if policy else pytest.raises(TypeError):
            consumer.run(handle, **policy)
    assert decisions(node) == expected


def test_error_policy_applies_to_a_handler_with_its_own_block(node):
    with (
        connect(node) as session,
        session.open_producer("gated") as producer,
        session.open_consumer("out") as consumer,
    ):

        def handle(delivery):
            consumer.stop()
            with delivery:
                raise ValueError

        submission = producer.submit(rows(1))
        consumer.run(handle, on_error="reject", max_attempts=1)
        submission.result(timeout=TIMEOUT_S, check=False)  # A retry would leave it pending.
