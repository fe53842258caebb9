"""Check the frames of the library and the node with an independent decoder."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi import Rows
from nervix_ffi.testing import LoopbackNode
from tests.conformance.probes import golden
from tests.conformance.wire import reader
from tests.support import (
    DOMAIN,
    REQUEST_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    endpoints,
    next_event,
    wait,
)
from tests.support.scenarios import scenario_table
from tests.support.tap import DATA, END_STREAM, HEADERS, PREFACE, Tap, http2_frames


def run_commands(tap: Tap) -> dict[str, nervix_ffi.Outcome]:
    """Run a sample of requests through the tap, and return the outcomes by name."""
    with nervix_ffi.connect(tap.uri, domain=DOMAIN, timeout=TIMEOUT_S) as session:
        outcomes = {
            "made": session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S),
            "failed": session.execute("CREATE RELAY;", timeout=TIMEOUT_S, check=False),
            "listed": session.execute("LIST DOMAINS;", timeout=TIMEOUT_S),
            "opened": session.execute(
                "CREATE SUBSCRIPTION s TO sites WHERE id AS I64 > 1;", timeout=TIMEOUT_S
            ),
            "closed": session.execute("DELETE SUBSCRIPTION s;", timeout=TIMEOUT_S),
        }
        session.execute("USE other;", timeout=TIMEOUT_S)
        session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
        session.suggest("SHOW é CREATE ", 6, page_size=7, timeout=TIMEOUT_S)
    return outcomes


@pytest.mark.rule("F-1", "F-2", "C-1", "L-1", "E-1", "S-1", "F-5")
def test_requests_match_arguments(tap: Tap) -> None:
    outcomes = run_commands(tap)
    requests = [reader.client(frame) for frame in tap.client_messages()]
    identities = [identity for identity, _, _ in requests]
    assert len(set(identities)) == len(identities)
    assert 0 not in identities

    commands: list[Any] = [body for _, name, body in requests if name == "CommandRequest"]
    assert [command.Query() for command in commands] == [
        b"CREATE SCHEMA made (id U32);",
        b"CREATE RELAY;",
        b"SHOW CLUSTER STATUS;",
    ]
    assert [command.Domain() for command in commands] == [b"lab", b"lab", b"other"]
    assert commands[0].ExecutionReference().decode() == outcomes["made"].reference
    assert commands[1].ExecutionReference().decode() == outcomes["failed"].reference
    for command in commands:
        # Outside a transaction both are absent, and absent is not zero.
        assert command.ExpectedTransactionPosition() is None
        assert command.ExpectedPreview() is None

    (subscribe,) = (body for _, name, body in requests if name == "SubscribeRequest")
    assert subscribe.Domain() == b"lab"
    texts = [value for value in strings(subscribe) if value.upper().startswith(b"CREATE")]
    assert texts == [b"CREATE SUBSCRIPTION s TO sites WHERE id AS I64 > 1;"] or texts == [
        b"CREATE SUBSCRIPTION s TO sites WHERE id AS I64 > 1"
    ]
    assert subscribe.SubscriptionType() == reader.get_class("SubscriptionType").Row

    (suggest,) = (body for _, name, body in requests if name == "SuggestRequest")
    assert (suggest.Input(), suggest.Cursor(), suggest.PageSize()) == (
        "SHOW é CREATE ".encode(),
        7,
        7,
    )
    assert [name for _, name, _ in requests if name == "ListDomainsRequest"] == [
        "ListDomainsRequest"
    ]


def strings(table: Any) -> list[bytes]:
    """Return all strings of a generated table."""
    decoded = []
    for name in dir(type(table)):
        if (
            name[0].isupper()
            and name not in ("Init", "GetRootAs")
            and not name.startswith("GetRoot")
        ):
            try:
                value = getattr(table, name)()
            except TypeError:
                continue
            if isinstance(value, bytes):
                decoded.append(value)
    return decoded


@pytest.mark.rule("F-1", "E-5", "S-2")
def test_replies_match_outcomes(tap: Tap) -> None:
    outcomes = run_commands(tap)
    replies = [
        decoded for frame in tap.server_messages() if (decoded := reader.reply(frame)) is not None
    ]
    commands = [body for _, name, body in replies if name == "CommandOutcome"]
    for body, outcome in zip(commands, (outcomes["made"], outcomes["failed"])):
        assert body.Message().decode() == outcome.message
        assert body.ExecutionReference().decode() == outcome.reference
        kind, _ = reader.member(body, "Disposition", "CommandDisposition")
        assert kind == ("CommandCompleted" if outcome.completed else "RequestFailed")
        assert body.Origin() == reader.get_class("OutcomeOrigin").Executed
        read = []
        for index in range(body.DiagnosticsLength()):
            diagnostic = body.Diagnostics(index)
            span = diagnostic.Span()
            read.append(
                (
                    diagnostic.Message().decode(),
                    None if span is None else (span.Start(), span.End()),
                )
            )
        assert read == [(diagnostic.message, diagnostic.span) for diagnostic in outcome.diagnostics]

    (opened,) = (body for _, name, body in replies if name == "SubscribeOutcome")
    kind, subscription = reader.member(opened, "Disposition", "SubscribeDisposition")
    assert kind == "SubscriptionOpened"
    handed = outcomes["opened"]
    assert handed.subscription is not None
    shown = handed.subscription.schema
    assert subscription.Subscription().Name().decode() == handed.subscription.name
    assert subscription.Subscription().Generation() == handed.subscription.generation
    schema = subscription.Schema()
    assert fields(schema, "Fields") == [
        (field.name, field.nullable, field.sensitive) for field in shown.fields
    ]
    assert (
        getattr(schema.Branch(), reader.named("Parametrizer", "Branch"))().decode() == shown.branch
    )
    assert fields(schema.Branch(), "Fields") == [
        (field.name, field.nullable, field.sensitive) for field in shown.key_fields
    ]


def fields(owner: Any, name: str) -> list[tuple[str, bool, bool]]:
    decoded = [getattr(owner, name)(index) for index in range(getattr(owner, f"{name}Length")())]
    return [(field.Name().decode(), field.Nullable(), field.Sensitive()) for field in decoded]


@pytest.mark.rule("F-1", "F-9", "R-3", "R-5", "B-3", "N-5")
@pytest.mark.parametrize("name", ["rows", "keys", "lists"])
def test_rows_match_scenario(name: str) -> None:
    scenario = golden.read_scenario(name)
    with (
        LoopbackNode(load=golden.graph(name)) as node,
        nervix_ffi.connect(node.uri, domain="conformance", timeout=TIMEOUT_S) as session,
        session.subscribe(scenario.relay) as subscription,
    ):
        for batch in golden.batches(name):
            node.publish(scenario.relay, scenario_table(name, batch), domain="conformance")
            event = next_event(subscription)
            assert isinstance(event, Rows)
            kind, body = reader.server(bytes(event.frame))
            assert kind == "SubscriptionRows"
            assert body.Subscription().Name().decode() == event.subscription
            assert body.Subscription().Generation() == event.generation
            decoded = body.Batch()
            rows = [reader.cells(decoded.Rows(index)) for index in range(decoded.RowsLength())]
            assert [" ".join(label_cells(scenario.fields, row)) for row in rows] == [
                golden.cells(scenario.fields, row) for row in batch
            ]
            key = decoded.BranchKey()
            if scenario.branch is None:
                assert key is None
            else:
                assert " ".join(label_cells(scenario.key, reader.cells(key))) == golden.cells(
                    scenario.key, batch[0]
                )


def label_cells(fields: list[golden.Field], row: list[str]) -> list[str]:
    return [f"{field.name}={cell}" for field, cell in zip(fields, row, strict=True)]


@pytest.mark.rule("F-2", "T-1", "X-7")
def test_http2_framing(tap: Tap) -> None:
    run_commands(tap)
    (connection,) = tap.connections
    assert connection.client_closed.wait(TIMEOUT_S)
    data = bytes(connection.from_client)
    assert data.startswith(PREFACE)
    frames = list(http2_frames(data))
    calls = {frame.stream for frame in frames if frame.kind == HEADERS}
    assert len(calls) == 1
    for frame in frames:
        if frame.kind in (DATA, HEADERS):
            assert not frame.flags & END_STREAM
    # Each message is one frame without a size prefix.
    for message in tap.client_messages():
        assert message[4:8] == b"NXCM"
        assert int.from_bytes(message[:4], "little") < len(message)
    for message in tap.server_messages():
        assert message[4:8] == reader.identifier()


@pytest.mark.rule("E-2", "C-1")
def test_retry_uses_new_request_identity(node: LoopbackNode, tap: Tap) -> None:
    node.control("drop_reply", count=2)
    with nervix_ffi.connect(
        tap.uri, domain=DOMAIN, timeout=TIMEOUT_S, request_timeout=REQUEST_TIMEOUT_S
    ) as session:
        execution = session.prepare("CREATE SCHEMA made (id U32); // as written")
        session.execute("USE elsewhere;", timeout=TIMEOUT_S)
        assert execution.run(timeout=TIMEOUT_S).completed
    requests = [reader.client(frame) for frame in tap.client_messages()]
    commands = [body for _, name, body in requests if name == "CommandRequest"]
    assert len(commands) == 3
    payloads = {
        (item.Query(), item.Domain(), item.ExecutionReference(), item.ExpectedTransactionPosition())
        for item in commands
    }
    assert payloads == {
        (b"CREATE SCHEMA made (id U32); // as written", b"lab", execution.reference.encode(), None)
    }
    assert len(tap.connections) == 3


@pytest.fixture
def tapped() -> Iterator[tuple[LoopbackNode, Tap]]:
    """A node with the endpoint graph, behind a recording proxy."""
    with LoopbackNode(load=endpoints.GRAPH) as node, Tap(node.uri) as tap:
        yield node, tap


#: Request types that the client does not use.
NEVER_SENT = {"ChoiceLookupRequest", "InspectTransactionRequest", "SelectDomainRequest"}


def send_all_request_types(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    session.attach_clock(timeout=TIMEOUT_S).close(timeout=TIMEOUT_S)
    session.subscribe("watched", timeout=TIMEOUT_S).close()
    session.execute("LIST DOMAINS;", timeout=TIMEOUT_S)
    node.control("delay", kind="SuggestRequest", when="before")
    given_up = nervix_ffi.CancelToken()
    suggesting = BackgroundCall(lambda: session.suggest("SHOW ", cancel=given_up))
    wait(node, held=1)
    given_up.trigger()
    with pytest.raises(nervix_ffi.CancelledError):
        suggesting.result()
    node.control("release")
    with session.transaction(timeout=TIMEOUT_S) as tx:
        tx.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
        node.control("transaction", action="detach")
        tx.execute("CREATE RELAY made_rows SCHEMA made UNBRANCHED;", timeout=TIMEOUT_S)
        session.execute("DESCRIBE TRANSACTION;", timeout=TIMEOUT_S)
    with endpoints.producer(session, "gated") as feed, endpoints.consumer(session) as consumer:
        submission = feed.submit(endpoints.rows(1), timeout=TIMEOUT_S)
        consumer.next(timeout=TIMEOUT_S).ack(timeout=TIMEOUT_S)
        assert submission.result(timeout=TIMEOUT_S).completed
        feed.close(timeout=TIMEOUT_S)
        consumer.close(timeout=TIMEOUT_S)


@pytest.mark.rule("CF-1", "Q-1", "F-1", "F-5", "C-1", "X-2")
def test_request_type_coverage(
    tapped: tuple[LoopbackNode, Tap],
) -> None:
    node, tap = tapped
    with connect(node, tap.uri) as session:
        send_all_request_types(node, session)
    requests = [reader.client(frame) for frame in tap.client_messages()]
    identities = [identity for identity, _, _ in requests]
    assert sorted(set(identities)) == sorted(identities)
    assert 0 not in identities
    union = {
        name
        for name, tag in vars(reader.get_class("ClientRequest")).items()
        if isinstance(tag, int)
    } - {"NONE"}
    assert {name for _, name, _ in requests} == union - NEVER_SENT
    positions = {
        body.Query(): body.ExpectedTransactionPosition()
        for _, name, body in requests
        if name == "CommandRequest"
    }
    # Position 0 is encoded explicitly, unlike an absent position.
    assert positions[b"BEGIN;"] is None
    assert positions[b"CREATE SCHEMA made (id U32);"] == 0
    assert positions[b"CREATE RELAY made_rows SCHEMA made UNBRANCHED;"] == 1


@pytest.mark.rule("P-1", "EC-1", "B-12", "F-1")
def test_open_requests_carry_fields_and_credit(
    tapped: tuple[LoopbackNode, Tap],
) -> None:
    node, tap = tapped
    declarations = "id U64, note STRING OPTIONAL, tags VEC<ARRAY<I16, 2>>, secret BYTES SENSITIVE"
    with connect(node, tap.uri) as session:
        opens: list[Callable[..., object]] = [session.open_producer, session.open_consumer]
        for call in opens:
            with pytest.raises(nervix_ffi.RejectedError):
                call(
                    "nothing",
                    declarations,
                    credit_batches=7,
                    credit_bytes=3 << 20,
                    timeout=TIMEOUT_S,
                )
    bodies = {
        name: body
        for _, name, body in map(reader.client, tap.client_messages())
        if name.startswith("Open")
    }
    assert set(bodies) == {"OpenIngestorRequest", "OpenEmitterRequest"}
    assert (
        bodies["OpenIngestorRequest"].Ingestor()
        == bodies["OpenEmitterRequest"].Emitter()
        == b"nothing"
    )
    for body in bodies.values():
        assert body.Domain() == b"lab"
        assert fields(body, "ExpectedFields") == [
            ("id", False, False),
            ("note", True, False),
            ("tags", False, False),
            ("secret", False, True),
        ]
        kind, outer = reader.member(body.ExpectedFields(2).FieldType(), "Shape", "FieldTypeShape")
        assert kind == "ListFieldType"
        kind, inner = reader.member(outer.Element(), "Shape", "FieldTypeShape")
        assert (kind, inner.Length()) == ("FixedListFieldType", 2)
        assert (body.MaxOutstandingBatches(), body.MaxOutstandingBytes()) == (7, 3 << 20)


#: The same rows in each input format. Some need normalising before they are sent.
ROWS = [{"id": 2**64 - 1, "note": "sought after"}, {"id": 0, "note": None}, {"id": 1, "note": ""}]
INPUTS: dict[str, Callable[[], Any]] = {
    "rows": lambda: ROWS,
    "table": lambda: pa.table(
        {
            "id": pa.array([row["id"] for row in ROWS], pa.uint64()),
            "note": [row["note"] for row in ROWS],
        }
    ),
    "metadata": lambda: INPUTS["table"]().replace_schema_metadata({"a": "b"}),
    "chunks": lambda: pa.concat_tables([INPUTS["table"]().slice(0, 1), INPUTS["table"]().slice(1)]),
    "large text": lambda: INPUTS["table"]().set_column(
        1, "note", pa.array([row["note"] for row in ROWS], pa.large_string())
    ),
    "slice": lambda: pa.concat_tables([INPUTS["table"]()] * 3).combine_chunks().slice(3, 3),
}


@pytest.mark.rule("P-3", "P-4", "B-13")
@pytest.mark.parametrize("protocol", INPUTS)
def test_batch_encoding_is_canonical(tapped: tuple[LoopbackNode, Tap], protocol: str) -> None:
    node, tap = tapped
    with connect(node, tap.uri) as session, endpoints.producer(session) as feed:
        assert feed.send(INPUTS[protocol](), timeout=TIMEOUT_S).completed
        grant = feed.grant
    (submitted,) = (
        body
        for _, name, body in map(reader.client, tap.client_messages())
        if name == "SubmitBatchRequest"
    )
    data = bytes(submitted.BatchAsNumpy())
    assert len(data) <= grant.max_batch_bytes
    assert data.endswith(b"\xff\xff\xff\xff\0\0\0\0")
    messages = list(pa.ipc.MessageReader.open_stream(data))
    assert [message.type for message in messages] == ["schema", "record batch"]
    # The string appears verbatim, so there is no compression or encoding.
    assert messages[1].body.to_pybytes().count(b"sought after") == 1
    schema = pa.ipc.read_schema(messages[0])
    assert schema.equals(
        pa.schema([pa.field("id", pa.uint64(), nullable=False), pa.field("note", pa.string())]),
        check_metadata=True,
    )
    assert schema.metadata is None
    assert [field.metadata for field in schema] == [None, None]
    batch = pa.ipc.read_record_batch(messages[1], schema)
    batch.validate(full=True)
    assert batch.to_pylist() == ROWS
