"""Injected deliveries and outcomes that violate the endpoint's contract or the protocol."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import flatbuffers  # type: ignore[import-untyped]
import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi.enums import EndpointState, Settlement
from nervix_ffi.testing import LoopbackNode
from tests.conformance.wire import reader
from tests.conformance.wire.writer import FIELDS as UNIONS
from tests.conformance.wire.writer import build, encoded
from tests.support import TIMEOUT_S, BackgroundCall, counts, node_with, wait
from tests.support.endpoints import GRAPH, consumer, producer, rows

node = node_with(GRAPH)

SCHEMA = pa.schema([pa.field("id", pa.uint64(), nullable=False), pa.field("note", pa.string())])


def stream(batch: pa.RecordBatch, batches: int = 1) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema) as writer:
        for _ in range(batches):
            writer.write_batch(batch)
    data: bytes = sink.getvalue().to_pybytes()
    return data


def valid_batch(count: int = 1, schema: pa.Schema = SCHEMA) -> pa.RecordBatch:
    return pa.record_batch(
        [pa.array(range(count), pa.uint64()), pa.array(["x"] * count)], schema=schema
    )


def invalid_utf8() -> bytes:
    data = bytearray(
        stream(pa.record_batch([pa.array([1], pa.uint64()), pa.array(["needle"])], schema=SCHEMA))
    )
    data[data.index(b"needle")] = 0xFF
    return bytes(data)


#: Invalid IPC streams, each with the member count that its delivery claims.
INVALID_BATCHES: dict[str, tuple[Callable[[], bytes], int]] = {
    "more members than rows": (lambda: stream(valid_batch()), 2),
    "fewer members than rows": (lambda: stream(valid_batch(2)), 1),
    "another schema": (lambda: stream(pa.record_batch([pa.array([1])], names=["id"])), 1),
    "a nullable key": (
        lambda: stream(
            valid_batch(schema=pa.schema([pa.field("id", pa.uint64()), SCHEMA.field("note")]))
        ),
        1,
    ),
    "two batches": (lambda: stream(valid_batch(), 2), 1),
    "no batch": (lambda: stream(valid_batch(), 0), 1),
    "no stream": (lambda: b"nothing at all", 1),
    "cut short": (lambda: stream(valid_batch())[:-12], 1),
    "no text": (invalid_utf8, 1),
}


def reply(request: int, body: tuple[str, dict[str, Any]]) -> str:
    """Encode a Reply for the control endpoint."""
    builder = flatbuffers.Builder(1024)
    unions = {
        **UNIONS,
        "ReadEmitterBatchOutcome.disposition": "ReadEmitterDisposition",
        "SubmissionOutcome.disposition": "SubmissionDisposition",
    }
    message = ("ServerMessage", {"body": ("Reply", {"request_id": request, "body": body})})
    builder.Finish(build(builder, message, unions), reader.identifier())
    return encoded(bytes(builder.Output()))


def received(
    data: bytes, members: int, identity: bytes = bytes(16), reference: bytes = bytes(16)
) -> tuple[str, dict[str, Any]]:
    batch = {
        "identity": identity,
        "reference": reference,
        "source_relay": "watched",
        "batch": data,
        "members": members,
        "execution_now_unix_nanos": 1,
    }
    return (
        "ReadEmitterBatchOutcome",
        {"disposition": ("EmitterBatchReceived", batch), "message": ""},
    )


@pytest.mark.rule("EC-3")
@pytest.mark.parametrize("name", INVALID_BATCHES)
def test_invalid_batch_is_not_decoded(
    node: LoopbackNode, session: nervix_ffi.Session, name: str
) -> None:
    """The delivery can still be settled."""
    make, members = INVALID_BATCHES[name]
    receiver = consumer(session)  # The session's first request; the read is its second.
    reading = BackgroundCall(lambda: receiver.next(timeout=TIMEOUT_S))
    wait(node, parked_reads=1)
    data = make()
    node.control("inject", frame=reply(2, received(data, members)))
    delivery = reading.result()
    assert len(delivery) == members
    for read in (delivery.batch, delivery.rows, delivery.to_arrow):
        with pytest.raises(nervix_ffi.errors.ProtocolError):
            read()
    assert delivery.reject("invalid", timeout=TIMEOUT_S, check=False) is Settlement.STALE_REFERENCE
    assert receiver.state is EndpointState.ACTIVE
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("F-4", "F-8", "EC-3")
@pytest.mark.parametrize(
    "body",
    [
        received(b"x", 1, identity=bytes(15)),
        received(b"x", 1, reference=bytes(17)),
        received(b"", 1),
        received(b"x", 0),
        (
            "CommandOutcome",
            {
                "execution_reference": "r",
                "origin": 0,
                "disposition": ("CommandCompleted", {}),
                "message": "",
            },
        ),
    ],
)
def test_malformed_delivery_is_protocol_error(
    node: LoopbackNode, session: nervix_ffi.Session, body: tuple[str, dict[str, Any]]
) -> None:
    receiver = consumer(session)
    reading = BackgroundCall(lambda: receiver.next(timeout=TIMEOUT_S))
    wait(node, parked_reads=1)
    node.control("inject", frame=reply(2, body))
    with pytest.raises(nervix_ffi.InterruptedReadError):
        reading.result()
    wait(node, sessions_ended=1)
    assert counts(node)["sessions"]["ended"]["end_stream"] == 0


@pytest.mark.rule("P-5", "C-3")
def test_duplicate_outcome_is_ignored(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    feed = producer(session)
    assert feed.send(rows(1), timeout=TIMEOUT_S).completed  # The session's second request.
    outcome: tuple[str, dict[str, Any]] = (
        "SubmissionOutcome",
        {"disposition": ("SubmissionCompleted", {}), "message": ""},
    )
    node.control("inject", frame=reply(2, outcome))
    assert feed.pending() == []
    assert feed.send(rows(2), timeout=TIMEOUT_S).completed
    assert counts(node)["batches"]["received"] == 2
