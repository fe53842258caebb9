"""Behaviour that producers and consumers share."""

from __future__ import annotations

import pytest

import nervix_ffi
from nervix_ffi.enums import EndpointState, ReopenReason
from nervix_ffi.errors import ReopenRequiredError
from tests.support import TIMEOUT_S, connect, eventually, node_with
from tests.support.endpoints import GRAPH, execute, ids, rows

pytestmark = pytest.mark.usefixtures("each_api")


node = node_with(GRAPH)


@pytest.mark.rule("B-16")
def test_reopen_waits_for_start_and_checks_fields(node):
    with connect(node) as session:
        producer = session.open_producer("gated", reopen=True)
        consumer = session.open_consumer("out", reopen=True)
    with producer, consumer:  # They outlive their session.
        generation = producer.generation
        execute(node, "STOP;")
        eventually(lambda: producer.state is EndpointState.REOPEN_REQUIRED)
        with pytest.raises(nervix_ffi.DeadlineError):
            producer.submit(rows(0), timeout=0.1)
        execute(node, "START;")
        producer.submit(rows(1), timeout=TIMEOUT_S)
        for delivery in consumer:
            with delivery:
                assert ids(delivery) == [1]
            break
        assert producer.generation == consumer.generation > generation
        execute(node, "STOP;", "ALTER SCHEMA row ADD FIELD extra I64 OPTIONAL;", "START;")
        eventually(lambda: producer.state is EndpointState.REOPEN_REQUIRED)
        with pytest.raises(ReopenRequiredError) as producing:
            producer.submit(rows(2))
        with pytest.raises(ReopenRequiredError) as consuming:
            list(consumer)
        assert producing.value.reason is consuming.value.reason is ReopenReason.SCHEMA_CHANGED
