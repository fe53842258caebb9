"""Batch accounting, resumed loads and workers, on both APIs."""

from __future__ import annotations

import logging
import pickle
import re
import time
from contextlib import nullcontext, suppress
from operator import methodcaller

import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi.enums import EndpointState, ReopenReason, Settlement
from nervix_ffi.errors import ReopenRequiredError
from tests.support import DOMAIN, TIMEOUT_S, count_requests, node_with, wait
from tests.support.both_apis import both_apis
from tests.support.endpoints import GRAPH, execute, ids, ingestor, override_reply, rows

SUBMIT, SETTLE = "SubmitBatchRequest", "SettleEmitterBatchRequest"
TABLES = [pa.Table.from_pylist(rows(first, first + 1)) for first in range(0, 10, 2)]

node = node_with(GRAPH)


def set_exit_flush(monkeypatch, producer, seconds):
    monkeypatch.setattr("nervix_ffi._native.shutdown.EXIT_FLUSH_TIMEOUT_S", seconds)


def eventually(condition):
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def reports(caplog):
    """The logged numbers of batches that were not admitted, failed, or are unknown."""
    records = [record for record in caplog.records if hasattr(record, "not_admitted")]
    return [(record.not_admitted, record.failed, record.unknown) for record in records]


def decisions(node):
    return [entry["decision"] for entry in node.trace()["entries"] if entry["what"] == "settled"]


def spans(ranges):
    return [(item.first, item.stop) for item in ranges]


@both_apis
async def test_block_that_raises_flushes(node, api, monkeypatch):
    override_reply(node, SUBMIT, "Busy", count=5)
    async with api.connect(node.uri, domain=DOMAIN) as session:
        with suppress(KeyError):
            async with session.open_producer("quick") as producer:
                set_exit_flush(monkeypatch, producer, TIMEOUT_S)
                submission = await producer.submit(rows(1))
                raise KeyError
        assert submission.outcome.completed


@pytest.mark.rule("P-7", "P-8")
@pytest.mark.parametrize("ending", ["exception", "timeout", "garbage collection"])
@both_apis
async def test_unfinished_batches_are_reported(node, api, caplog, monkeypatch, ending):
    async with api.connect(node.uri, domain=DOMAIN) as session:
        producer = await session.open_producer("gated")
        set_exit_flush(monkeypatch, producer, 0)
        override_reply(node, SUBMIT, "AckTimedOut")
        eventually((await producer.submit(rows(1))).done)
        await producer.submit(rows(2))
        wait(node, outstanding_batches=1)
        if ending == "garbage collection":
            del producer
        else:
            with suppress(KeyError, nervix_ffi.DeadlineError):
                async with producer:
                    if ending == "timeout":
                        await producer.close(timeout=0)
                    raise KeyError
            assert [item.identity for item in producer.pending()] == [1, 2]
        assert reports(caplog)[-1] == (0, 1, 1)


@both_apis
async def test_failures_are_logged_in_the_next_call(node, api, caplog):
    override_reply(node, SUBMIT, "AckTimedOut", count=30)
    async with api.connect(node.uri, domain=DOMAIN) as session:
        producer = await session.open_producer("quick")
        await producer.submit(rows(0))
        eventually(lambda: producer.pending() and (0, 1, 0) in reports(caplog))
        for number in range(1, 30):
            await producer.submit(rows(number))
        with pytest.raises(nervix_ffi.BatchFailed) as caught:
            await producer.close()
    assert caught.value.count == 30


@pytest.mark.rule("P-4", "B-14")
@both_apis
async def test_slow_batch_does_not_hold_up_other_credit(node, api):
    node.control("delay", kind=SUBMIT)
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick", credit_batches=2) as producer,
    ):
        first, *_ = [await producer.submit(rows(n), timeout=TIMEOUT_S) for n in range(6)]
        assert not first.done()
        node.control("release")


@pytest.mark.rule("P-5")
@pytest.mark.parametrize("error_class", [KeyError, SystemExit])
@both_apis
async def test_resume_sends_only_rows_never_admitted(node, api, monkeypatch, error_class):
    async def source():
        for table in TABLES[:4]:
            yield table
        raise error_class

    for outcome in ("Draining", "AckTimedOut", "Interrupted"):
        override_reply(node, SUBMIT, outcome)
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick") as producer,
    ):
        set_exit_flush(monkeypatch, producer, TIMEOUT_S)
        with pytest.raises(error_class) as caught:
            await producer.load(source())
        first = pickle.loads(pickle.dumps(caught.value.load_result))
        assert spans(first.not_admitted + first.failed + first.unknown) == [(0, 2), (2, 4), (4, 6)]
        assert (first.rows, first.resume_offset, first.completed) == (2, None, False)
        async with session.subscribe("quiet") as quiet:
            second = await producer.load(rows(*range(10)), resume=first, ordered=True)
            assert (second.rows, second.failed, second.unknown) == (6, first.failed, first.unknown)
            resend = ["failed", "unknown"]
            override_reply(node, SUBMIT, "Draining")
            refused = await producer.load(
                rows(*range(10)), resume=second, resend=resend, check=False
            )
            assert refused == second
            third = await producer.load(TABLES, resume=second, resend=resend, ordered=True)
            assert (third.rows, third.completed) == (10, True)
            received = await quiet.to_arrow(8, timeout=TIMEOUT_S)
        assert received["id"].to_pylist() == [0, 1, 8, 9, 2, 3, 4, 5]


@pytest.mark.parametrize("sent", [True, False])
@both_apis
async def test_interrupted_load_result_is_final(node, api, monkeypatch, sent):
    cancel = nervix_ffi.CancelToken()

    def source():
        yield from TABLES[:2]
        cancel.trigger()
        yield from TABLES[2:]

    if sent:
        node.control("delay", kind=SUBMIT, count=2)
    else:
        node.control("suspend", domain=DOMAIN, ingestor="quick")
    async with api.connect(node.uri, domain=DOMAIN) as session:
        producer = await session.open_producer("quick")
        set_exit_flush(monkeypatch, producer, 0)
        with pytest.raises(nervix_ffi.CancelledError) as caught:
            await producer.load(source(), cancel=cancel)
        result = caught.value.load_result
        node.control("clear")
        node.control("resume", domain=DOMAIN, ingestor="quick")
        await producer.close(timeout=TIMEOUT_S)
    unknown = 4 if sent else 0
    assert result.counts == nervix_ffi.RowCounts(not_admitted=6 - unknown, unknown=unknown)
    assert count_requests(node, SUBMIT) == unknown // 2


@pytest.mark.rule("P-5")
@both_apis
async def test_ordered_load_keeps_order_when_busy(node, api):
    override_reply(node, SUBMIT, "Busy", count=2)
    async with api.connect(node.uri, domain=DOMAIN) as session, session.subscribe("quiet") as quiet:
        async with session.open_producer("quick") as producer:
            await producer.load(TABLES, ordered=True)
        received = await quiet.to_arrow(10, timeout=TIMEOUT_S)
    assert received["id"].to_pylist() == [*range(10)]


@pytest.mark.rule("EC-4")
@both_apis
async def test_loop_awaits_acks(node, api, caplog):
    override_reply(node, SETTLE, "StaleReference")
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_consumer("out", credit_batches=4) as consumer,
    ):
        node.publish("watched", rows(1))
        async for delivery in consumer:
            async with delivery:
                consumer.stop()
            assert delivery.settlement is Settlement.STALE_REFERENCE
            assert delivery.identity.hex() in caplog.text
            assert "ACK TIMEOUT" in caplog.text
        assert session.stats()["settlements_stale"] == 1


@pytest.mark.rule("B-15")
@both_apis
async def test_failed_retry_or_reject_never_becomes_an_ack(node, api):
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
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_consumer("out") as consumer,
    ):
        node.publish("watched", rows(1))
        for fail in failures:
            async with await consumer.next(timeout=TIMEOUT_S) as delivery:
                with pytest.raises((nervix_ffi.Error, TypeError)):
                    await fail(delivery)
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
@both_apis
async def test_error_policy(node, api, policy, expected):
    remaining = list(expected)

    async def handle(delivery):
        decision = remaining.pop(0)
        if not remaining:
            consumer.stop()
        if decision != "Ack":
            raise TypeError("a bug in the handler")

    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_consumer("out") as consumer,
    ):
        node.publish("watched", rows(1))
        with nullcontext() if policy else pytest.raises(TypeError):
            await consumer.run(handle, **policy)
    assert decisions(node) == expected


@pytest.mark.rule("B-16")
@both_apis
async def test_reopen_waits_for_start_and_checks_fields(node, api):
    async with api.connect(node.uri, domain=DOMAIN) as session:
        producer = await session.open_producer("gated", reopen=True)
        consumer = await session.open_consumer("out", reopen=True)
    async with producer, consumer:  # They outlive their session.
        generation = producer.generation
        execute(node, "STOP;")
        eventually(lambda: producer.state is EndpointState.REOPEN_REQUIRED)
        with pytest.raises(nervix_ffi.DeadlineError):
            await producer.submit(rows(0), timeout=0.1)
        execute(node, "START;")
        await producer.submit(rows(1), timeout=TIMEOUT_S)
        async for delivery in consumer:
            async with delivery:
                assert ids(delivery) == [1]
            break
        assert producer.generation == consumer.generation > generation
        execute(node, "STOP;", "ALTER SCHEMA row ADD FIELD extra I64 OPTIONAL;", "START;")
        eventually(lambda: producer.state is EndpointState.REOPEN_REQUIRED)
        with pytest.raises(ReopenRequiredError) as producing:
            await producer.submit(rows(2))
        with pytest.raises(ReopenRequiredError) as consuming:
            [delivery async for delivery in consumer]
        assert producing.value.reason is consuming.value.reason is ReopenReason.SCHEMA_CHANGED


@both_apis
async def test_error_policy_applies_to_a_handler_with_its_own_block(node, api):
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("gated") as producer,
        session.open_consumer("out") as consumer,
    ):

        async def handle(delivery):
            consumer.stop()
            async with delivery:
                raise ValueError

        submission = await producer.submit(rows(1))
        await consumer.run(handle, on_error="reject", max_attempts=1)
        await submission.result(timeout=TIMEOUT_S, check=False)  # A retry would leave it pending.


@both_apis
async def test_long_load_logs_failures_before_it_ends(node, api, caplog, monkeypatch):
    monkeypatch.setitem(api.Producer.load.__globals__, "LOAD_WARNING_INTERVAL_S", 0)

    async def source():
        for number in range(3):
            yield producer.batch(rows(number))
        assert [record.levelname for record in caplog.records] == ["WARNING"]

    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick") as producer,
    ):
        override_reply(node, "SubmitBatchRequest", "Draining")
        assert (await producer.load(source(), ordered=True, check=False)).rows == 2


@pytest.mark.parametrize("call", ["send", "flush", "close"])
@both_apis
async def test_missing_consumer_is_logged_during_the_wait(node, api, call):
    cancel = nervix_ffi.CancelToken()
    handler = logging.Handler()
    handler.emit = lambda record: "ACK TIMEOUT" in record.getMessage() and cancel.trigger()
    brief = re.sub(r"ACK TIMEOUT \w+", "ACK TIMEOUT 50ms", ingestor("brief", "watched"))
    execute(node, "STOP;", brief, "START;")
    async with api.connect(node.uri, domain=DOMAIN) as session:
        producer = await session.open_producer("brief")
        logging.getLogger("nervix_ffi").addHandler(handler)
        try:
            with pytest.raises(nervix_ffi.CancelledError):  # noqa: PT012 - the submit may log too
                if call == "send":
                    await producer.send(rows(1), timeout=TIMEOUT_S, cancel=cancel)
                else:
                    await producer.submit(rows(1))
                    await getattr(producer, call)(timeout=TIMEOUT_S, cancel=cancel)
        finally:
            logging.getLogger("nervix_ffi").removeHandler(handler)
