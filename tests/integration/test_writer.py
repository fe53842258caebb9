"""The buffered writer: batching, backpressure, and one reported state for every row."""

from __future__ import annotations

import asyncio
import gc
import os
import threading
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from nervix_ffi import WriterStats, aio, errors
from nervix_ffi.enums import SubmissionResult
from tests.support import DOMAIN, TIMEOUT_S, node_with
from tests.support.both_apis import both_apis
from tests.support.endpoints import (
    GRAPH,
    count_forbidden_resends,
    execute,
    ids,
    override_reply,
    rows,
)

node = node_with(GRAPH)

SUBMIT = "SubmitBatchRequest"
NEVER = float("inf")


def states(failures):
    return [(row["id"], batch.outcome.result) for batch in failures for row in batch.rows]


@both_apis
async def test_batch_is_sent_when_full_or_after_linger(node, api):
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick") as producer,
        session.subscribe("quiet") as arrived,
    ):
        await producer.writer().write({"id": 0})
        assert (await arrived.to_arrow(1, timeout=TIMEOUT_S))["id"].to_pylist() == [0]
        writer = producer.writer(linger=NEVER, batch_rows=3)
        receipts = [await writer.write(row) for row in rows(1, 2, 3, 4)]
        assert (await arrived.to_arrow(3, timeout=TIMEOUT_S)).to_pylist() == rows(1, 2, 3)
        assert (await receipts[0].result(timeout=TIMEOUT_S)).completed
        assert receipts[3].outcome is None
        await producer.flush(timeout=TIMEOUT_S)
        assert receipts[3].outcome.completed
        await writer.write({"id": 5})
    assert writer.stats() == WriterStats(completed=5)
    with pytest.raises(errors.ClosedError):
        await writer.write({"id": 6})


@both_apis
async def test_bad_or_changed_row_affects_no_other(node, api):
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick", credit_bytes=4096) as producer,
        session.subscribe("quiet") as arrived,
    ):
        bad = [{}, {"id": -1}, {"id": "1"}, {"id": 1, "other": 1}]
        bad += [{"id": 1, "note": note} for note in ("\ud800", "x" * 4096)]
        good = [{"id": number, "note": "é" * 300 * number} for number in range(len(bad))]
        async with producer.writer(linger=NEVER, ordered=True) as writer:
            for good_row, bad_row in zip(good, bad):
                await writer.write(row := dict(good_row))
                row.clear()
                with pytest.raises(errors.DataError):
                    await writer.write(bad_row)
        assert (await arrived.to_arrow(len(good), timeout=TIMEOUT_S)).to_pylist() == good


@both_apis
async def test_backpressure_and_close_that_times_out(node, api):
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("gated") as producer,
        session.open_consumer("out") as consumer,
    ):
        failures = []
        writer = producer.writer(
            batch_rows=1, buffer_batches=1, ordered=True, on_failure=failures.append
        )
        for row in rows(0, 1):
            await writer.write(row, timeout=TIMEOUT_S)
        with pytest.raises(errors.DeadlineError):
            await writer.write({"id": 99}, timeout=0.05)
        await (await consumer.next(timeout=TIMEOUT_S)).ack()
        await writer.write({"id": 2}, timeout=TIMEOUT_S)
        async with await consumer.next(timeout=TIMEOUT_S) as delivery:
            assert ids(delivery) == [1]
            with pytest.raises(errors.DeadlineError):
                await writer.close(timeout=0)
    unknown, not_admitted = SubmissionResult.OUTCOME_UNKNOWN, SubmissionResult.NOT_ADMITTED
    assert states(failures) == [(1, unknown), (2, not_admitted)]
    assert writer.stats() == WriterStats(completed=1, unknown=1, not_admitted=1)


@both_apis
async def test_slow_batch_does_not_delay_later_receipts(node, api):
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick") as producer,
    ):
        node.control("delay", kind=SUBMIT, count=1)
        writer = producer.writer(batch_rows=1)
        slow, fast = [await writer.write(row) for row in rows(0, 1)]
        await fast.result(timeout=TIMEOUT_S)
        with pytest.raises(errors.DeadlineError):
            await slow.result(timeout=0)
        node.control("release")


@both_apis
async def test_unhandled_failures_raise_once(node, api):
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick") as producer,
    ):

        async def wait_for_itself(_):
            await writer.flush()

        for number, callback in enumerate([None, lambda _: 1 / 0, wait_for_itself]):
            writer = producer.writer(on_failure=callback)
            override_reply(node, SUBMIT, "OwnerLost")
            receipt = await writer.write(*rows(number))
            with pytest.raises(errors.OutcomeUnknown):
                await receipt.result(timeout=TIMEOUT_S)
            with pytest.raises(errors.OutcomeUnknown) as caught:
                await (producer if callback else writer).flush(timeout=TIMEOUT_S)
            assert [batch.rows for batch in caught.value.failed_rows] == [rows(number)]
            await writer.close()
    assert count_forbidden_resends(node) == 0


@both_apis
async def test_callback_can_write_to_a_full_buffer(node, api):
    async def retry(failure):
        await writer.write({"id": failure.rows[0]["id"] + 100})

    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick") as producer,
    ):
        writer = producer.writer(batch_rows=1, buffer_batches=1, ordered=True, on_failure=retry)
        override_reply(node, SUBMIT, "Draining")
        for row in rows(0, 1, 2):
            await writer.write(row, timeout=TIMEOUT_S)
    assert writer.stats() == WriterStats(completed=3, not_admitted=1)


@both_apis
async def test_block_that_raises_flushes_and_warns(node, api, caplog, monkeypatch):
    monkeypatch.setattr("nervix_ffi._runtime.shutdown.EXIT_FLUSH_TIMEOUT_S", TIMEOUT_S)
    async with api.connect(node.uri, domain=DOMAIN) as session:
        override_reply(node, SUBMIT, "Draining")
        with pytest.raises(KeyError):  # noqa: PT012
            async with session.open_producer("quick") as producer:
                writer = producer.writer(linger=NEVER, batch_rows=2)
                for row in rows(0, 1, 2):
                    await writer.write(row)
                raise KeyError
    (record,) = [record for record in caplog.records if hasattr(record, "completed")]
    assert (record.completed, record.not_admitted) == (1, 2)


@both_apis
async def test_stopped_domain_ends_the_writer(node, api):
    async with (
        api.connect(node.uri, domain=DOMAIN) as session,
        session.open_producer("quick") as producer,
    ):
        failures = []
        writer = producer.writer(on_failure=failures.append)
        execute(node, "STOP;")
        with pytest.raises(errors.ReopenRequiredError) as caught:  # noqa: PT012
            for number in range(1000):
                await (await writer.write({"id": number})).result(check=False, timeout=TIMEOUT_S)
        assert caught.value.reason is not None
        await writer.close()
        assert states(failures) == [(n, SubmissionResult.NOT_ADMITTED) for n in range(number)]


def test_rows_left_at_the_end_of_the_loop_warn(node, caplog):
    async def main():
        async with aio.connect(node.uri, domain=DOMAIN) as session:
            await (await session.open_producer("quick")).writer(linger=NEVER).write({"id": 1})

    asyncio.run(main())
    gc.collect()
    assert [record.pending for record in caplog.records if hasattr(record, "pending")] == [1]


@pytest.mark.unix
def test_forked_child_cannot_write(session):
    with session.open_producer("quick") as producer, producer.writer(linger=NEVER) as writer:
        writer.write({"id": 1})
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # The process has threads.
            pid = os.fork()
        if pid == 0:
            try:
                writer.write({"id": 2})
            except errors.ClosedError:
                os._exit(writer.stats().pending)
            finally:
                os._exit(1)
        assert os.waitpid(pid, 0)[1] == 0
    assert writer.stats() == WriterStats(completed=1)


@pytest.mark.parametrize("ordered", [False, True])
@pytest.mark.parametrize("sharers", ["threads", "tasks"])
def test_eight_writers_while_connections_are_cut(node, session, sharers, ordered, monkeypatch):
    count, failures, receipts = 2000, [], {}
    options = {
        "batch_rows": 25,
        "buffer_batches": 2,
        "ordered": ordered,
        "on_failure": failures.append,
    }
    for module in ("nervix_ffi._sync.writer", "nervix_ffi.aio._writer"):
        monkeypatch.setattr(f"{module}.IDLE_TIMEOUT_S", 0.001)  # Workers retire and restart.

    def numbers(first):
        for number in range(first, count, 8):
            if number // 8 == 30 * first:
                when = "before" if first % 2 else "after"
                node.control("cut", direction="in", kind=SUBMIT, when=when, how="abort")
            yield number

    def run_threads():
        def write(first):
            start.wait(TIMEOUT_S)
            for number in numbers(first):
                receipts[number] = writer.write({"id": number}, timeout=TIMEOUT_S)

        start = threading.Barrier(8)
        with node.connect() as other, other.open_producer("quick") as producer:
            with producer.writer(**options) as writer, ThreadPoolExecutor(8) as pool:
                list(pool.map(write, range(8)))
            return writer.stats()

    async def run_tasks():
        async def write(first):
            for number in numbers(first):
                receipts[number] = await writer.write({"id": number}, timeout=TIMEOUT_S)

        async with (
            aio.connect(node.uri, domain=DOMAIN) as other,
            other.open_producer("quick") as producer,
            producer.writer(**options) as writer,
        ):
            await asyncio.gather(*map(write, range(8)))
        return writer.stats()

    def receive(subscription):
        arrived = []
        while count not in arrived[-1:]:
            arrived += [row["id"] for row in subscription.next(timeout=TIMEOUT_S).rows()]
        return arrived[:-1]

    with session.subscribe("quiet") as subscription, ThreadPoolExecutor(1) as reader:
        receiving = reader.submit(receive, subscription)
        stats = run_threads() if sharers == "threads" else asyncio.run(run_tasks())
        node.publish("quiet", rows(count))
        arrived = receiving.result()

    results = {number: receipt.outcome.result for number, receipt in receipts.items()}
    completed = {number for number in range(count) if receipts[number].outcome.completed}
    unknown = {n for n in results if results[n] == SubmissionResult.OUTCOME_UNKNOWN}
    assert completed
    assert unknown
    assert Counter(states(failures)) == {(n, results[n]): 1 for n in results.keys() - completed}
    assert stats == WriterStats(
        completed=len(completed),
        unknown=len(unknown),
        not_admitted=count - len(completed | unknown),
    )
    assert completed <= set(arrived) <= completed | unknown
    assert len(arrived) == len(set(arrived))
    assert count_forbidden_resends(node) == 0
    if ordered:
        for first in range(8):
            own = [number for number in arrived if number % 8 == first and number in completed]
            assert own == sorted(own)


@both_apis
async def test_producer_raises_the_failures_of_all_writers_together(node, api):
    async with api.connect(node.uri, domain=DOMAIN) as session:
        producer = await session.open_producer("quick")
        for row in rows(1, 2):
            override_reply(node, SUBMIT, "Draining")
            await (await producer.writer().write(row)).result(check=False)
        override_reply(node, SUBMIT, "Draining")
        await producer.submit(rows(3))
        with pytest.raises(errors.BatchFailed) as raised:
            await producer.close()
        assert dict(states(raised.value.failed_rows)).keys() == {1, 2}
        assert len(raised.value.submissions) == 1
