"""Throughput of submitting, consuming and acknowledging batches, by batch size."""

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
from tests.benchmarks.flight import flight_client
from tests.benchmarks.jetstream import jetstream
from tests.benchmarks.support import timed
from tests.support import TIMEOUT_S

#: The schema of the probe's `io` scenario, without its sensitive field.
WIDE = (
    "id U32, tenant STRING, u8v U8, i8v I8, u16v U16, i16v I16, u32v U32, i32v I32,"
    " u64v U64, i64v I64, f32v F32, f64v F64,"
    " flag BOOL, text STRING OPTIONAL, raw BYTES OPTIONAL, at DATETIME, maybe I64 OPTIONAL,"
    " tags VEC<STRING>,"
    " grid ARRAY<I16, 2, 2>, spans VEC<ARRAY<DATETIME, 2>> OPTIONAL"
)
NARROW = "id U64, value F64, name STRING"


def wide_row(number: int) -> dict[str, Any]:
    return {
        "id": number,
        "tenant": "acme",
        "u8v": number % 256,
        "i8v": -(number % 128),
        "u16v": number,
        "i16v": -number,
        "u32v": number,
        "i32v": -number,
        "u64v": number << 32,
        "i64v": -number,
        "f32v": number / 4,
        "f64v": number / 7,
        "flag": number % 3 == 0,
        "text": None if number % 5 == 0 else f"text of {number}",
        "raw": bytes([number % 256] * 12),
        "at": 1_893_456_000_000_000_000 + number,
        "maybe": None if number % 2 else number,
        "tags": ["a", f"b{number}"],
        "grid": [[number % 100, 2], [3, 4]],
        "spans": None if number % 4 == 0 else [[number, number + 1]],
    }


def narrow_row(number: int) -> dict[str, Any]:
    return {"id": number, "value": number / 7, "name": f"row {number}"}


class Pipeline(NamedTuple):
    """A producer, the consumer that it feeds, and a batch to send."""

    producer: nervix_ffi.Producer
    consumer: nervix_ffi.Consumer
    batch: pa.RecordBatch

    def round_trip(self, count: int) -> None:
        """Submit `count` batches from another thread, and consume them in this one."""
        feeding = threading.Thread(target=self.submit, args=[count])
        feeding.start()
        assert self.consume(count * self.batch.num_rows) == count * self.batch.num_rows
        feeding.join()

    def submit(self, count: int) -> None:
        for _ in range(count):
            self.producer.submit(self.batch, timeout=TIMEOUT_S)
        self.producer.flush(timeout=TIMEOUT_S)

    def consume(self, row_count: int) -> int:
        """Read rows as Arrow, waiting for each acknowledgement to be confirmed."""
        rows = 0
        for delivery in self.consumer:
            with delivery:
                rows += delivery.to_arrow().num_rows
            if rows >= row_count:
                break
        return rows


@contextmanager
def open_pipeline(uri: str, name: str, rows: int, in_flight: int) -> Iterator[Pipeline]:
    fields, row = (WIDE, wide_row) if name == "wide" else (NARROW, narrow_row)
    credit: dict[str, Any] = {
        "credit_batches": in_flight,
        "credit_bytes": 32 << 20,
        "timeout": TIMEOUT_S,
    }
    with (
        nervix_ffi.connect(uri, domain="lab", timeout=TIMEOUT_S) as session,
        session.open_producer("feed", fields, **credit) as feed,
        session.open_consumer("taken", fields, **credit) as taken,
    ):
        yield Pipeline(feed, taken, feed.batch([row(number) for number in range(rows)]).to_arrow())


@contextmanager
def loopback_pipeline(name: str, rows: int, in_flight: int) -> Iterator[Pipeline]:
    mode = f"MODE ACK PARALLEL MAX {in_flight} ACK TIMEOUT 60s RETRY POLICY BACKOFF 10ms MAX 40ms"
    load = f"""
        CREATE UNPACED DOMAIN lab; USE lab;
        CREATE SCHEMA row ({WIDE if name == "wide" else NARROW});
        CREATE RELAY rows SCHEMA row UNBRANCHED;
        CREATE CLIENT PRODUCER INGESTOR feed FROM SCHEMA row {mode} ON QUIESCE SUSPEND
          TIMESTAMP NOW TO rows INHERIT ALL UNBRANCHED
          FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
        CREATE CLIENT CONSUMER EMITTER taken FROM rows TO SCHEMA row {mode} INHERIT ALL
          BATCH MAX MESSAGES {rows} MAX SIZE 4MiB
          FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
        START;
    """
    with (
        LoopbackNode(load=load) as node,
        open_pipeline(node.uri, name, rows, in_flight) as pipeline,
    ):
        yield pipeline


LARGE = [("narrow", 10_000), ("wide", 10_000), ("narrow", 32_768), ("wide", 4_096)]


@pytest.mark.parametrize(("name", "rows"), LARGE)
def test_large_batches(compare: Callable[..., None], name: str, rows: int) -> None:
    count = 32
    with loopback_pipeline(name, rows, in_flight=8) as pipeline, flight_client() as flight:
        ours = timed(lambda: pipeline.round_trip(count), parts=count)
        theirs = timed(lambda: flight.round_trip([pipeline.batch] * count), parts=count)
        compare(
            f"a batch of {rows:,} {name} rows",
            ours,
            "Arrow Flight put and get",
            theirs,
            goal="speed ≥ 0.6",
        )


@pytest.mark.timeout(1200)  # It builds the echo.
@pytest.mark.parametrize(("name", "rows"), LARGE)
def test_client_alone(compare: Callable[..., None], root: Path, name: str, rows: int) -> None:
    count = 32
    with (
        protocol_echo(root, rows) as uri,
        open_pipeline(uri, name, rows, in_flight=8) as pipeline,
        flight_client() as flight,
    ):
        ours = timed(lambda: pipeline.round_trip(count), parts=count)
        theirs = timed(lambda: flight.round_trip([pipeline.batch] * count), parts=count)
        label = f"a batch of {rows:,} {name} rows, the client alone"
        compare(label, ours, "Arrow Flight put and get", theirs, goal="speed ≥ 1.0")


@pytest.mark.parametrize("name", ["narrow", "wide"])
def test_delivery_to_pyarrow(compare: Callable[..., None], name: str) -> None:
    """A delivery is decoded and checked once, so each is read once."""
    with loopback_pipeline(name, 10_000, in_flight=1) as pipeline:

        def sample(prepare: Callable[[nervix_ffi.Delivery], Callable[[], object]]) -> float:
            pipeline.producer.submit(pipeline.batch, timeout=TIMEOUT_S)
            with pipeline.consumer.next(timeout=TIMEOUT_S) as delivery:
                return timed(prepare(delivery))()

        def prepare_ipc_read(delivery: nervix_ffi.Delivery) -> Callable[[], object]:
            stream = pa.py_buffer(delivery.batch().ipc)
            return lambda: pa.ipc.open_stream(stream).read_next_batch().validate(full=True)

        ours, theirs = (
            lambda: sample(lambda delivery: delivery.to_arrow),
            lambda: sample(prepare_ipc_read),
        )
        peer = "ipc.open_stream and validate(full=True)"
        compare(f"a delivery of 10,000 {name} rows to pyarrow", ours, peer, theirs, rounds=100)


@pytest.mark.parametrize("rows", [1, 100])
@pytest.mark.parametrize("name", ["narrow", "wide"])
def test_small_batches(compare: Callable[..., None], tmp_path: Path, name: str, rows: int) -> None:
    count, in_flight = 512, 64
    with (
        loopback_pipeline(name, rows, in_flight) as pipeline,
        jetstream(str(tmp_path), in_flight) as nats,
    ):
        payload = bytes(pipeline.producer.batch(pipeline.batch).ipc)
        ours = timed(lambda: pipeline.round_trip(count), parts=count)
        theirs = timed(lambda: nats.round_trip(payload, count), parts=count)
        label = f"a batch of {rows} {name} row{'s' * (rows > 1)}, {in_flight} in flight"
        compare(label, ours, "NATS JetStream publish, fetch and ack", theirs, goal="speed ≥ 0.2")
