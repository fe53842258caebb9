"""The rows and columns of an event."""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow
import pytest

import nervix_ffi
from nervix_ffi import (
    REDACTED,
    InvalidArgumentError,
    Session,
)
from nervix_ffi.enums import Part
from nervix_ffi.testing import LoopbackNode
from tests.support import node_with
from tests.support.garden import GRAPH, PLANTS, next_rows

node = node_with(GRAPH)


@pytest.fixture
def session(node: LoopbackNode) -> Iterator[Session]:
    with nervix_ffi.connect(node.uri, domain="garden", timeout=30) as opened:
        yield opened


@pytest.mark.rule("R-3", "R-4", "R-5")
def test_lists_match_in_python_and_arrow(node: LoopbackNode, session: Session) -> None:
    with session.subscribe("plants") as subscription:
        assert [field.type_name for field in subscription.schema.fields][3:7] == [
            "VEC<STRING>",
            "ARRAY<I16, 2, 2>",
            "VEC<ARRAY<DATETIME, 2>>",
            "VEC<F32>",
        ]
        node.publish("plants", PLANTS, domain="garden")
        rows = next_rows(subscription)
        assert rows.rows() == [{**plant, "secret": REDACTED} for plant in PLANTS]
        assert rows.key == {"bed": "a\0b"}
        assert [
            column.to_list() for column in map(rows.column, range(len(rows.schema.fields)))
        ] == [[row[name] for row in rows.rows()] for name in rows.schema.names]
        batch = rows.to_arrow()
        batch.validate(full=True)
        secret = batch.schema.field("secret")
        assert secret.nullable
        assert secret.metadata == {b"nervix.redacted": b"true"}
        assert batch.column("secret").null_count == 2
        for name in ("tags", "grid", "heights", "note", "raw", "alive"):
            assert batch.column(name).to_pylist() == [plant[name] for plant in PLANTS]
        assert batch.column("at").cast("int64").to_pylist() == [plant["at"] for plant in PLANTS]
        assert batch.column("heights").flatten().view(pyarrow.uint32()).to_pylist()[1] == 0x80000000
        assert pyarrow.record_batch(rows).equals(batch)
        del rows
        assert batch.column("tags").to_pylist()[0] == PLANTS[0]["tags"], (
            "a batch outlives its event"
        )
        # An unconsumed capsule releases its data when collected.
        node.publish("plants", PLANTS, domain="garden")
        next_rows(subscription).__arrow_c_array__()


def test_unknown_column(node: LoopbackNode, session: Session) -> None:
    subscription = session.subscribe("plants")
    node.publish("plants", PLANTS, domain="garden")
    rows = next_rows(subscription)
    for bad in (lambda: rows.column(99), lambda: rows.column(1, Part.BRANCH_KEY)):
        with pytest.raises(InvalidArgumentError):
            bad()
    assert session.execute("SHOW CREATE RELAY plants;").completed
