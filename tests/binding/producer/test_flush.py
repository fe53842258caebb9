"""Batches that no call waits for are flushed, and their failures are logged."""

from __future__ import annotations

import logging
import re
from contextlib import suppress

import pytest

import nervix_ffi
from tests.support import TIMEOUT_S, connect, eventually, node_with, wait
from tests.support.endpoints import (
    GRAPH,
    execute,
    ingestor,
    override_reply,
    rows,
    set_exit_flush,
)

pytestmark = pytest.mark.usefixtures("each_api")

SUBMIT = "SubmitBatchRequest"

node = node_with(GRAPH)


def reports(caplog):
    """The logged numbers of batches that were not admitted, failed, or are unknown."""
    records = [record for record in caplog.records if hasattr(record, "not_admitted")]
    return [(record.not_admitted, record.failed, record.unknown) for record in records]


def test_block_that_raises_flushes(node, monkeypatch):
    override_reply(node, SUBMIT, "Busy", count=5)
    with connect(node) as session:
        with suppress(KeyError), session.open_producer("quick") as producer:
            set_exit_flush(monkeypatch, TIMEOUT_S)
            submission = producer.submit(rows(1))
            raise KeyError
        assert submission.outcome.completed


@pytest.mark.rule("P-7", "P-8")
@pytest.mark.parametrize("ending", ["exception", "timeout", "garbage collection"])
def test_unfinished_batches_are_reported(node, caplog, monkeypatch, ending):
    with connect(node) as session:
        producer = session.open_producer("gated")
        set_exit_flush(monkeypatch, 0)
        override_reply(node, SUBMIT, "AckTimedOut")
        eventually(producer.submit(rows(1)).done)
        producer.submit(rows(2))
        wait(node, outstanding_batches=1)
        if ending == "garbage collection":
            del producer
        else:
            with suppress(KeyError, nervix_ffi.DeadlineError), producer:
                if ending == "timeout":
                    producer.close(timeout=0)
                raise KeyError
            assert [item.identity for item in producer.pending()] == [1, 2]
        # An event loop can take the record first, and log it in its own thread.
        eventually(lambda: reports(caplog)[-1:] == [(0, 1, 1)])


def test_failures_are_logged_in_the_next_call(node, caplog):
    override_reply(node, SUBMIT, "AckTimedOut", count=30)
    with connect(node) as session:
        producer = session.open_producer("quick")
        producer.submit(rows(0))
        eventually(lambda: producer.pending() and (0, 1, 0) in reports(caplog))
        for number in range(1, 30):
            producer.submit(rows(number))
        with pytest.raises(nervix_ffi.BatchFailed) as caught:
            producer.close()
    assert caught.value.count == 30


@pytest.mark.rule("P-4", "B-14")
def test_slow_batch_does_not_hold_up_other_credit(node):
    node.control("delay", kind=SUBMIT)
    with (
        connect(node) as session,
        session.open_producer("quick", credit_batches=2) as producer,
    ):
        first, *_ = [producer.submit(rows(n), timeout=TIMEOUT_S) for n in range(6)]
        assert not first.done()
        node.control("release")


@pytest.mark.parametrize("call", ["send", "flush", "close"])
def test_missing_consumer_is_logged_during_the_wait(node, call):
    cancel = nervix_ffi.CancelToken()
    handler = logging.Handler()
    handler.emit = lambda record: "ACK TIMEOUT" in record.getMessage() and cancel.trigger()
    brief = re.sub(r"ACK TIMEOUT \w+", "ACK TIMEOUT 50ms", ingestor("brief", "watched"))
    execute(node, "STOP;", brief, "START;")
    with connect(node) as session:
        producer = session.open_producer("brief")
        logging.getLogger("nervix_ffi").addHandler(handler)
        try:
            with pytest.raises(nervix_ffi.CancelledError):  # noqa: PT012 - the submit may log too
                if call == "send":
                    producer.send(rows(1), timeout=TIMEOUT_S, cancel=cancel)
                else:
                    producer.submit(rows(1))
                    getattr(producer, call)(timeout=TIMEOUT_S, cancel=cancel)
        finally:
            logging.getLogger("nervix_ffi").removeHandler(handler)
