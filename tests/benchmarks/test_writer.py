"""Single events through the buffered writer, against confluent-kafka and NATS JetStream."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from nervix_ffi import BatchFailed
from tests.benchmarks.jetstream import jetstream
from tests.benchmarks.support import timed
from tests.support import TIMEOUT_S, node_with
from tests.support.endpoints import emitter, ingestor, override_reply

LINGER_S = 0.005
BATCHING = "BATCH MAX MESSAGES 2000 MAX SIZE 1MiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG"

node = node_with(f"""
    CREATE UNPACED DOMAIN lab; USE lab;
    CREATE SCHEMA row (id U64, score F64, page STRING, who STRING OPTIONAL, known BOOL);
    CREATE RELAY quiet SCHEMA row UNBRANCHED;
    CREATE RELAY watched SCHEMA row UNBRANCHED;
    {ingestor("quick", "quiet")}
    {ingestor("gated", "watched")}
    {emitter("out", "watched", tail=BATCHING)}
    START;
""")


@pytest.fixture
def events():
    names = ["u17", None, None]
    return [
        {"id": n, "score": n / 7, "page": f"/p/{n}", "who": names[n % 3], "known": n % 2 == 0}
        for n in range(50_000)
    ]


@pytest.fixture
def writer(session):
    with session.open_producer("quick") as producer:
        yield producer.writer(linger=LINGER_S)


def write_all(writer, events):
    for event in events:
        writer.write(event)
    writer.flush(timeout=TIMEOUT_S)


def test_write_until_confirmed(compare, writer, events):
    kafka = pytest.importorskip("confluent_kafka", reason="pip install -e '.[benchmarks]'")
    orjson = pytest.importorskip("orjson", reason="pip install -e '.[benchmarks]'")
    producer = kafka.Producer({"test.mock.num.brokers": 1, "acks": "all", "log_level": 0})

    def produce():
        for event in events:
            producer.produce("visits", orjson.dumps(event))
        assert producer.flush(TIMEOUT_S) == 0

    compare(
        "write(row), until all are confirmed",
        timed(lambda: write_all(writer, events), parts=len(events)),
        "confluent-kafka produce(orjson.dumps(row)) and flush",
        timed(produce, parts=len(events)),
        goal="time ≤ 0.67",
    )


def test_write_consume_and_acknowledge(compare, session, events, tmp_path):
    def round_trip():
        writing, remaining = pool.submit(write_all, writer, events), len(events)
        while remaining:
            with consumer.next(timeout=TIMEOUT_S) as delivery:
                remaining -= len(delivery.rows())
        writing.result()

    with (
        session.open_producer("gated") as producer,
        session.open_consumer("out") as consumer,
        producer.writer() as writer,
        ThreadPoolExecutor(1) as pool,
        jetstream(str(tmp_path), 256) as nats,
    ):
        compare(
            "an event written, consumed as a dict and acknowledged",
            timed(round_trip, parts=len(events)),
            "NATS JetStream with JSON",
            timed(lambda: nats.round_trip_json(events[:5000]), parts=5000),
            goal="time ≤ 0.2",
            rounds=5,
        )


def test_lone_event(compare, writer, events):
    round_trip = timed(lambda: writer.producer.send(events[:1]), calls=20)
    compare(
        "a lone event, until it is confirmed",
        timed(lambda: writer.write(events[0]).result(), calls=20),
        "the linger time plus two send([row])",
        lambda: LINGER_S + 2 * round_trip(),
        goal="time ≤ 1",
    )


@pytest.mark.parametrize("batches", ["completed", "handled", "unhandled"])
def test_memory_is_flat(compare, node, session, events, batches):
    process = pytest.importorskip("psutil", reason="pip install -e '.[benchmarks]'").Process()
    if batches != "completed":
        override_reply(node, "SubmitBatchRequest", "Draining", count=10**9)

    def growth():
        sizes = []
        for _ in range(200):
            for event in events:
                writer.write(event)
            sizes.append(process.memory_info().rss)
        with suppress(BatchFailed):
            writer.close(timeout=TIMEOUT_S)
        stats = writer.stats()
        assert (stats.completed if batches == "completed" else stats.not_admitted) == 10_000_000
        return max(sizes) - max(sizes[:40])

    with session.open_producer("quick") as producer:
        writer = producer.writer(on_failure=(lambda _: None) if batches == "handled" else None)
        work = f"memory growth from 2 to 10 million writes, all {batches}"
        compare(work, growth, goal="flat", rounds=1, unit="B")
