"""The cost of receiving subscription events and converting them to Arrow."""

from __future__ import annotations

import base64
import json
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Any, NamedTuple

import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi import Rows
from nervix_ffi._results.events import events_to_table
from nervix_ffi.conformance._scenarios import scenario_rows
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.columns import Columns
from tests.benchmarks.support import timed
from tests.conformance.probes import golden
from tests.support import TIMEOUT_S, counts, flood

#: Events per sample and rows per event. A session buffers at most 32 MiB of unread events.
EVENTS, BATCH = 30, 256

NARROW = """
CREATE UNPACED DOMAIN conformance; USE conformance;
CREATE SCHEMA narrow (id U32, value F64);
CREATE RELAY narrow_rows SCHEMA narrow UNBRANCHED;
START;
"""


def wide_rows() -> list[dict[str, Any]]:
    """Return rows of the conformance scenario, all in one branch."""
    rows = scenario_rows()
    return [{**rows[index % len(rows)], "id": index, "tenant": "acme"} for index in range(BATCH)]


def narrow_rows() -> list[dict[str, Any]]:
    return [{"id": index, "value": index / 7} for index in range(BATCH)]


class Source(NamedTuple):
    """A subscription and the means to publish to it."""

    name: str
    node: LoopbackNode
    relay: str
    rows: list[dict[str, Any]]
    subscription: nervix_ffi.Subscription

    def sender(
        self, rows: list[dict[str, Any]], times: int
    ) -> tuple[nervix_ffi.Rows, Callable[[], object]]:
        """Return an event and a function that replays it. It is encoded only once."""
        self.node.publish(self.relay, rows, domain="conformance")
        event = self.subscription.next(timeout=TIMEOUT_S)
        assert isinstance(event, Rows)
        frame = base64.b64encode(event.frame).decode("ascii")
        session = counts(self.node)["sessions"]["list"][0]["id"]
        return event, lambda: self.node.control(
            "flood_frames", session=session, frames=[frame], rounds=times
        )

    def publish(self) -> None:
        flood(self.node, self.relay, self.rows, EVENTS, "conformance")

    def take(self) -> list[Rows]:
        events = [self.subscription.next(timeout=TIMEOUT_S) for _ in range(EVENTS)]
        return [event for event in events if isinstance(event, Rows)]


@pytest.fixture(scope="module", params=["narrow", "wide"])
def source(request: pytest.FixtureRequest) -> Iterator[Source]:
    wide = request.param == "wide"
    load = golden.graph("rows") if wide else NARROW
    relay, rows = ("typed_rows", wide_rows()) if wide else ("narrow_rows", narrow_rows())
    with (
        LoopbackNode(load=load) as node,
        nervix_ffi.connect(node.uri, domain="conformance", timeout=TIMEOUT_S) as session,
        session.subscribe(relay) as subscription,
    ):
        yield Source(request.param, node, relay, rows, subscription)


def to_arrow(events: list[Rows]) -> object:
    """Convert events the way ``Subscription.to_arrow`` does."""
    return events_to_table([event._event for event in events])


def test_rows_to_arrow(compare: Callable[..., None], source: Source) -> None:
    """Both sides get unread events."""
    columns = Columns()

    def sample(read: Callable[[list[Rows]], object]) -> float:
        source.publish()
        events = source.take()
        return timed(lambda: read(events), parts=EVENTS)()

    source.publish()
    event = source.take()[0]
    assert columns.to_arrow(event).equals(event.to_arrow())
    compare(
        f"{BATCH} {source.name} rows of an event to Arrow",
        lambda: sample(to_arrow),
        "columns read with ctypes and made Arrow",
        lambda: sample(lambda events: [columns.to_arrow(event) for event in events]),
        goal=f"speed ≥ {5 if source.name == 'wide' else 10}",
    )


@contextmanager
def socket_pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as sender,
    ):
        receiver, _ = server.accept()
        with receiver:
            yield sender, receiver


def test_row_iteration(compare: Callable[..., None], source: Source) -> None:
    """Each event has one row."""
    if source.name == "wide":
        pytest.skip("JSON has no bytes")
    count = 2000
    event, send = source.sender(source.rows[1:2], count)
    line = json.dumps(event.rows()[0]).encode() + b"\n"

    def ours() -> None:
        send()
        assert sum(1 for _ in islice(source.subscription.rows(), count)) == count

    def theirs() -> None:
        writing = threading.Thread(target=sender.sendall, args=[line * count])
        writing.start()
        assert sum(1 for line in islice(lines, count) if json.loads(line)) == count
        writing.join()

    with socket_pair() as (sender, receiver), receiver.makefile("rb") as lines:
        compare(
            "a row in a loop over rows",
            timed(ours, parts=count),
            "lines of JSON from a socket",
            timed(theirs, parts=count),
        )


def test_socket_to_pyarrow(compare: Callable[..., None], source: Source) -> None:
    event, send = source.sender(source.rows, EVENTS)
    batch = event.to_arrow()
    stream = pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, batch.schema) as writer:
        writer.write_batch(batch)
    data = stream.getvalue()

    def ours() -> float:
        """Measure the CPU time of all threads, excluding the control request."""
        started_at, publishing = time.process_time(), time.thread_time()
        send()
        started_at += time.thread_time() - publishing
        assert (
            len(source.subscription.to_arrow(EVENTS * BATCH, timeout=TIMEOUT_S)) == EVENTS * BATCH
        )
        return (time.process_time() - started_at) / EVENTS

    def theirs() -> float:
        """Measure the CPU time of the reading thread."""
        writing = threading.Thread(target=sender.sendall, args=[data.to_pybytes() * EVENTS])
        writing.start()
        started_at = time.thread_time()
        for _ in range(EVENTS):
            received = receiver.recv(data.size, socket.MSG_WAITALL)
            pa.ipc.open_stream(received).read_all()
        taken = time.thread_time() - started_at
        writing.join()
        return taken / EVENTS

    with socket_pair() as (sender, receiver):
        label = f"the same {source.name} rows from the socket to pyarrow, CPU time"
        compare(label, ours, "recv and ipc.open_stream of the same rows", theirs, goal="time ≤ 3")
