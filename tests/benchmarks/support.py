"""Sampling, servers and graphs for the benchmarks."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S
from tests.support.endpoints import emitter, ingestor

NARROW = "id U64, value F64, name STRING"
ROUND_TRIP_S = 0.05


class Cost(NamedTuple):
    """Wall time, and the CPU time of all threads of the client, in seconds."""

    wall: float
    cpu: float


#: Takes one sample: a cost, seconds, or bytes.
Sample = Callable[[], Cost | float]


def timed(call: Callable[[], object], calls: int = 1, parts: int = 1) -> Callable[[], Cost]:
    """Return a sampler for the mean cost of a call, divided by `parts`."""

    def sample() -> Cost:
        wall = time.perf_counter()
        cpu = time.process_time()
        for _ in range(calls):
            call()
        cpu = time.process_time() - cpu
        wall = time.perf_counter() - wall
        return Cost(wall / calls / parts, cpu / calls / parts)

    return sample


@contextmanager
def server(*command: object) -> Iterator[int]:
    """Run a server in its own process, so that it shares neither the GIL nor the CPU time.

    It prints its port, and exits at the end of its input.
    """
    arguments = [str(argument) for argument in command]
    with subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        yield int(process.stdout.readline())


def script_server(name: str, *arguments: object) -> AbstractContextManager[int]:
    """Run a script of the folder `servers`."""
    return server(sys.executable, Path(__file__).parent / "servers" / f"{name}.py", *arguments)


@contextmanager
def connect_remotely(node: LoopbackNode) -> Iterator[nervix_ffi.Session]:
    """Open a session through a proxy that adds `ROUND_TRIP_S`."""
    with (
        script_server("proxy", urlsplit(node.uri).port, ROUND_TRIP_S) as port,
        nervix_ffi.connect(f"http://127.0.0.1:{port}", domain="lab", timeout=TIMEOUT_S) as session,
    ):
        yield session


def graph(fields: str = NARROW, delivery_rows: int = 100) -> str:
    """Return a graph in which `feed` leads to `taken`, and batches for `quick` complete at once."""
    window = "PARALLEL MAX 128"
    batching = f"BATCH MAX MESSAGES {delivery_rows} MAX SIZE 4MiB"
    tail = f"{batching} FLUSH IMMEDIATE ON MESSAGE ERROR LOG"
    return f"""
        CREATE UNPACED DOMAIN lab; USE lab;
        CREATE SCHEMA row ({fields});
        CREATE RELAY quiet SCHEMA row UNBRANCHED;
        CREATE RELAY watched SCHEMA row UNBRANCHED;
        {ingestor("quick", "quiet", window=window)}
        {ingestor("feed", "watched", window=window)}
        {emitter("taken", "watched", window=window, tail=tail)}
        START;
    """


def consume(
    session: nervix_ffi.Session,
    fields: str,
    rows: int,
    credit: int,
    read: Callable[[nervix_ffi.Delivery], int],
) -> None:
    """Read this many rows from `taken`, until every acknowledgement is confirmed.

    `read` returns the number of rows in a delivery. Opening and closing the consumer are included.
    """

    def handle(delivery: nervix_ffi.Delivery) -> None:
        nonlocal rows
        rows -= read(delivery)
        if rows == 0:
            consumer.stop()

    options = {"credit_batches": credit, "credit_bytes": 32 << 20}
    with session.open_consumer("taken", fields, **options) as consumer:
        consumer.run(handle, idle_timeout=TIMEOUT_S)
    assert rows == 0


def narrow_rows(count: int) -> list[dict[str, object]]:
    return [{"id": n, "value": n / 7, "name": f"row {n}"} for n in range(count)]
