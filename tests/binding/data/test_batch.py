"""Batch round trips through a graph, zero-copy reads, and validation before sending."""

from __future__ import annotations

import array
import itertools
import os
from collections.abc import Callable, Iterator
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import nervix_ffi
from nervix_ffi import Schema
from nervix_ffi.enums import CellState
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S, connect, count_requests, counts, node_with
from tests.support.endpoints import GRAPH, consumer, execute, ids, producer, rows
from tests.support.plexus import for_protocol
from tests.support.values import Case, Field, cases, from_arrow, from_python, without_payload

SERIAL = itertools.count()

node = node_with(GRAPH)


@pytest.fixture(scope="module")
def lab() -> Iterator[tuple[LoopbackNode, nervix_ffi.Session]]:
    """One node and session for every example."""
    with (
        LoopbackNode(load="CREATE UNPACED DOMAIN lab; USE lab; START;") as node,
        nervix_ffi.connect(node.uri, domain="lab", timeout=TIMEOUT_S) as session,
    ):
        yield node, session


# ---- round trips


def create_pipeline(
    session: nervix_ffi.Session, fields: list[Field], size: int
) -> tuple[nervix_ffi.Producer, nervix_ffi.Consumer]:
    """Create an ingestor and emitter for the fields, and open a producer and consumer."""
    number = next(SERIAL)
    declarations = ", ".join(field.plexus() for field in fields)
    sensitive = [field.name for field in fields if field.sensitive]
    leaked = ", ".join(f"{name} = leak_sensitive(input.{name})" for name in sensitive)
    projection = (
        f"INHERIT ALL EXCEPT {', '.join(sensitive)} SET {leaked}" if sensitive else "INHERIT ALL"
    )
    mode = "MODE ACK PARALLEL MAX 8 ACK TIMEOUT 60s RETRY POLICY BACKOFF 10ms MAX 40ms"
    for statement in (
        f"CREATE SCHEMA s{number} ({declarations});",
        f"CREATE RELAY r{number} SCHEMA s{number} UNBRANCHED;",
        f"CREATE CLIENT PRODUCER INGESTOR i{number} FROM SCHEMA s{number} {mode} ON QUIESCE"
        f" SUSPEND TIMESTAMP NOW TO r{number} INHERIT ALL UNBRANCHED"
        " FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;",
        f"CREATE CLIENT CONSUMER EMITTER e{number} FROM r{number} TO SCHEMA s{number}"
        f" {mode} {projection} BATCH MAX MESSAGES {size}"
        " MAX SIZE 1MiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;",
    ):
        session.execute(for_protocol(statement), timeout=TIMEOUT_S)
    return (
        session.open_producer(f"i{number}", declarations, credit_bytes=1 << 20, timeout=TIMEOUT_S),
        session.open_consumer(
            f"e{number}", Schema(declarations), credit_bytes=1 << 20, timeout=TIMEOUT_S
        ),
    )


def to_arrow_batch(case: Case) -> pa.RecordBatch:
    """Build the rows with pyarrow alone, preserving float bits."""
    arrays = []
    for field in case.fields:
        values = [row[field.name] for row in case.rows]
        arrays.append(arrow_array(field.kind, values))
    schema = pa.schema(
        [pa.field(field.name, field.kind.arrow(), nullable=field.nullable) for field in case.fields]
    )
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def arrow_array(kind: Any, values: list[Any]) -> pa.Array:
    if kind.element is None:
        if kind.name in ("F32", "F64"):
            return pa.array(values, pa.uint32() if kind.name == "F32" else pa.uint64()).view(
                kind.arrow()
            )
        if kind.name == "DATETIME":
            return pa.array(values, pa.int64()).view(kind.arrow())
        return pa.array(values, kind.arrow())
    mask = pa.array([value is None for value in values])
    if kind.name == "ARRAY":
        filler = next((value for value in values if value is not None), None)
        if filler is None:
            return pa.nulls(len(values), kind.arrow())
        flat = [item for value in values for item in (filler if value is None else value)]
        return pa.FixedSizeListArray.from_arrays(
            arrow_array(kind.element, flat), type=kind.arrow(), mask=mask
        )
    ends = [0, *itertools.accumulate(len(value or []) for value in values)]
    flat = [item for value in values for item in value or []]
    items = arrow_array(kind.element, flat)
    offsets = pa.array(ends, pa.int32())
    return pa.ListArray.from_arrays(
        offsets, items, type=kind.arrow(), mask=mask if None in values else None
    )


def to_python_rows(case: Case) -> list[dict[str, Any]]:
    """The rows as Python values."""

    def value(kind: Any, given_value: Any) -> Any:
        if given_value is None:
            return None
        if kind.element is not None:
            return [value(kind.element, item) for item in given_value]
        if kind.name in ("F32", "F64"):
            width = 4 if kind.name == "F32" else 8
            return array.array("f" if width == 4 else "d", given_value.to_bytes(width, "little"))[0]
        if kind.name == "DATETIME":
            return nervix_ffi.Timestamp(given_value)
        if kind.name == "DURATION":
            return nervix_ffi.Duration(given_value)
        return given_value

    return [
        {field.name: value(field.kind, row[field.name]) for field in case.fields}
        for row in case.rows
    ]


def to_ipc_stream(batch: pa.RecordBatch) -> bytes:
    sink = pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, batch.schema) as writer:
        writer.write_batch(batch)
    data: bytes = sink.getvalue().to_pybytes()
    return data


SUBMIT_METHODS: dict[str, Callable[[nervix_ffi.Producer, Case], nervix_ffi.Submission]] = {
    "rows": lambda feed, case: feed.submit(to_python_rows(case), timeout=TIMEOUT_S),
    "arrow": lambda feed, case: feed.submit(to_arrow_batch(case), timeout=TIMEOUT_S),
    "table": lambda feed, case: feed.submit(pa.table(to_arrow_batch(case)), timeout=TIMEOUT_S),
    "slice": lambda feed, case: feed.submit(
        pa.Table.from_batches([to_arrow_batch(case)] * 3)
        .combine_chunks()
        .to_batches()[0]
        .slice(len(case.rows), len(case.rows)),
        timeout=TIMEOUT_S,
    ),
    "batch": lambda feed, case: feed.submit(feed.batch(to_arrow_batch(case)), timeout=TIMEOUT_S),
    "ipc": lambda feed, case: feed.submit(to_ipc_stream(to_arrow_batch(case)), timeout=TIMEOUT_S),
}


def canonical(case: Case, batch: pa.RecordBatch) -> list[list[Any]]:
    return [from_arrow(field.kind, batch.column(index)) for index, field in enumerate(case.fields)]


@pytest.mark.rule("P-3", "EC-3", "B-13", "R-5")
@settings(
    max_examples=80,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(case=cases(), name=st.sampled_from(sorted(SUBMIT_METHODS)))
def test_round_trip(lab: tuple[LoopbackNode, nervix_ffi.Session], case: Case, name: str) -> None:
    """Every input and output format yields equal rows, including sensitive values."""
    _, session = lab
    feed, receiver = create_pipeline(session, case.fields, 16)
    with feed, receiver:
        submission = SUBMIT_METHODS[name](feed, case)
        delivery = receiver.next(timeout=TIMEOUT_S)
        with delivery:
            lossy = name == "rows"  # Python floats do not preserve NaN payloads.
            columns = [[row[field.name] for row in case.rows] for field in case.fields]
            plain = [
                [without_payload(field.kind, value) for value in column]
                for field, column in zip(case.fields, columns)
            ]
            rows_read = delivery.rows()
            assert [
                [from_python(f.kind, row[f.name]) for row in rows_read] for f in case.fields
            ] == plain
            from_ipc = pa.ipc.open_stream(pa.py_buffer(delivery.batch().ipc)).read_next_batch()
            for batch in (delivery.to_arrow(), pa.record_batch(delivery), from_ipc):
                batch.validate(full=True)
                actual = canonical(case, batch)
                if lossy:
                    actual = [
                        [without_payload(f.kind, value) for value in column]
                        for f, column in zip(case.fields, actual)
                    ]
                assert actual == (plain if lossy else columns)
                for index, field in enumerate(case.fields):
                    arrow_field = batch.schema.field(index)
                    assert (
                        arrow_field.name,
                        arrow_field.type,
                        arrow_field.nullable,
                        arrow_field.metadata,
                    ) == (
                        field.name,
                        field.kind.arrow(),
                        field.nullable,
                        None,
                    )
            for index, field in enumerate(case.fields):
                column = delivery.batch().column(field.name)
                assert list(column.states) == [
                    CellState.NULL if value is None else CellState.VALUE for value in columns[index]
                ]
                assert [from_python(field.kind, value) for value in column.to_list()] == plain[
                    index
                ]
            delivery.ack(timeout=TIMEOUT_S)
        assert submission.result(timeout=TIMEOUT_S).completed


@pytest.mark.rule("P-3", "EC-3")
def test_empty_and_maximum_size_batches(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    feed = producer(session, "gated")
    receiver = consumer(session)
    assert feed.send([], timeout=TIMEOUT_S).completed
    submission = feed.submit(rows(*range(100)), timeout=TIMEOUT_S)
    actual: list[Any] = []
    while len(actual) < 100:
        delivery = receiver.next(timeout=TIMEOUT_S)
        assert len(delivery) <= 16
        actual += ids(delivery)
        delivery.ack(timeout=TIMEOUT_S)
    assert actual == list(range(100))
    assert submission.result(timeout=TIMEOUT_S).completed


def buffers(column: pa.Array) -> list[pa.Buffer]:
    """Return a column's buffers at every nesting level, skipping those without cells."""
    if not len(column):
        return []
    if isinstance(column, (pa.ListArray, pa.FixedSizeListArray)):
        own = column.buffers()[: 2 if isinstance(column, pa.ListArray) else 1]
        return [buffer for buffer in own if buffer is not None] + buffers(column.values)
    return [buffer for buffer in column.buffers() if buffer is not None and buffer.size]


@pytest.mark.rule("B-15", "EC-3")
@settings(
    max_examples=40,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(case=cases())
def test_delivery_to_arrow_is_zero_copy(
    lab: tuple[LoopbackNode, nervix_ffi.Session], case: Case
) -> None:
    """Every buffer points into the delivery's stream and keeps it alive."""
    _, session = lab
    feed, receiver = create_pipeline(session, case.fields, 16)
    with feed, receiver:
        feed.submit(to_arrow_batch(case), timeout=TIMEOUT_S)
        delivery = receiver.next(timeout=TIMEOUT_S)
        stream = pa.py_buffer(delivery.batch().ipc)
        addresses = range(stream.address, stream.address + stream.size + 1)
        batches = [delivery.to_arrow(), pa.record_batch(delivery), delivery.batch().to_arrow()]
        for batch in batches:
            for column in batch.columns:
                for buffer in buffers(column):
                    assert buffer.address in addresses
                    assert buffer.address + buffer.size in addresses
                    assert buffer.address % 8 == 0
        delivery.ack(timeout=TIMEOUT_S)
        delivery.close()
        expected = canonical(case, to_arrow_batch(case))
        del stream, delivery
        assert [canonical(case, batch) for batch in batches] == [expected] * 3


@pytest.mark.rule("B-15")
def test_delivery_batch_is_cached(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    feed = producer(session, "gated")
    receiver = consumer(session)
    feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = receiver.next(timeout=TIMEOUT_S)
    assert delivery.batch() is delivery.batch()
    delivery.ack(timeout=TIMEOUT_S)


# ---- invalid batches

ALL_TYPES = (
    "id U64, maybe I32 OPTIONAL, flag BOOL, text STRING, raw BYTES OPTIONAL, real F32, at DATETIME,"
    " tags VEC<STRING>, grid ARRAY<I16, 2, 2>, spans VEC<ARRAY<DATETIME, 2>> OPTIONAL"
)


@pytest.fixture
def wide(node: LoopbackNode, session: nervix_ffi.Session) -> Iterator[nervix_ffi.Producer]:
    """A producer with every column type. Checks that nothing is sent and the session survives."""
    for statement in (
        f"CREATE SCHEMA everything ({ALL_TYPES});",
        "CREATE RELAY all SCHEMA everything UNBRANCHED;",
        "CREATE CLIENT PRODUCER INGESTOR wide FROM SCHEMA everything"
        " MODE ACK PARALLEL MAX 8 ACK TIMEOUT 60s RETRY POLICY BACKOFF 10ms"
        " MAX 40ms ON QUIESCE SUSPEND TIMESTAMP NOW TO all INHERIT ALL UNBRANCHED"
        " FLUSH IMMEDIATE ON MESSAGE ERROR LOG"
        " ON GENERAL ERROR LOG;",
    ):
        session.execute(for_protocol(statement), timeout=TIMEOUT_S)
    sender = session.open_producer("wide", ALL_TYPES, timeout=TIMEOUT_S)
    yield sender
    assert counts(node)["batches"]["received"] == 0
    assert sender.pending() == []
    assert sender.send(table(), timeout=TIMEOUT_S).completed


def arrow_schema() -> pa.Schema:
    return pa.schema(
        [
            pa.field("id", pa.uint64(), nullable=False),
            pa.field("maybe", pa.int32()),
            pa.field("flag", pa.bool_(), nullable=False),
            pa.field("text", pa.string(), nullable=False),
            pa.field("raw", pa.binary()),
            pa.field("real", pa.float32(), nullable=False),
            pa.field("at", pa.timestamp("ns", tz="+00:00"), nullable=False),
            pa.field("tags", pa.list_(pa.string()), nullable=False),
            pa.field("grid", pa.list_(pa.list_(pa.int16(), 2), 2), nullable=False),
            pa.field("spans", pa.list_(pa.list_(pa.timestamp("ns", tz="UTC"), 2))),
        ]
    )


def table(**columns: Any) -> pa.Table:
    """Build one valid row, overriding the given columns."""
    good: dict[str, Any] = {
        "id": 1, "maybe": 2, "flag": True, "text": "t", "raw": b"r", "real": 1.5, "at": 0,
        "tags": ["a"],
        "grid": [[1, 2], [3, 4]], "spans": [[0, 1]],
    }  # fmt: skip
    result = pa.table(
        {name: pa.array([value], arrow_schema().field(name).type) for name, value in good.items()}
    )
    for name, column in columns.items():
        result = result.set_column(result.schema.get_field_index(name), name, column)
    return result


BAD_ARROW: dict[str, tuple[Callable[[], Any], str]] = {
    "wrong width": (lambda: table(id=pa.array([1], pa.int64())), "id"),
    "wrong unit": (lambda: table(at=pa.array([0], pa.timestamp("us", tz="UTC"))), "at"),
    "wrong zone": (lambda: table(at=pa.array([0], pa.timestamp("ns", tz="Europe/Berlin"))), "at"),
    "no zone": (lambda: table(at=pa.array([0], pa.timestamp("ns"))), "at"),
    "a null in a required column": (lambda: table(text=pa.array([None], pa.string())), "text"),
    "a null in a list": (lambda: table(tags=pa.array([["a", None]])), "tags"),
    "wrong fixed length": (
        lambda: table(grid=pa.array([[[1, 2, 3]]], pa.list_(pa.list_(pa.int16(), 3), 1))),
        "grid",
    ),
    "a variable-length list": (lambda: table(grid=pa.array([[[1, 2], [3, 4]]])), "grid"),
    "a missing column": (lambda: table().drop_columns(["flag"]), "flag"),
    "an extra column": (lambda: table().append_column("more", pa.array([1])), "more"),
    "other names": (lambda: table().rename_columns([*arrow_schema().names[:-1], "spun"]), "spun"),
}


@pytest.mark.rule("P-3", "B-13")
@pytest.mark.parametrize("name", BAD_ARROW)
def test_schema_mismatch_names_column(wide: nervix_ffi.Producer, name: str) -> None:
    make, field = BAD_ARROW[name]
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=field):
        wide.submit(make(), timeout=TIMEOUT_S)
    wide.batch(table())


@pytest.mark.rule("P-3")
def test_too_many_rows(wide: nervix_ffi.Producer) -> None:
    many = table().take([0] * 65_537)
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"65,?536"):
        wide.submit(many, timeout=TIMEOUT_S)


@pytest.mark.rule("P-3")
def test_batch_from_another_endpoint(
    node: LoopbackNode, session: nervix_ffi.Session, wide: nervix_ffi.Producer
) -> None:
    other = producer(session)
    for batch in (other.batch(rows(1)), other.batch([])):
        with pytest.raises(nervix_ffi.InvalidArgumentError):
            wide.submit(batch, timeout=TIMEOUT_S)


# ---- fields


@pytest.mark.rule("B-12")
def test_field_nesting_limit(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    def deep(levels: int) -> str:
        return "VEC<" * levels + "U8" + ">" * levels

    mode = (
        "MODE ACK PARALLEL MAX 8 ACK TIMEOUT 60s RETRY POLICY BACKOFF 10ms MAX 40ms"
        " ON QUIESCE SUSPEND TIMESTAMP NOW"
    )
    execute(
        node,
        f"CREATE SCHEMA deep (nested {deep(16)});",
        "CREATE RELAY deep SCHEMA deep UNBRANCHED;",
        f"CREATE CLIENT PRODUCER INGESTOR deep FROM SCHEMA deep {mode} TO deep INHERIT ALL"
        " UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG"
        " ON GENERAL ERROR LOG;",
    )
    opened = session.open_producer("deep", f"nested {deep(16)}", timeout=TIMEOUT_S)
    assert len(opened.schema.fields[0].levels) == 17
    value: Any = 7
    for _ in range(16):
        value = [value]
    assert opened.batch([{"nested": value}]).rows() == [{"nested": value}]
    assert opened.send([{"nested": value}], timeout=TIMEOUT_S).completed
    with pytest.raises(nervix_ffi.RejectedError) as caught:
        session.open_producer("deep", f"nested {deep(28)}", timeout=TIMEOUT_S)
    assert caught.value.refusal is nervix_ffi.enums.OpenRefusal.SCHEMA_MISMATCH
    opens = count_requests(node, "OpenIngestorRequest"), count_requests(node, "OpenEmitterRequest")
    for levels in (29, 32, 33):
        for call in (session.open_producer, session.open_consumer):
            with pytest.raises(nervix_ffi.InvalidArgumentError):
                call("deep", f"nested {deep(levels)}", timeout=TIMEOUT_S)
    assert (
        count_requests(node, "OpenIngestorRequest"),
        count_requests(node, "OpenEmitterRequest"),
    ) == opens
    assert opened.send([{"nested": value}], timeout=TIMEOUT_S).completed


@pytest.mark.rule("B-12")
@pytest.mark.parametrize(
    "fields",
    [
        "",
        "id",
        "id U99",
        "id ARRAY<U8, 0>",
        "id ARRAY<U8>",
        "id ARRAY<U8, 2147483648>",
        "id ARRAY<U8, -1>",
        "id VEC<U8, 3>",
        "id VEC<>",
    ],
)
def test_invalid_fields(node: LoopbackNode, session: nervix_ffi.Session, fields: str) -> None:
    for call in (session.open_producer, session.open_consumer):
        with pytest.raises(nervix_ffi.InvalidArgumentError):
            call("quick", fields, timeout=TIMEOUT_S)
    assert (
        count_requests(node, "OpenIngestorRequest")
        == count_requests(node, "OpenEmitterRequest")
        == 0
    )


# ---- processes


@pytest.mark.unix
@pytest.mark.rule("B-2", "X-7")
@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_fork_with_open_endpoints(node: LoopbackNode) -> None:
    """Inherited handles are closed in the child only, and the child can open its own."""
    session = connect(node)
    feed = producer(session, "gated")
    receiver = consumer(session)
    other_producer = producer(session)
    submission = feed.submit(rows(1), timeout=TIMEOUT_S)
    delivery = receiver.next(timeout=TIMEOUT_S)
    batch = delivery.batch()
    child = os.fork()
    if child == 0:
        status = 1
        try:
            for call in (
                lambda: feed.submit(rows(2), timeout=TIMEOUT_S),
                lambda: submission.result(timeout=TIMEOUT_S),
                lambda: receiver.next(timeout=TIMEOUT_S),
                lambda: delivery.ack(timeout=TIMEOUT_S),
                lambda: session.domain_clock("lab"),
            ):
                try:
                    call()
                except nervix_ffi.ClosedError:
                    continue
                os._exit(2)
            other_producer.close(timeout=TIMEOUT_S)  # As the end of an inherited block does.
            assert batch.rows() == rows(1)
            delivery.close()
            with (
                nervix_ffi.connect(node.uri, domain=DOMAIN, timeout=TIMEOUT_S) as child_session,
                producer(child_session) as child_producer,
            ):
                status = 0 if child_producer.send(rows(3), timeout=TIMEOUT_S).completed else 3
        finally:
            os._exit(status)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert delivery.rows() == rows(1)
    delivery.ack(timeout=TIMEOUT_S)
    assert submission.result(timeout=TIMEOUT_S).completed
    assert other_producer.send(rows(4), timeout=TIMEOUT_S).completed
    session.close()
