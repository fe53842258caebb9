"""Batches that wait for the HTTP/2 window when their connection is lost."""

from __future__ import annotations

import pytest

from nervix_ffi import NotAdmitted, OutcomeUnknown, Submission
from tests.support import TIMEOUT_S, connect, node_with
from tests.support.endpoints import GRAPH, producer
from tests.support.proxy import FIN, TO_SERVER, FaultPlan, Proxy, ProxyConnection

node = node_with(GRAPH)

BATCH_BYTES = 300_000

#: Together they are far larger than the node's window.
BATCHES = 10

LAST_ID = 1000


def outcome_of(submission: Submission) -> str:
    try:
        submission.result(timeout=TIMEOUT_S)
    except (NotAdmitted, OutcomeUnknown) as error:
        return type(error).__name__
    return "completed"


@pytest.mark.parametrize("passed_batches", [0.5, 1.5, 3.5])
def test_batch_that_arrived_is_never_reported_as_not_admitted(node, passed_batches):
    silence = FaultPlan(ProxyConnection.mute, (TO_SERVER, int(passed_batches * BATCH_BYTES)))
    with connect(node) as observer, observer.subscribe("quiet") as quiet, Proxy(node.uri) as proxy:
        proxy.plan(silence)
        with connect(node, proxy.uri) as session, producer(session) as sender:
            note = "x" * BATCH_BYTES
            sent = [sender.submit([{"id": number, "note": note}]) for number in range(BATCHES)]
            assert proxy.lines[0].acted.wait(TIMEOUT_S)
            proxy.apply(lambda line: line.end(FIN), proxy.lines[0])
            outcomes = [outcome_of(submission) for submission in sent]
            sender.send([{"id": LAST_ID}], timeout=TIMEOUT_S)
        ids = (row["id"] for row in quiet.rows(idle_timeout=TIMEOUT_S))
        arrived = list(iter(ids.__next__, LAST_ID))
    assert outcomes[-1] == "NotAdmitted"
    for number, outcome in enumerate(outcomes):
        allowed = {"completed": [1], "OutcomeUnknown": [0, 1], "NotAdmitted": [0]}[outcome]
        assert arrived.count(number) in allowed, outcomes
