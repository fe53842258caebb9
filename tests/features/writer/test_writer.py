"""The buffered writer: batching, backpressure, and one reported state for every row."""

from __future__ import annotations

import asyncio
import contextvars
import gc
import itertools
import json
import logging
import os
import sys
import threading
import time
import uuid
import warnings
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import nervix_ffi
from nervix_ffi import aio, errors
from nervix_ffi.enums import Admission, EndpointState, SubmissionResult
from nervix_ffi.records import WriterStats
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    connect,
    count_requests,
    eventually,
    node_with,
    timeouts_paused,
    wait,
)
from tests.support.endpoints import (
    GRAPH,
    count_forbidden_resends,
    execute,
    ids,
    override_reply,
    rows,
    set_exit_flush,
)
from tests.support.programs import program, run_python

node = node_with(GRAPH)

SUBMIT = "SubmitBatchRequest"
NEVER = float("inf")


def states(failures):
    return [(row["id"], batch.outcome.result) for batch in failures for row in batch.rows]


@pytest.mark.usefixtures("each_api")
def test_batch_is_sent_when_full_or_after_linger(node):
    with (
        connect(node) as session,
        session.open_producer("quick") as producer,
        session.subscribe("quiet") as arrived,
    ):
        producer.writer().write({"id": 0})
        assert arrived.to_arrow(1, timeout=TIMEOUT_S)["id"].to_pylist() == [0]
        writer = producer.writer(linger=NEVER, batch_rows=3)
        receipts = [writer.write(row) for row in rows(1, 2, 3, 4)]
        assert arrived.to_arrow(3, timeout=TIMEOUT_S).to_pylist() == rows(1, 2, 3)
        assert (receipts[0].result(timeout=TIMEOUT_S)).completed
        assert receipts[3].outcome is None
        producer.flush(timeout=TIMEOUT_S)
        assert receipts[3].outcome.completed
        writer.write({"id": 5})
    assert writer.stats() == WriterStats(completed=5)
    with pytest.raises(errors.ClosedError):
        writer.write({"id": 6})


@pytest.mark.usefixtures("each_api")
def test_row_waits_for_the_linger_time(node):
    with (
        connect(node) as session,
        session.open_producer("quick") as producer,
        session.subscribe("quiet") as arrived,
    ):
        writer = producer.writer(linger=0.5)
        start = time.monotonic()
        writer.write({"id": 0})
        arrived.next(timeout=TIMEOUT_S)
        assert time.monotonic() - start > 0.45  # A lower bound also holds on a busy machine.


@pytest.mark.usefixtures("each_api")
def test_bad_or_changed_row_affects_no_other(node):
    with (
        connect(node) as session,
        session.open_producer("quick", credit_bytes=4096) as producer,
        session.subscribe("quiet") as arrived,
    ):
        bad = [{}, {"id": -1}, {"id": "1"}, {"id": 1, "other": 1}]
        bad += [{"id": 1, "note": note} for note in ("\ud800", "x" * 4096)]
        good = [{"id": number, "note": "é" * 300 * number} for number in range(len(bad))]
        with producer.writer(linger=NEVER, ordered=True) as writer:
            for good_row, bad_row in zip(good, bad):
                writer.write(row := dict(good_row))
                row.clear()
                with pytest.raises(errors.DataError):
                    writer.write(bad_row)
        assert arrived.to_arrow(len(good), timeout=TIMEOUT_S).to_pylist() == good


@pytest.mark.usefixtures("each_api")
def test_backpressure_and_close_that_times_out(node):
    with (
        connect(node) as session,
        session.open_producer("gated") as producer,
        session.open_consumer("out") as consumer,
    ):
        failures = []
        writer = producer.writer(
            batch_rows=1, buffer_batches=1, ordered=True, on_failure=failures.append
        )
        for row in rows(0, 1):
            writer.write(row, timeout=TIMEOUT_S)
        with pytest.raises(errors.DeadlineError):
            writer.write({"id": 99}, timeout=0.05)
        consumer.next(timeout=TIMEOUT_S).ack()
        writer.write({"id": 2}, timeout=TIMEOUT_S)
        with consumer.next(timeout=TIMEOUT_S) as delivery:
            assert ids(delivery) == [1]
            with pytest.raises(errors.DeadlineError):
                writer.close(timeout=0)
    unknown, not_admitted = SubmissionResult.OUTCOME_UNKNOWN, SubmissionResult.NOT_ADMITTED
    assert states(failures) == [(1, unknown), (2, not_admitted)]
    assert writer.stats() == WriterStats(completed=1, unknown=1, not_admitted=1)


@pytest.mark.usefixtures("each_api")
def test_slow_batch_does_not_delay_later_receipts(node):
    with (
        connect(node) as session,
        session.open_producer("quick") as producer,
    ):
        node.control("delay", kind=SUBMIT, count=1)
        writer = producer.writer(batch_rows=1)
        slow, fast = [writer.write(row) for row in rows(0, 1)]
        fast.result(timeout=TIMEOUT_S)
        with pytest.raises(errors.DeadlineError):
            slow.result(timeout=0)
        node.control("release")


@pytest.mark.usefixtures("each_api")
def test_unhandled_failures_raise_once(node):
    with (
        connect(node) as session,
        session.open_producer("quick") as producer,
    ):

        def wait_for_itself(_):
            return writer.flush()  # Under asyncio, the writer awaits the result.

        for number, callback in enumerate([None, lambda _: 1 / 0, wait_for_itself]):
            writer = producer.writer(on_failure=callback)
            override_reply(node, SUBMIT, "OwnerLost")
            receipt = writer.write(*rows(number))
            with pytest.raises(errors.OutcomeUnknown):
                receipt.result(timeout=TIMEOUT_S)
            with pytest.raises(errors.OutcomeUnknown) as caught:
                (producer if callback else writer).flush(timeout=TIMEOUT_S)
            assert [batch.rows for batch in caught.value.failed_rows] == [rows(number)]
            writer.close()
    assert count_forbidden_resends(node) == 0


@pytest.mark.usefixtures("each_api")
def test_callback_can_write_to_a_full_buffer(node):
    def retry(failure):
        return writer.write({"id": failure.rows[0]["id"] + 100})

    with (
        connect(node) as session,
        session.open_producer("quick") as producer,
    ):
        writer = producer.writer(batch_rows=1, buffer_batches=1, ordered=True, on_failure=retry)
        override_reply(node, SUBMIT, "Draining")
        for row in rows(0, 1, 2):
            writer.write(row, timeout=TIMEOUT_S)
    assert writer.stats() == WriterStats(completed=3, not_admitted=1)


@pytest.mark.usefixtures("each_api")
def test_block_that_raises_flushes_and_warns(node, caplog, monkeypatch):
    set_exit_flush(monkeypatch, TIMEOUT_S)
    with connect(node) as session:
        override_reply(node, SUBMIT, "Draining")
        with pytest.raises(KeyError), session.open_producer("quick") as producer:  # noqa: PT012
            writer = producer.writer(linger=NEVER, batch_rows=2)
            for row in rows(0, 1, 2):
                writer.write(row)
            raise KeyError
    (record,) = [record for record in caplog.records if hasattr(record, "completed")]
    assert (record.completed, record.not_admitted) == (1, 2)


@pytest.mark.usefixtures("each_api")
@pytest.mark.parametrize("checkpoint", ["flush", "close"])
@pytest.mark.parametrize("writer_is", ["kept", "collected", "handled", "flushed"])
def test_producer_raises_for_rows_that_a_writer_gave_up(node, checkpoint, writer_is):
    with connect(node) as session, session.open_producer("quick") as producer:
        node.control("suspend", domain=DOMAIN, ingestor="quick")
        eventually(lambda: producer.admission != Admission.OPEN)
        writer = producer.writer(on_failure=[].append if writer_is == "handled" else None)
        writer.write(*rows(1))
        with pytest.raises(errors.DeadlineError) as timeout:
            writer.close(timeout=0)
        assert "buffered" not in str(timeout.value)
        if writer_is == "flushed":
            with pytest.raises(errors.NotAdmitted):
                writer.flush()
        elif writer_is == "collected":
            del writer, timeout
            gc.collect()
        if writer_is in ("kept", "collected"):
            with pytest.raises(errors.NotAdmitted) as raised:
                getattr(producer, checkpoint)(timeout=TIMEOUT_S)
            assert [failed.rows for failed in raised.value.failed_rows] == [rows(1)]
        getattr(producer, checkpoint)(timeout=TIMEOUT_S)
        assert session.stats()["batches_failed"] == 1


def test_close_waits_for_a_batch_that_the_callback_submits(node, session):
    def resend(failure):
        override_reply(node, SUBMIT, "Busy", count=3)  # Closing would refuse it between two tries.
        resent.append(producer.submit(failure.rows))

    resent = []
    producer = session.open_producer("quick")
    producer.writer(on_failure=resend, linger=NEVER).write(*rows(1))
    override_reply(node, SUBMIT, "Draining")
    producer.close(timeout=TIMEOUT_S)
    assert [submission.outcome.completed for submission in resent] == [True]


def test_write_does_not_wait_for_ever_on_a_writer_that_takes_the_retries(node, session):
    def retry(failure):
        for row in failure.rows:
            retries.write(row)

    with session.open_producer("quick") as producer:
        retries = producer.writer(batch_rows=1, buffer_batches=1, on_failure=retry)
        writer = producer.writer(batch_rows=1, on_failure=retry)
        override_reply(node, SUBMIT, "Draining", count=100)
        for row in rows(*range(40)):
            writer.write(row, timeout=TIMEOUT_S)
        while writer.stats().completed + retries.stats().completed < 40:
            with suppress(errors.BatchFailed):
                producer.flush(timeout=TIMEOUT_S)


def test_log_is_forwarded_while_a_write_waits(node, session, monkeypatch):
    def on_record(record):
        if "lost the connection" in record.getMessage():
            cancel.trigger()

    cancel = nervix_ffi.CancelToken()
    producer = session.open_producer("quick")
    writer = producer.writer(batch_rows=1, buffer_batches=1, on_failure=[].append)
    node.control("suspend", domain=DOMAIN, ingestor="quick")
    eventually(lambda: producer.admission != Admission.OPEN)
    writer.write(*rows(1))
    monkeypatch.setattr(logging.getLogger("nervix_ffi"), "filters", [on_record])
    with timeouts_paused(lambda: [node.control("cut")]), pytest.raises(errors.CancelledError):
        writer.write(*rows(2), timeout=TIMEOUT_S, cancel=cancel)


@pytest.mark.usefixtures("each_api")
def test_stopped_domain_ends_the_writer(node):
    with (
        connect(node) as session,
        session.open_producer("quick") as producer,
    ):
        failures = []
        writer = producer.writer(on_failure=failures.append)
        execute(node, "STOP;")
        with pytest.raises(errors.ReopenRequiredError) as caught:  # noqa: PT012
            for number in range(1000):
                writer.write({"id": number}).result(check=False, timeout=TIMEOUT_S)
        assert caught.value.reason is not None
        writer.close()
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
def test_eight_writers_while_connections_are_cut(node, session, sharers, ordered):
    count = 2000
    failures = []
    receipts = {}
    options = {
        "batch_rows": 25,
        "buffer_batches": 2,
        "ordered": ordered,
        "on_failure": failures.append,
    }

    def numbers(first):
        for number in range(first + 8, count, 8):
            if number // 8 == 30 * first + 1:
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
                # These complete before the first cut. The cuts may hit all the others.
                receipts.update({number: writer.write({"id": number}) for number in range(8)})
                writer.flush(timeout=TIMEOUT_S)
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
            receipts.update({number: await writer.write({"id": number}) for number in range(8)})
            await writer.flush(timeout=TIMEOUT_S)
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


@pytest.mark.usefixtures("each_api")
def test_producer_raises_the_failures_of_all_writers_together(node):
    with connect(node) as session:
        producer = session.open_producer("quick")
        for row in rows(1, 2):
            override_reply(node, SUBMIT, "Draining")
            producer.writer().write(row).result(check=False)
        override_reply(node, SUBMIT, "Draining")
        producer.submit(rows(3))
        with pytest.raises(errors.BatchFailed) as raised:
            producer.close()
        assert dict(states(raised.value.failed_rows)).keys() == {1, 2}
        assert len(raised.value.submissions) == 1


@pytest.mark.parametrize("flushed", ["writer", "producer"])
def test_every_flush_that_waited_for_a_failed_batch_raises(node, flushed):
    async def main():
        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.open_producer("quick") as producer,
        ):
            writer = producer.writer(linger=NEVER)
            node.control("drop_reply", kind=SUBMIT)
            await writer.write(*rows(1))
            flush = (writer if flushed == "writer" else producer).flush
            cancelled, *flushes = [asyncio.create_task(flush()) for _ in range(3)]
            await asyncio.sleep(0)
            cancelled.cancel()
            wait(node, batches=1)
            node.control("cut")
            return await asyncio.gather(*flushes, return_exceptions=True)

    for error in asyncio.run(main()):
        assert [failure.rows for failure in error.failed_rows] == [rows(1)]


def test_tasks_that_write_and_flush_share_batches(node):
    async def main():
        async def request(row):
            await writer.write(row)
            await writer.flush(timeout=TIMEOUT_S)

        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.open_producer("quick", credit_batches=1) as producer,
        ):
            writer = producer.writer(linger=NEVER)
            node.control("delay", kind=SUBMIT, count=1)
            requests = asyncio.gather(*map(request, rows(*range(50))))
            while writer.stats().pending < 50:
                await asyncio.sleep(0)
            wait(node, held=1)
            node.control("release")
            await requests

    asyncio.run(main())
    assert count_requests(node, SUBMIT) == 2


@pytest.mark.usefixtures("each_api")
@pytest.mark.parametrize("flushed", ["writer", "producer"])
@pytest.mark.parametrize("refusals", [1, 2])
def test_flush_waits_for_one_round_of_retries(node, flushed, refusals):
    def retry(failure):
        return writer.write(*failure.rows)

    with connect(node) as session, session.open_producer("quick") as producer:
        writer = producer.writer(linger=NEVER, on_failure=retry)
        flush = (writer if flushed == "writer" else producer).flush
        override_reply(node, SUBMIT, "Draining", count=refusals)
        writer.write(*rows(1))
        if refusals == 1:
            flush(timeout=TIMEOUT_S)
            assert writer.stats() == WriterStats(completed=1, not_admitted=1)
        else:
            with pytest.raises(errors.NotAdmitted) as raised:
                flush(timeout=TIMEOUT_S)
            assert [failure.rows for failure in raised.value.failed_rows] == [rows(1)]
    assert writer.stats() == WriterStats(completed=1, not_admitted=refusals)


@pytest.mark.usefixtures("each_api")
@pytest.mark.parametrize("refusals", [1, 101])
@pytest.mark.parametrize("sender", ["submit", "writer", "both"])
def test_error_has_the_class_of_the_least_certain_batch(node, sender, refusals):
    numbers = range(refusals + 2)
    with connect(node) as session:
        producer = session.open_producer("quick", credit_batches=1)
        writer = producer.writer(batch_rows=1)
        override_reply(node, SUBMIT, "Draining", count=refusals)

        def send(number):
            if number >= refusals:
                wait(node, batches=number)
                override_reply(node, SUBMIT, "OwnerLost" if number == refusals else "AckTimedOut")
            return rows(number)

        for number in numbers:
            if sender == "writer" or (sender == "both" and number >= refusals):
                writer.write(*send(number))
            else:
                producer.submit(send(number))
        with pytest.raises(errors.OutcomeUnknown) as raised:
            (writer if sender == "writer" else producer).close(timeout=TIMEOUT_S)
        assert raised.value.count == len(numbers)
        assert raised.value.outcome.result == SubmissionResult.OUTCOME_UNKNOWN


@pytest.mark.usefixtures("each_api")
@pytest.mark.parametrize("closed", ["writer", "producer"])
def test_close_inside_the_callback_gives_up_the_rows(node, caplog, closed):
    failures = []

    def close(failure):
        failures.append(failure)
        return (writer if closed == "writer" else producer).close()

    with connect(node) as session, session.open_producer("quick") as producer:
        writer = producer.writer(linger=NEVER, batch_rows=2, on_failure=close)
        node.control("drop_reply", kind=SUBMIT)
        for row in rows(0, 1, 2):
            writer.write(row)
        wait(node, batches=1)
        node.control("cut")
        eventually(lambda: writer.stats().unknown == 2)
        with suppress(errors.ClosedError):
            while True:
                writer.poll(TIMEOUT_S)
        eventually(lambda: len(failures) == 2)
    unknown, not_admitted = SubmissionResult.OUTCOME_UNKNOWN, SubmissionResult.NOT_ADMITTED
    assert states(failures) == [(0, unknown), (1, unknown), (2, not_admitted)]
    assert "was closed with unfinished rows" in caplog.text
    assert "on_failure raised" not in caplog.text


@pytest.mark.usefixtures("each_api")
@pytest.mark.parametrize("row", [{"id": 2}, {"id": 2, "note": uuid.UUID(int=1)}])
def test_every_write_checks_its_token_and_timeout(node, row):
    triggered = nervix_ffi.CancelToken()
    triggered.trigger()
    with connect(node) as session, session.open_producer("quick") as producer:
        writer = producer.writer(linger=NEVER)
        for _ in range(2):  # Before and after the batch has begun.
            with pytest.raises(errors.CancelledError):
                writer.write(row, cancel=triggered)
            with pytest.raises(errors.DeadlineError):
                writer.write(row, cancel=nervix_ffi.CancelToken(0))
            with pytest.raises(errors.InvalidArgumentError):
                writer.write(row, timeout=-1)
            writer.write(row, timeout=0)
    assert writer.stats() == WriterStats(completed=2)


NEXT_CALLS = {
    "write": lambda writer: writer.write({"id": 2}),
    "poll": lambda writer: writer.poll(),
    "flush": lambda writer: writer.flush(),
    "submit": lambda writer: writer.producer.submit(rows(2)),
    "pending": lambda writer: writer.producer.pending(),
}


@pytest.mark.parametrize("call", NEXT_CALLS)
def test_idle_program_hears_of_a_failure_in_its_next_call(node, session, call):
    threads = []
    with session.open_producer("quick") as producer:
        writer = producer.writer(on_failure=lambda _: threads.append(threading.current_thread()))
        override_reply(node, SUBMIT, "Draining")
        eventually(writer.write({"id": 1}).done)
        assert threads == []
        NEXT_CALLS[call](writer)
        assert threads == [threading.current_thread()]


@pytest.mark.parametrize("call", ["poll", "result"])
def test_waiting_call_reports_a_failure_at_once(node, session, call):
    cancel = nervix_ffi.CancelToken(TIMEOUT_S)
    with session.open_producer("gated") as producer, session.open_consumer("out") as consumer:
        writer = producer.writer(linger=0.1, on_failure=lambda _: cancel.trigger())
        assert writer.poll() == []
        override_reply(node, SUBMIT, "Draining", nth=1 if call == "poll" else 2)
        if call == "poll":
            writer.write({"id": 1})
            failures = writer.poll(None, cancel=cancel)
            assert states(failures) == [(1, SubmissionResult.NOT_ADMITTED)]
        else:
            held = producer.submit(rows(2))
            writer.write({"id": 1})
            with pytest.raises(errors.CancelledError):
                held.result(cancel=cancel)
            consumer.next(timeout=TIMEOUT_S).ack()
    with pytest.raises(errors.ClosedError):
        writer.poll()


@pytest.mark.usefixtures("each_api")
def test_poll_returns_failures_without_handling_them(node):
    with connect(node) as session, session.open_producer("quick") as producer:
        writer = producer.writer(linger=0.1)
        override_reply(node, SUBMIT, "Draining")
        writer.write({"id": 1})
        failures = writer.poll(TIMEOUT_S)
        assert states(failures) == [(1, SubmissionResult.NOT_ADMITTED)]
        assert writer.poll() == []
        with pytest.raises(errors.NotAdmitted) as caught:
            writer.flush()
        assert caught.value.failed_rows == tuple(failures)


def test_producer_flush_reports_for_one_writer_while_it_waits_for_another(node, session):
    cancel = nervix_ffi.CancelToken(TIMEOUT_S)
    with session.open_producer("gated") as producer, session.open_consumer("out") as consumer:
        options = {"linger": NEVER, "on_failure": lambda _: cancel.trigger()}
        first, second = producer.writer(**options), producer.writer(**options)
        override_reply(node, SUBMIT, "Draining", nth=2)
        first.write({"id": 1})
        second.write({"id": 2})
        with pytest.raises(errors.CancelledError):
            producer.flush(cancel=cancel)
        consumer.next(timeout=TIMEOUT_S).ack()


@pytest.mark.parametrize("kind", ["plain", "async"])
def test_idle_loop_reports_in_the_context_of_the_writer(node, kind):
    tenant = contextvars.ContextVar("tenant")

    async def main():
        def record(_):
            seen.put_nowait(tenant.get())

        async def record_later(failure):
            await asyncio.sleep(0)
            record(failure)

        seen = asyncio.Queue()
        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.open_producer("quick") as producer,
        ):
            tenant.set("creator")
            writer = producer.writer(on_failure=record if kind == "plain" else record_later)
            tenant.set("request")
            for number in range(2):
                override_reply(node, SUBMIT, "Draining")
                await writer.write({"id": number})
                assert asyncio.all_tasks() == {asyncio.current_task()}
                assert await asyncio.wait_for(seen.get(), TIMEOUT_S) == "creator"
                await writer.flush(timeout=TIMEOUT_S)

    asyncio.run(main())


def test_failure_of_a_cancelled_callback_is_unhandled(node):
    async def main():
        async def hang(_):
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.open_producer("quick") as producer,
        ):
            writer = producer.writer(on_failure=hang)
            override_reply(node, SUBMIT, "Draining")
            await writer.write({"id": 1})
            with pytest.raises(errors.NotAdmitted):
                await writer.flush(timeout=TIMEOUT_S)

    asyncio.run(main())


def test_slow_async_callback_causes_backpressure(node):
    async def main():
        release = asyncio.Event()
        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.open_producer("quick") as producer,
        ):
            writer = producer.writer(buffer_batches=1, on_failure=lambda _: release.wait())
            override_reply(node, SUBMIT, "Draining", count=2)
            for row in rows(1, 2):
                await (await writer.write(row)).result(check=False, timeout=TIMEOUT_S)
            with pytest.raises(errors.DeadlineError):
                await writer.write({"id": 3}, timeout=0)
            release.set()
            await writer.write({"id": 4}, timeout=TIMEOUT_S)

    asyncio.run(main())


def test_callback_and_log_handler_can_write_and_report_nothing(node, session):
    calls = []

    def write_inside(number):
        calls.append("enter")
        writer.write({"id": number}, timeout=0)
        calls.append("leave")

    def fail(_):
        write_inside(10)
        raise KeyError

    handler = logging.Handler()
    handler.emit = lambda _: write_inside(11)
    with session.open_producer("quick") as producer:
        writer = producer.writer(batch_rows=1, buffer_batches=2, on_failure=fail)
        node.control("drop_reply", kind=SUBMIT, count=2)
        receipts = [writer.write(row) for row in rows(1, 2)]
        wait(node, batches=2)
        node.control("cut")
        eventually(lambda: all(receipt.done() for receipt in receipts))
        session.execute("SHOW CLUSTER STATUS;")  # Logs the outage.
        logging.getLogger("nervix_ffi").addHandler(handler)
        try:
            with pytest.raises(errors.OutcomeUnknown):
                writer.close(timeout=TIMEOUT_S)
        finally:
            logging.getLogger("nervix_ffi").removeHandler(handler)
    assert calls == ["enter", "leave"] * 5  # Two callbacks, their errors, and one warning.
    assert writer.stats() == WriterStats(completed=5, unknown=2)


@pytest.mark.usefixtures("each_api")
def test_rows_wait_for_start_with_reopen(node):
    with (
        connect(node) as session,
        session.open_producer("quick", reopen=True) as producer,
        producer.writer() as writer,
    ):
        execute(node, "STOP;")
        eventually(lambda: producer.state == EndpointState.REOPEN_REQUIRED)
        receipt = writer.write({"id": 1})
        wait(node, frames={"in": {"OpenIngestorRequest": 2}})
        execute(node, "START;")
        assert receipt.result(timeout=TIMEOUT_S).completed
        assert producer.send(rows(2), timeout=TIMEOUT_S).completed


@pytest.mark.parametrize("handler", ["raises", "writes"])
def test_signal_handler_at_every_point(node, session, handler):
    """Every row is buffered once or not at all, and every failure is reported."""
    numbers = itertools.count()
    accepted = set()
    reported = []

    def write():
        number = next(numbers)
        writer.write({"id": number}, timeout=TIMEOUT_S)
        accepted.add(number)

    def run_handler(frame, event, argument):
        if event in ("call", "c_return") and next(points) == point:
            sys.setprofile(None)
            reached.append(point)
            if handler == "raises":
                raise KeyboardInterrupt
            write()

    with session.open_producer("quick") as producer, session.subscribe("quiet") as subscription:
        writer = producer.writer(linger=NEVER, on_failure=reported.append)
        reached = []
        for point in itertools.count():
            override_reply(node, SUBMIT, "Draining")
            write()
            writer._reporter.begin_flush()  # Sends the row, and leaves its failure unreported.
            eventually(lambda: not writer.stats().pending)
            points = itertools.count()
            interruption = None
            try:
                sys.setprofile(run_handler)
                write()
                write()
                writer.flush(timeout=TIMEOUT_S)
            except KeyboardInterrupt as error:
                interruption = error  # Its traceback keeps the interrupted frames alive.
            finally:
                sys.setprofile(None)
            try:
                writer.flush(timeout=TIMEOUT_S)
            except errors.NotAdmitted as error:
                assert interruption is not None
                reported += error.failed_rows
            if point not in reached:
                break
        stats = writer.stats()
        arrived = subscription.to_arrow(stats.completed, timeout=TIMEOUT_S)["id"].to_pylist()
    failed = {number for number, _ in states(reported)}
    assert point > 50
    assert len(failed) == stats.not_admitted == point + 1
    assert len(arrived) == len(set(arrived) - failed) == stats.completed
    assert accepted <= set(arrived) | failed


@pytest.mark.unix
def test_eight_threads_with_cuts_signals_and_forks(node, session):
    with session.subscribe("quiet") as subscription, ThreadPoolExecutor(1) as pool:

        def receive():
            ids = (row["id"] for row in subscription.rows())
            return list(itertools.takewhile(lambda number: number != 2**63, ids))

        receiving = pool.submit(receive)
        for nth, when in zip((3, 11, 23, 37), ("before", "after", "before", "after")):
            node.control("cut", direction="in", kind=SUBMIT, nth=nth, when=when, how="abort")
        try:
            result = run_python(program("features/writer/write_in_turmoil"), node.uri)
        finally:
            node.publish("quiet", rows(2**63))
        arrived = receiving.result()
    assert result.returncode == 0, result.stderr
    report = json.loads(result.stdout)
    completed, unknown = set(report["COMPLETED"]), set(report["OUTCOME_UNKNOWN"])
    assert completed
    assert unknown
    assert completed <= set(arrived) <= completed | unknown
    assert len(arrived) == len(set(arrived))
    assert count_forbidden_resends(node) == 0


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_exit_sends_buffered_and_later_rows(node, session, api):
    with session.subscribe("quiet") as subscription:
        result = run_python(program("features/writer/exit_with_rows"), node.uri, api, "quick")
        assert (result.returncode, result.stdout, result.stderr) == (0, "", "")
        assert subscription.to_arrow(3, timeout=TIMEOUT_S)["id"].to_pylist() == [1, 2, 3]


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_exit_reports_what_it_cannot_confirm(node, api):
    result = run_python(program("features/writer/exit_with_rows"), node.uri, api, "gated")
    assert result.stdout.splitlines() == ["OUTCOME_UNKNOWN [1]", "refused 2", "refused 3"]
    assert "still open at exit with unfinished rows" in result.stderr


def test_exit_refuses_rows_that_a_callback_moves_to_another_writer(node):
    result = run_python(program("features/writer/exit_with_spare_writer"), node.uri)
    assert "ClosedError" in result.stderr
    assert "still open at exit with unfinished rows" in result.stderr
