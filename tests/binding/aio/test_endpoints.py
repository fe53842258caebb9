"""Producer and consumer behaviour that is specific to asyncio, or to mixing it up."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import Future
from functools import partial

import pyarrow as pa
import pytest

from nervix_ffi import aio
from tests.support import DOMAIN, TIMEOUT_S, node_with, wait
from tests.support.endpoints import GRAPH, ids, override_reply, rows

node = node_with(GRAPH)


def run(node, scenario):
    async def main():
        async with (
            aio.connect(node.uri, domain=DOMAIN) as session,
            session.open_producer("quick", credit_batches=2) as producer,
            session.subscribe("quiet") as subscription,
        ):

            async def receive(count):
                return (await subscription.to_arrow(count, timeout=TIMEOUT_S))["id"].to_pylist()

            await scenario(session, producer, receive)

    asyncio.run(main())


def test_blocking_sources_are_read_off_the_loop(node):
    async def scenario(session, producer, receive):
        loop = asyncio.get_running_loop()

        def source():
            loop.call_soon_threadsafe((loop_ran := threading.Event()).set)
            assert loop_ran.wait(TIMEOUT_S)
            yield from rows(1)

        assert (await producer.load(source())).rows == 1
        assert (await producer.send(source())).completed

    run(node, scenario)


def test_cancelled_load_of_a_stalled_source_resumes(node, monkeypatch):
    monkeypatch.setattr("nervix_ffi._native.shutdown.EXIT_FLUSH_TIMEOUT_S", TIMEOUT_S)

    async def source(stall):
        table = pa.Table.from_pylist(rows(2, 3))
        for item in (*rows(0, 1), table.to_reader(), *rows(4)):
            yield item
        if stall:
            await asyncio.Event().wait()
        yield rows(5)[0]

    async def scenario(session, producer, receive):
        async def load():
            with pytest.raises(asyncio.CancelledError) as caught:
                await producer.load(source(stall=True), ordered=True)
            return caught.value.load_result

        task = asyncio.create_task(load())
        assert await receive(5) == [0, 1, 2, 3, 4]
        task.cancel()
        result = await producer.load(source(stall=False), resume=await task)
        assert (result.rows, result.completed, await receive(1)) == (6, True, [5])
        assert len(asyncio.all_tasks()) == 1

    run(node, scenario)


def test_tasks_get_credit_in_order(node):
    async def scenario(session, producer, receive):
        node.control("delay", kind="SubmitBatchRequest", count=2)
        tasks = [asyncio.create_task(producer.send(rows(number))) for number in range(30)]
        assert await receive(2) == [0, 1]
        for task in tasks[2::2]:
            task.cancel()
        await asyncio.wait(tasks[2::2])
        node.control("release")
        assert await receive(14) == [*range(3, 30, 2)]
        await asyncio.gather(tasks[0], *tasks[1::2])

    run(node, scenario)


def test_iterator_survives_a_timeout_and_a_forgotten_await(node):
    async def scenario(session, producer, receive):
        async with session.open_consumer("out") as consumer:
            deliveries = aiter(consumer)
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(deliveries), 0.01)
            node.publish("watched", rows(1))
            async with await anext(deliveries) as delivery:
                delivery.retry().close()
            async with await anext(deliveries) as delivery:
                assert ids(delivery) == [1]
            asyncio.get_running_loop().call_soon(consumer.stop)
            assert await anext(deliveries, None) is None

    run(node, scenario)


def test_wrong_kind_of_handler_or_source_is_refused(node):
    async def coroutine(*_):
        pass

    def generator(*_):
        yield

    async def async_generator(*_):
        yield

    never_run = [generator, async_generator, lambda _: generator(), None]

    async def scenario(session, producer, receive):
        async with session.open_consumer("out") as consumer:
            for handler in (len, *never_run):
                with pytest.raises(TypeError):
                    await consumer.run(handler, on_error="reject", max_attempts=1)

    node.publish("watched", rows(1))
    run(node, scenario)
    with node.connect() as session, session.open_consumer("out") as consumer:
        for handler in (coroutine, partial(coroutine), lambda _: coroutine(), *never_run):
            with pytest.raises(TypeError):
                consumer.run(handler, on_error="reject", max_attempts=1)
        with consumer.next(timeout=TIMEOUT_S) as delivery:
            assert ids(delivery) == [1]
        with session.open_producer("quick") as producer:
            with pytest.raises(TypeError):
                producer.load(async_generator())
            with pytest.raises(TypeError):
                producer.load(rows(1), progress=coroutine)
    assert node.batches() == []


def test_async_source_can_reuse_the_memory_of_a_table(node):
    async def scenario(session, producer, receive):
        memory = bytearray(1)
        column = pa.Array.from_buffers(pa.uint8(), 1, [None, pa.py_buffer(memory)])

        async def source():
            for number in range(20):
                memory[0] = number
                yield pa.table({"id": column})

        await producer.load(source())
        assert sorted(await receive(20)) == list(range(20))

    run(node, scenario)


def test_waiting_readers_share_the_rows_of_one_event(node):
    async def scenario(session, producer, receive):
        async with session.subscribe("quiet") as shared:
            readers = asyncio.gather(anext(shared.rows()), anext(shared.rows()))
            await producer.send(rows(1, 2))
            assert {row["id"] for row in await asyncio.wait_for(readers, TIMEOUT_S)} == {1, 2}

    run(node, scenario)


def test_loop_of_writes_does_not_hold_back_its_batch(node):
    async def scenario(session, producer, receive):
        writer = producer.writer()
        first = await writer.write({"id": 0})
        while await writer.write({"id": 1}) is first:
            threading.Event().wait(0.002)  # Work that never awaits.
            assert writer.stats().pending < 100

    run(node, scenario)


def test_on_failure_can_write_from_other_tasks(node):
    async def scenario(session, producer, receive):
        async def write_again(failed):
            await asyncio.gather(*map(writer.write, failed.rows * 3))

        override_reply(node, "SubmitBatchRequest", "Draining")
        writer = producer.writer(
            batch_rows=1, buffer_batches=1, ordered=True, on_failure=write_again
        )
        await writer.write({"id": 1})
        assert await receive(3) == [1, 1, 1]

    run(node, scenario)


def test_repeated_cancellation_reports_every_writer(node, caplog):
    async def scenario(session, producer, receive):
        gated = await session.open_producer("gated")
        receipts = [await gated.writer(linger=3600).write(row) for row in rows(1, 2, 3)]
        closing = asyncio.create_task(gated.close())
        while not closing.done():  # As in a cancel scope of anyio.
            await asyncio.sleep(0)
            closing.cancel()
        assert sum(hasattr(record, "pending") for record in caplog.records) == 3
        for receipt in receipts:
            assert not (await receipt.result(timeout=TIMEOUT_S, check=False)).completed

    run(node, scenario)


def test_handler_that_returns_a_future_is_not_acknowledged(session):
    with session.open_producer("gated") as producer, session.open_consumer("out") as consumer:
        producer.submit(rows(1))
        with pytest.raises(TypeError):
            consumer.run(lambda _: consumer.stop() or Future())
        consumer.next(timeout=TIMEOUT_S).ack()


def test_in_flight_is_closed_if_the_end_of_its_block_is_cancelled(node, monkeypatch, caplog):
    monkeypatch.setattr("nervix_ffi._native.shutdown.EXIT_FLUSH_TIMEOUT_S", 0.01)

    async def scenario(session, producer, receive):
        node.control("delay", kind="SubmitBatchRequest", when="after")
        batches = aio.InFlight(producer)

        async def block():
            async with batches:
                await batches.submit(rows(1), "held")
                await asyncio.to_thread(wait, node, held=1)
                asyncio.current_task().cancel()

        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(block())
        remaining = [(tag, outcome.result.name) for tag, outcome in batches.poll()]
        node.control("release")
        assert remaining == [("held", "OUTCOME_UNKNOWN")]
        assert caplog.text.count("an InFlight") == 1

    run(node, scenario)
