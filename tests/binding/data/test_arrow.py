"""Round trips of random schemas and rows, from the node to Python and Arrow."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import nervix_ffi
from nervix_ffi import REDACTED, Rows
from nervix_ffi.enums import CellState, Part, Type
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, next_event
from tests.support.plexus import for_protocol
from tests.support.values import (
    Case,
    Field,
    Kind,
    cases,
    from_arrow,
    from_python,
    to_table,
    without_payload,
)

SERIAL = itertools.count()


@pytest.fixture(scope="module")
def lab() -> Iterator[tuple[LoopbackNode, nervix_ffi.Session]]:
    """One node and session for every example."""
    with (
        LoopbackNode(load="CREATE UNPACED DOMAIN lab; USE lab; START;") as node,
        nervix_ffi.connect(node.uri, domain="lab", timeout=TIMEOUT_S) as session,
    ):
        yield node, session


def expected_value(field: Field, value: Any) -> Any:
    """Return the value expected from `rows()`, ignoring NaN payloads."""
    return REDACTED if field.sensitive else without_payload(field.kind, value)


def actual_value(field: Field, value: Any) -> Any:
    return value if value is REDACTED else from_python(field.kind, value)


def state(field: Field, value: Any) -> CellState:
    if field.sensitive:
        return CellState.REDACTED
    return CellState.NULL if value is None else CellState.VALUE


def levels(kind: Kind) -> list[tuple[Type, int]]:
    """The levels of a type, outermost first."""
    if kind.element is None:
        return [(Type[kind.name], 0)]
    return [
        (Type.LIST if kind.name == "VEC" else Type.FIXED_LIST, kind.length),
        *levels(kind.element),
    ]


def compare_arrow(field: Field, column: pa.Array, arrow_field: pa.Field, values: list[Any]) -> None:
    """Compare a column bit for bit. A redacted column must be all null and marked as such."""
    assert arrow_field.name == field.name
    assert arrow_field.type == field.kind.arrow()
    if field.sensitive:
        assert arrow_field.nullable
        assert arrow_field.metadata == {b"nervix.redacted": b"true"}
        assert column.null_count == len(column)
        return
    assert arrow_field.nullable == field.nullable
    assert not arrow_field.metadata
    column.validate(full=True)
    assert from_arrow(field.kind, column) == values


def check_event(case: Case, event: Rows, by_id: dict[int, dict[str, Any]]) -> list[int]:
    """Check that every accessor returns the published rows."""
    ids: list[Any] = event.column("id").to_list()
    rows = [by_id[number] for number in ids]

    for read, row in zip(event.rows(), rows):
        assert list(read) == [field.name for field in case.fields]
        for field in case.fields:
            assert actual_value(field, read[field.name]) == expected_value(field, row[field.name])

    batch = event.to_arrow()
    imported = pa.record_batch(event)
    for candidate in (batch, imported):
        for index, field in enumerate(case.fields):
            compare_arrow(
                field,
                candidate.column(index),
                candidate.schema.field(index),
                [row[field.name] for row in rows],
            )

    for field in case.fields:
        column = event.column(field.name)
        assert list(column.states) == [state(field, row[field.name]) for row in rows]
        if field.kind.name in ("F32", "F64") and not field.sensitive:
            bits = column.values.cast("B").cast("I" if field.kind.name == "F32" else "Q")
            assert list(bits) == [row[field.name] or 0 for row in rows]

    key_fields = [field for name in case.key for field in case.fields if field.name == name]
    if not key_fields:
        assert event.key is None
    else:
        key = event.key
        assert key is not None
        for field in key_fields:
            assert actual_value(field, key[field.name]) == expected_value(
                field, rows[0][field.name]
            )
            column = event.column(field.name, Part.BRANCH_KEY)
            assert list(column.states) == [state(field, rows[0][field.name])]
    return ids


@pytest.mark.rule("R-3", "R-4", "R-5", "B-4", "B-6")
@settings(
    max_examples=120,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(case=cases())
def test_rows_round_trip(lab: tuple[LoopbackNode, nervix_ffi.Session], case: Case) -> None:
    node, session = lab
    number = next(SERIAL)
    session.execute(
        f"CREATE SCHEMA s{number} ({', '.join(field.plexus() for field in case.fields)});",
        timeout=TIMEOUT_S,
    )
    branching = "UNBRANCHED"
    if case.key:
        keys = [field.plexus() for name in case.key for field in case.fields if field.name == name]
        session.execute(f"CREATE SCHEMA k{number} ({', '.join(keys)});", timeout=TIMEOUT_S)
        session.execute(
            for_protocol(f"CREATE PARAMETRIZER b{number} SCHEMA k{number} TTL 1m;"),
            timeout=TIMEOUT_S,
        )
        branching = f"BRANCHED BY b{number}"
    session.execute(f"CREATE RELAY r{number} SCHEMA s{number} {branching};", timeout=TIMEOUT_S)
    with session.subscribe(f"r{number}") as subscription:
        for schema_field, field in zip(subscription.schema.fields, case.fields, strict=True):
            assert [(level.type, level.length) for level in schema_field.levels] == levels(
                field.kind
            )
            assert (schema_field.name, schema_field.nullable, schema_field.sensitive) == (
                field.name,
                field.nullable,
                field.sensitive,
            )
        rows = to_table(case.fields, case.rows)
        node.publish(f"r{number}", rows, domain="lab")
        by_id = {row["id"]: row for row in case.rows}
        seen: list[int] = []
        while len(seen) < len(case.rows):
            event = next_event(subscription)
            assert isinstance(event, Rows), event
            seen += check_event(case, event, by_id)
        assert sorted(seen) == sorted(by_id)
        assert case.key or seen == list(by_id)


@settings(max_examples=25, suppress_health_check=list(HealthCheck))
@given(case=cases(), step=st.integers(1, 3), datetimes=st.booleans())
def test_row_iterator_agrees_with_events(
    lab: tuple[LoopbackNode, nervix_ffi.Session], case: Case, step: int, datetimes: bool
) -> None:
    """``Subscription.rows`` joins events into an Arrow batch; an event reads its own frame."""
    node, session = lab
    name = f"joined{next(SERIAL)}"
    fields = ", ".join(field.plexus() for field in case.fields)
    session.execute(f"CREATE SCHEMA {name} ({fields});", timeout=TIMEOUT_S)
    session.execute(f"CREATE RELAY {name} SCHEMA {name} UNBRANCHED;", timeout=TIMEOUT_S)
    with session.subscribe(name) as joined, session.subscribe(name) as events:
        expected: list[dict[str, Any]] = []
        for start in range(0, len(case.rows), step):
            node.publish(name, to_table(case.fields, case.rows[start : start + step]), domain="lab")
        while len(expected) < len(case.rows):
            expected += next_event(events).rows(datetimes=datetimes)
        rows = joined.rows(datetimes=datetimes, idle_timeout=TIMEOUT_S)
        assert repr(list(itertools.islice(rows, len(expected)))) == repr(expected)


@pytest.mark.rule("R-3", "R-5")
@settings(
    max_examples=60,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(case=cases())
def test_arrow_round_trip(lab: tuple[LoopbackNode, nervix_ffi.Session], case: Case) -> None:
    """Published Arrow data survives the row encoding bit for bit."""
    node, session = lab
    number = next(SERIAL)
    fields = [field._replace(sensitive=False) for field in case.fields]
    session.execute(
        f"CREATE SCHEMA s{number} ({', '.join(field.plexus() for field in fields)});",
        timeout=TIMEOUT_S,
    )
    session.execute(f"CREATE RELAY r{number} SCHEMA s{number} UNBRANCHED;", timeout=TIMEOUT_S)
    source = session.subscribe(f"r{number}", name="first")
    node.publish(f"r{number}", to_table(fields, case.rows), domain="lab")
    event = next_event(source)
    assert isinstance(event, Rows)
    batch = event.to_arrow()
    source.close()
    with session.subscribe(f"r{number}") as subscription:
        node.publish(f"r{number}", batch, domain="lab")
        again = next_event(subscription)
        assert isinstance(again, Rows)
        for index, field in enumerate(fields):
            values = [row[field.name] for row in case.rows]
            assert from_arrow(field.kind, again.to_arrow().column(index)) == values
        assert again.to_arrow().schema.equals(batch.schema)
