"""Single events through the buffered writer, against confluent-kafka and NATS JetStream."""

from __future__ import annotations

from contextlib import suppress

import confluent_kafka
import orjson
import psutil
import pytest

from nervix_ffi import BatchFailed
from tests.benchmarks.jetstream import jetstream
from tests.benchmarks.support import consume, graph, script_server, timed
from tests.support import TIMEOUT_S, node_with
from tests.support.endpoints import override_reply

LINGER_S = 0.005
FIELDS = "id U64, score F64, page STRING, who STRING OPTIONAL, known BOOL"
#: The events in a batch or a message, on a round trip.
GROUP = 2000
IN_FLIGHT = 64

node = node_with(graph(FIELDS, GROUP))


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
    def produce():
        for event in events:
            producer.produce("visits", orjson.dumps(event))
        assert producer.flush(TIMEOUT_S) == 0

    with script_server("kafka_mock") as port:
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": f"127.0.0.1:{port}", "acks": "all", "log_level": 0}
        )
        compare(
            "write(row), until all are confirmed",
            timed(lambda: write_all(writer, events), parts=len(events)),
            "confluent-kafka with orjson, mock broker",
            timed(produce, parts=len(events)),
            goal="speed ≥ 1.5",
        )


def test_write_consume_and_acknowledge(compare, session, events, tmp_path):
    """The peer's events are grouped in advance, at no cost to it."""
    groups = [events[start : start + GROUP] for start in range(0, len(events), GROUP)]

    def round_trip():
        for event in events:
            writer.write(event)
        consume(session, FIELDS, len(events), IN_FLIGHT, lambda delivery: len(delivery.rows()))
        writer.flush(timeout=TIMEOUT_S)

    with (
        session.open_producer("feed", credit_batches=IN_FLIGHT) as producer,
        producer.writer(batch_rows=GROUP) as writer,
        jetstream(tmp_path, IN_FLIGHT) as nats,
    ):
        compare(
            "an event written, consumed as a dict and acknowledged",
            timed(round_trip, parts=len(events)),
            f"NATS JetStream with orjson, {GROUP:,} events a message",
            timed(lambda: nats.round_trip(groups, orjson.dumps, orjson.loads), parts=len(events)),
            goal="speed ≥ 1.0",
        )


def test_lone_event(compare, writer, events):
    round_trip = timed(lambda: writer.producer.send(events[:1]), calls=20)
    compare(
        "a lone event, until it is confirmed",
        timed(lambda: writer.write(events[0]).result(), calls=20),
        "the linger time plus two send([row])",
        lambda: LINGER_S + 2 * round_trip().wall,
        goal="speed ≥ 1.0",
    )


@pytest.mark.parametrize("batches", ["completed", "handled", "unhandled"])
def test_memory_is_flat(compare, node, session, events, batches):
    process = psutil.Process()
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
