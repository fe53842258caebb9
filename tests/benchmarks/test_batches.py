"""Submitting, consuming and acknowledging Arrow batches. Every client uses one thread."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import flight

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.jetstream import jetstream
from tests.benchmarks.support import (
    NARROW,
    Cost,
    Sample,
    consume,
    graph,
    narrow_rows,
    script_server,
    server,
    timed,
)
from tests.support import TIMEOUT_S


def arrow_batch(rows: int) -> pa.RecordBatch:
    return nervix_ffi.Batch.from_data(nervix_ffi.Schema(NARROW), narrow_rows(rows)).to_arrow()


def pipeline(uri: str, batch: pa.RecordBatch, count: int, in_flight: int) -> Sample:
    """Return a sampler that keeps `in_flight` batches on their way, until `count` are completed."""

    def round_trip(session: nervix_ffi.Session, producer: nervix_ffi.Producer) -> None:
        unsent = count - in_flight

        def read(delivery: nervix_ffi.Delivery) -> int:
            nonlocal unsent
            if unsent:
                unsent -= 1
                producer.submit(batch)
            return len(delivery.to_arrow())

        for _ in range(in_flight):
            producer.submit(batch)
        consume(session, NARROW, count * len(batch), in_flight, read)
        producer.flush(timeout=TIMEOUT_S)

    def sample() -> Cost:
        # A batch holds its credit until its delivery is acknowledged.
        credit = {"credit_batches": 2 * in_flight, "credit_bytes": 32 << 20}
        # The echo server serves only one consumer in each session.
        with (
            nervix_ffi.connect(uri, domain="lab", timeout=TIMEOUT_S) as session,
            session.open_producer("feed", NARROW, **credit) as producer,
        ):
            return timed(lambda: round_trip(session, producer), parts=count)()

    return sample


def to_ipc(batch: pa.RecordBatch) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema) as writer:
        writer.write_batch(batch)
    return sink.getvalue().to_pybytes()


def from_ipc(data: bytes) -> None:
    """Decode a batch, and validate it as a consumer does."""
    pa.ipc.open_stream(data).read_next_batch().validate(full=True)


def test_small_batches(compare, tmp_path):
    batch = arrow_batch(100)
    count = 1024
    in_flight = 64
    with (
        LoopbackNode(load=graph(delivery_rows=len(batch))) as node,
        jetstream(tmp_path, in_flight) as nats,
    ):
        compare(
            "a batch of 100 rows submitted, consumed and acknowledged",
            pipeline(node.uri, batch, count, in_flight),
            "NATS JetStream with Arrow, acks confirmed together",
            timed(lambda: nats.round_trip([batch] * count, to_ipc, from_ipc), parts=count),
            goal="speed ≥ 1.0",
        )


@contextmanager
def loopback_node(_root: Path, rows: int) -> Iterator[str]:
    with LoopbackNode(load=graph(delivery_rows=rows)) as node:
        yield node.uri


@contextmanager
def echo_server(root: Path, rows: int) -> Iterator[str]:
    """Build and run a server that delivers each batch unchecked, as Flight's does."""
    cargo = os.environ.get("CARGO") or shutil.which("cargo")
    if cargo is None:
        pytest.skip("the echo server needs cargo, which is not on PATH")
    build = [cargo, "build", "--release", "--locked", "-p", "nervix-loopback", "--example", "echo"]
    subprocess.run(build, cwd=root / "core", check=True)
    target = Path(os.environ.get("CARGO_TARGET_DIR", root / "core" / "target"))
    with server(target / "release" / "examples" / "echo", rows) as port:
        yield f"http://127.0.0.1:{port}"


@pytest.mark.timeout(1200)  # It may have to build the echo server.
@pytest.mark.parametrize(("start", "goal"), [(loopback_node, 0.8), (echo_server, 1.2)])
def test_large_batches(compare, root, start, goal):
    """Flight neither validates nor acknowledges the batches."""
    batch = arrow_batch(10_000)
    count = 128
    in_flight = 32

    def put_and_get() -> None:
        for _ in range(count // in_flight):
            writer, _ = client.do_put(flight.FlightDescriptor.for_path("batches"), batch.schema)
            with writer:
                for _ in range(in_flight):
                    writer.write_batch(batch)
            chunks = client.do_get(flight.Ticket(b"batches"))
            assert sum(len(chunk.data) for chunk in chunks) == in_flight * len(batch)

    with (
        start(root, len(batch)) as uri,
        script_server("flight") as port,
        flight.FlightClient(f"grpc://127.0.0.1:{port}") as client,
    ):
        compare(
            f"the same with 10,000 rows, on the {start.__name__.replace('_', ' ')}",
            pipeline(uri, batch, count, in_flight),
            "Arrow Flight put and get",
            timed(put_and_get, parts=count),
            goal=f"speed ≥ {goal}",
        )
