"""Values and names that the client inserts into statements."""

from __future__ import annotations

import pickle
from collections.abc import Callable, Iterator
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from nervix_ffi import CommandFailed, InvalidArgumentError, RejectedError, Session
from nervix_ffi._native.lexer import tokenize
from nervix_ffi._plexus.statements import bind_params
from nervix_ffi.enums import OpenRefusal
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode

FLOATS = st.floats(allow_nan=False, allow_infinity=False)
STRINGS = st.text("$t1a;'\"/\\\n é")
ZONES = st.integers(-720, 720).map(lambda minutes: timezone(timedelta(minutes=minutes)))
VALUES: dict[str, st.SearchStrategy[Any]] = {
    "I8": st.integers(-128, 127),
    "I64": st.integers(-(2**63), 2**63 - 1),
    "U64": st.integers(0, 2**64 - 1),
    "F64": FLOATS,
    "BOOL": st.booleans(),
    "STRING": STRINGS,
    "BYTES": st.binary(),
    "DATETIME": st.datetimes(datetime(1678, 1, 1), datetime(2262, 1, 1), timezones=ZONES),
    "DURATION": st.timedeltas(timedelta(days=-100_000), timedelta(days=100_000)),
}


@pytest.fixture(scope="module")
def server() -> Iterator[LoopbackNode]:
    with LoopbackNode(load=SHOP_GRAPH) as node:
        yield node


@pytest.fixture(scope="module")
def client(server: LoopbackNode) -> Iterator[Session]:
    with server.connect(domain="Shop") as session:
        for kind in VALUES:
            session.execute(f"CREATE SCHEMA s_{kind} (n I64, v {kind});")
            session.execute(f"CREATE RELAY r_{kind} SCHEMA s_{kind} UNBRANCHED;")
        yield session


@given(FLOATS)
@example(0.00005)
@example(5e-324)
@example(-0.0)
@example(1.7976931348623157e308)
def test_float_is_exact(value: float) -> None:
    literal = bind_params("$1", [value]).strip("()")
    assert [part.isdecimal() for part in literal.lstrip("-").split(".")] == [True, True]
    assert float(literal).hex() == value.hex()


@given(STRINGS)
def test_string_is_one_token(value: str) -> None:
    assert [token.kind for token in tokenize(bind_params("$1;", [value]))] == ["string", "symbol"]


@settings(max_examples=100)
@given(st.one_of(st.tuples(st.just(kind), values) for kind, values in VALUES.items()))
@example(("I8", -128))
@example(("I64", -(2**63)))
@example(("U64", 2**64 - 1))
@example(("F64", 5e-324))
def test_round_trip(server: LoopbackNode, client: Session, case: tuple[str, Any]) -> None:
    kind, value = case
    if kind in ("I8", "U64"):
        where = f"v = $1 AS {kind}"
        values = [value]
    else:
        where = "v = $1 AND v IN $2"
        values = [value, [value]]
    with client.subscribe(f"r_{kind}", where=f"n = 1 OR {where} // end", params=values) as rows:
        server.publish(f"r_{kind}", [{"n": n, "v": value} for n in (0, 1)], domain="shop")
        assert next(rows.rows())["n"] == 0


def test_clauses_get_bare_literals() -> None:
    values = [datetime(2030, 1, 1, tzinfo=timezone.utc), -7]
    expected = "AT '2030-01-01T00:00:00.000000000Z' { a = -7 } '$1' // $3"
    assert bind_params("AT $1 { a = $2 } '$1' // $3", values) == expected


@pytest.mark.parametrize(
    "value",
    [
        *(2**64, -(2**63) - 1, float("nan"), float("inf"), Decimal(2**53 + 1), Decimal("1e-400")),
        *(datetime(2030, 1, 1), datetime(1, 1, 2, tzinfo=timezone.utc), date(2030, 1, 1)),
        *(timedelta.max, [[1]], {"a": 1}, ["\ud800"]),
    ],
)
def test_inexact_value_is_refused(value: object) -> None:
    with pytest.raises(InvalidArgumentError, match=r"\$2"):
        bind_params("$1 $2", [1, value])


@pytest.mark.parametrize(("query", "values"), [("$1", None), ("$0", [1]), ("$1 '$2'", [1, 2])])
def test_parameters_must_match_values(query: str, values: list[int] | None) -> None:
    with pytest.raises(InvalidArgumentError):
        bind_params(query, values)


@pytest.mark.parametrize(
    "call",
    [
        Session.use,
        Session.relay_state,
        Session.subscribe,
        Session.open_producer,
        Session.open_consumer,
        lambda session, text: session.relay_state("sales", key={text: 1}),
        lambda session, text: session.subscribe("sales", name=text),
        lambda session, text: session.subscribe("sales", sample_rate=text),
        lambda session, text: session.subscribe("sales", where=f"TRUE; x {text}"),
    ],
)
def test_injection_is_refused(client: Session, call: Callable[[Session, str], object]) -> None:
    for text in ("a; DROP RELAY sales", "a b", "a//", "a\n", "", "é", "a" * 129):
        with pytest.raises(InvalidArgumentError):
            call(client, text)


def test_names_are_case_insensitive(client: Session) -> None:
    client.execute("USE SHOP;")
    assert client.domain == "shop"
    client.open_producer("Till", "Item STRING, Cents I64", domain="SHOP").close()
    client.attach_clock("SHOP").close()
    with client.transaction("SHOP") as transaction:
        transaction.execute("CREATE SCHEMA Visit (Page STRING);")
    client.run_script("CREATE SUBSCRIPTION Watch TO Sales; DELETE SUBSCRIPTION WATCH;")
    assert client.stats()["connections_lost"] == 0


@pytest.mark.parametrize("open_endpoint", [Session.open_producer, Session.open_consumer])
def test_missing_endpoint_has_a_typed_refusal(client: Session, open_endpoint: Any) -> None:
    with pytest.raises(RejectedError) as caught:
        open_endpoint(client, "typo")
    assert caught.value.refusal == OpenRefusal.ENDPOINT_NOT_FOUND


def test_error_contains_no_secret(server: LoopbackNode, client: Session) -> None:
    server.control("disposition", disposition="RequestFailed", message="hush is too short")
    for _ in ("the injected message", "the parser's diagnostics"):
        with pytest.raises(CommandFailed) as caught:
            client.execute("CREATE USER u WITH PASSWORD $1 TWICE;", ["hush"])
        error = caught.value
        assert "hush" not in f"{error} {error!r} {error.execution!r} {pickle.dumps(error)!r}"


# rule: L-2
def test_describe_backup_is_refused_locally(client: Session) -> None:
    outcome = client.execute("DESCRIBE BACKUP 'shop.backup';", check=False)
    assert (outcome.completed, outcome.origin) == (False, None)
