"""Rows of every type keep their values, however they are sent, read and sent again."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import make_dataclass
from typing import Any, NamedTuple, TypedDict

import pydantic
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from nervix_ffi import Duration, Producer, Schema, Timestamp
from nervix_ffi.enums import Type
from nervix_ffi.testing import LoopbackNode
from tests.binding.data.test_rows import VALUES
from tests.support import TIMEOUT_S, connect
from tests.support.endpoints import emitter, ingestor

ANNOTATIONS: dict[Type, Any] = {
    Type.F32: float,
    Type.F64: float,
    Type.BOOL: bool,
    Type.STRING: str,
    Type.BYTES: bytes,
    Type.DATETIME: Timestamp,
    Type.DURATION: Duration,
}
#: The name, field type, annotation and values of a scalar and a list field of each type.
FIELDS: list[tuple[str, str, Any, st.SearchStrategy[Any]]] = []
for kind, values in VALUES.items():
    hint = ANNOTATIONS.get(kind, int)
    lists = st.none() | st.lists(values, max_size=2)
    FIELDS.append((f"one_{kind.name.lower()}", kind.name, hint, values))
    FIELDS.append(
        (f"many_{kind.name.lower()}", f"VEC<{kind.name}> OPTIONAL", list[hint] | None, lists)
    )
HINTS = {name: hint for name, _, hint, _ in FIELDS}
MODELS: list[Any] = [
    None,
    make_dataclass("Record", HINTS.items()),
    NamedTuple("Record", list(HINTS.items())),
    TypedDict("Record", HINTS),
    pydantic.create_model("Record", **HINTS),
]
ROWS = st.lists(
    st.fixed_dictionaries({name: values for name, _, _, values in FIELDS}), min_size=1, max_size=3
)


def write(producer: Producer, rows: list[Any]) -> None:
    with producer.writer(linger=60) as writer:
        for row in rows:
            writer.write(row)


METHODS: list[Callable[[Producer, list[Any]], object]] = [
    lambda producer, rows: producer.send(rows),
    lambda producer, rows: producer.submit(iter(rows)).result(),
    lambda producer, rows: producer.send(producer.batch(rows).to_arrow()),
    lambda producer, rows: producer.load(rows),
    lambda producer, rows: producer.load(iter(rows)),
    write,
]


@pytest.mark.hypothesis
def test_rows_survive_every_method_and_model() -> None:
    schema = Schema(", ".join(f"{name} {kind}" for name, kind, _, _ in FIELDS))
    graph = f"""CREATE UNPACED DOMAIN lab; USE lab; {schema.create_statement("row")}
        CREATE RELAY passing SCHEMA row UNBRANCHED; {ingestor("inlet", "passing")}
        {emitter("outlet", "passing DETACHED")} START;"""
    with LoopbackNode(load=graph, protocol="nxel") as node, connect(node) as session:
        producer = session.open_producer("inlet")
        consumer = session.open_consumer("outlet")

        @settings(max_examples=8, phases=[Phase.generate])
        @given(ROWS)
        def check(original: list[dict[str, Any]]) -> None:
            original = [{name: row[name] for name in HINTS} for row in original]
            rows: list[Any] = original
            for model in MODELS:
                for send in METHODS:
                    send(producer, rows)
                    with consumer.next(timeout=TIMEOUT_S) as delivery:
                        assert repr(delivery.rows()) == repr(original)  # Shows types and -0.0.
                        rows = delivery.rows(model)

        check()
