"""How fast batches are submitted, consumed and acknowledged, by their size. Run with

python -m pytest tests/benchmarks/test_batches.py --benchmark-only
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.client_alone import protocol_echo
from tests.benchmarks.conftest import timed
from tests.benchmarks.flight import keeper
from tests.benchmarks.jetstream import jetstream
from tests.support import TIMEOUT_S

#: The schema of the probe's `io` scenario without its sensitive field, which would need to be leaked.
WIDE = (
    "id U32, tenant STRING, u8v U8, i8v I8, u16v U16, i16v I16, u32v U32, i32v I32, u64v U64, i64v I64, f32v F32, f64v F64,"
    " flag BOOL, text STRING OPTIONAL, raw BYTES OPTIONAL, at DATETIME, maybe I64 OPTIONAL, tags VEC<STRING>,"
    " grid ARRAY<I16, 2, 2>, spans VEC<ARRAY<DATETIME, 2>> OPTIONAL"
)
NARROW = "id U64, value F64, name STRING"


def wide_row(number: int) -> dict[str, Any]:
    return {
        "id": number, "tenant": "acme", "u8v": number % 256, "i8v": -(number % 128), "u16v": number, "i16v": -number,
        "u32v": number, "i32v": -number, "u64v": number << 32, "i64v": -number, "f32v": number / 4, "f64v": number / 7,
        "flag": number % 3 == 0, "text": None if number % 5 == 0 else f"text of {number}", "raw": bytes([number % 256] * 12),
        "at": 1_893_456_000_000_000_000 + number, "maybe": None if number % 2 else number, "tags": ["a", f"b{number}"],
        "grid": [[number % 100, 2], [3, 4]], "spans": None if number % 4 == 0 else [[number, number + 1]],
    }  # fmt: skip


def narrow_row(number: int) -> dict[str, Any]:
    return {"id": number, "value": number / 7, "name": f"row {number}"}


class Way(NamedTuple):
    """Both ends of a way through a server, and a batch to send."""

    producer: nervix_ffi.Producer
    consumer: nervix_ffi.Consumer
    batch: pa.RecordBatch

    def there_and_back(self, count: int) -> None:
        """Submit so many batches in one thread, and consume them in this one."""
        feeding = threading.Thread(target=self.submit, args=[count])
        feeding.start()
        assert self.consume(count * self.batch.num_rows) == count * self.batch.num_rows
        feeding.join()

    def submit(self, count: int) -> None:
        for _ in range(count):
            self.producer.submit(self.batch, timeout=TIMEOUT_S)
        self.producer.flush(timeout=TIMEOUT_S)

    def consume(self, wanted: int) -> int:
        """Take so many rows as Arrow, and wait for the confirmation of each acknowledgement."""
        rows = 0
        for delivery in self.consumer:
            with delivery:
                rows += delivery.to_arrow().num_rows
            if rows >= wanted:
                break
        return rows


@contextmanager
def way_through(uri: str, name: str, rows: int, under_way: int) -> Iterator[Way]:
    """A way through the server at this address for batches of so many rows, so many of them under way."""
    fields, row = (WIDE, wide_row) if name == "wide" else (NARROW, narrow_row)
    credit: dict[str, Any] = {
        "credit_batches": under_way,
        "credit_bytes": 32 << 20,
        "timeout": TIMEOUT_S,
    }
    with (
        nervix_ffi.connect(uri, domain="lab", timeout=TIMEOUT_S) as session,
        session.open_producer("feed", fields, **credit) as feed,
        session.open_consumer("taken", fields, prefetch=True, **credit) as taken,
    ):
        yield Way(feed, taken, feed.batch([row(number) for number in range(rows)]).to_arrow())


@contextmanager
def way_through_node(name: str, rows: int, under_way: int) -> Iterator[Way]:
    """A way through the graph of a loopback node."""
    mode = f"MODE ACK PARALLEL MAX {under_way} ACK TIMEOUT 60s RETRY POLICY BACKOFF 10ms MAX 40ms"
    load = f"""
        CREATE UNPACED DOMAIN lab; USE lab;
        CREATE SCHEMA row ({WIDE if name == "wide" else NARROW});
        CREATE RELAY rows SCHEMA row UNBRANCHED;
        CREATE CLIENT PRODUCER INGESTOR feed FROM SCHEMA row {mode} ON QUIESCE SUSPEND TIMESTAMP NOW TO rows INHERIT ALL UNBRANCHED
          FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
        CREATE CLIENT CONSUMER EMITTER taken FROM rows TO SCHEMA row {mode} INHERIT ALL BATCH MAX MESSAGES {rows} MAX SIZE 4MiB
          FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
        START;
    """
    with LoopbackNode(load=load) as node, way_through(node.uri, name, rows, under_way) as way:
        yield way


LARGE = [("narrow", 10_000), ("wide", 10_000), ("narrow", 32_768), ("wide", 4_096)]


@pytest.mark.parametrize(("name", "rows"), LARGE)
def test_large_batches(compare: Callable[..., None], name: str, rows: int) -> None:
    count = 32
    with way_through_node(name, rows, under_way=8) as way, keeper() as flight:
        ours = timed(lambda: way.there_and_back(count), parts=count)
        theirs = timed(lambda: flight.there_and_back([way.batch] * count), parts=count)
        compare(
            f"a batch of {rows:,} {name} rows",
            ours,
            "Arrow Flight put and get",
            theirs,
            goal="speed ≥ 0.6",
        )


@pytest.mark.timeout(1200)  # It builds the echo.
@pytest.mark.parametrize(("name", "rows"), LARGE)
def test_the_client_alone(compare: Callable[..., None], root: Path, name: str, rows: int) -> None:
    count = 32
    with (
        protocol_echo(root, rows) as uri,
        way_through(uri, name, rows, under_way=8) as way,
        keeper() as flight,
    ):
        ours = timed(lambda: way.there_and_back(count), parts=count)
        theirs = timed(lambda: flight.there_and_back([way.batch] * count), parts=count)
        what = f"a batch of {rows:,} {name} rows, the client alone"
        compare(what, ours, "Arrow Flight put and get", theirs, goal="speed ≥ 1.0")


@pytest.mark.parametrize("name", ["narrow", "wide"])
def test_a_delivery_to_pyarrow(compare: Callable[..., None], name: str) -> None:
    """A delivery is decoded and checked once, so each is read once."""
    with way_through_node(name, 10_000, under_way=1) as way:

        def sample(prepare: Callable[[nervix_ffi.Delivery], Callable[[], object]]) -> float:
            way.producer.submit(way.batch, timeout=TIMEOUT_S)
            with way.consumer.next(timeout=TIMEOUT_S) as delivery:
                return timed(prepare(delivery))()

        def opened(delivery: nervix_ffi.Delivery) -> Callable[[], object]:
            stream = pa.py_buffer(delivery.batch().ipc)
            return lambda: pa.ipc.open_stream(stream).read_next_batch().validate(full=True)

        ours, theirs = lambda: sample(lambda delivery: delivery.to_arrow), lambda: sample(opened)
        peer = "ipc.open_stream and validate(full=True)"
        compare(f"a delivery of 10,000 {name} rows to pyarrow", ours, peer, theirs, rounds=100)


@pytest.mark.parametrize("rows", [1, 100])
@pytest.mark.parametrize("name", ["narrow", "wide"])
def test_small_batches(compare: Callable[..., None], tmp_path: Path, name: str, rows: int) -> None:
    count, under_way = 512, 64
    with (
        way_through_node(name, rows, under_way) as way,
        jetstream(str(tmp_path), under_way) as nats,
    ):
        payload = bytes(way.producer.batch(way.batch).ipc)
        ours = timed(lambda: way.there_and_back(count), parts=count)
        theirs = timed(lambda: nats.there_and_back(payload, count), parts=count)
        what = f"a batch of {rows} {name} row{'s' * (rows > 1)}, {under_way} under way"
        compare(what, ours, "NATS JetStream publish, fetch and ack", theirs, goal="speed ≥ 0.2")
