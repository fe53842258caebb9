"""Models as rows and schemas, and rows that are validated one at a time."""

from __future__ import annotations

import math
import sys
import traceback
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import pandas as pd
import polars as pl
import pyarrow as pa
import pydantic
import pytest

import nervix_ffi
from nervix_ffi import REDACTED, Batch, DataError, Duration, InvalidArgumentError, Schema, Timestamp
from nervix_ffi._data.schema import batch_schema
from nervix_ffi._data.values import Redacted
from nervix_ffi.errors import TypeMismatchError
from nervix_ffi.testing import LoopbackNode
from tests.features.load.support import read


class Size(Enum):
    SMALL = "s"


NOON = datetime(2030, 1, 1, 12, tzinfo=timezone.utc)
FIELDS: dict[str, tuple[Any, Any, str]] = {
    "orderId": (Annotated[int, "U8"], 7, "U8"),
    "note": (str | None, None, "STRING OPTIONAL"),
    "at": (datetime, NOON, "DATETIME"),
    "laps": (tuple[timedelta, ...], (timedelta(1),), "VEC<DURATION>"),
    "point": (Annotated[list[float], "ARRAY<F32, 1>"] | None, [0.5], "ARRAY<F32, 1> OPTIONAL"),
    "size": (Size, Size.SMALL, "STRING"),
    "side": (Literal["a", "b"], "a", "STRING"),
    "key": (UUID, UUID(int=1), "STRING"),
    "pin": (pydantic.SecretStr, pydantic.SecretStr("1"), "STRING SENSITIVE"),
}
HINTS = {name: hint for name, (hint, _, _) in FIELDS.items()}
MODELS: list[Any] = [
    make_dataclass("Slots", HINTS.items(), slots=True, frozen=True, kw_only=True),
    NamedTuple("Tuple", list(HINTS.items())),
    TypedDict("Dict", HINTS),
    pydantic.create_model("Pydantic", **HINTS),
]


@pytest.mark.parametrize("model", MODELS)
def test_models_round_trip(model: Any) -> None:
    schema = Schema(model)
    assert schema == Schema(", ".join(f"{name} {kind}" for name, (_, _, kind) in FIELDS.items()))
    row = model(**{name: value for name, (_, value, _) in FIELDS.items()})
    batch = Batch.from_data(schema, [row])
    assert batch.rows(model) == [row]
    assert read([row], schema) == read(iter([row]), schema) == batch.rows()
    with pytest.raises(TypeError):
        Batch.from_data(schema, row)


@pytest.mark.parametrize(
    ("fields", "hint"),
    [
        ("m I64", int),
        ("n I64", str),
        ("n I64", float),
        ("n BOOL", int),
        ("n I64 OPTIONAL", int),
        ("n VEC<I64>", int),
        ("n VEC<I64>", list[str]),
        ("n DATETIME", date),
    ],
)
def test_mismatch_fails_without_any_row(fields: str, hint: Any) -> None:
    with pytest.raises(TypeMismatchError) as caught:
        Batch.from_data(Schema(fields), []).rows(make_dataclass("Model", [("n", hint)]))
    assert caught.value.field == "n"


def test_annotations_choose_the_precision() -> None:
    @dataclass
    class Times:
        a: datetime
        b: int = field(init=False)

    schema = Schema("a DATETIME, b DATETIME, unused I64 OPTIONAL")
    (row,) = Batch.from_data(schema, [{"a": Timestamp(1999), "b": Timestamp(1999)}]).rows(Times)
    assert (row.a.microsecond, row.b) == (1, 1999)


@pytest.mark.parametrize(
    "hint", [Size, UUID, Annotated[str, pydantic.Field(max_length=1, alias="N")]]
)
def test_validation_errors_hide_the_value(hint: Any) -> None:
    batch = Batch.from_data(Schema("n STRING"), [{"n": "hunter2"}])
    with pytest.raises(DataError) as caught:
        batch.rows(pydantic.create_model("Model", n=hint))
    assert caught.value.column == "n"
    assert "hunter2" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.rule("R-4")
@pytest.mark.usefixtures("each_api")
def test_subscriptions_yield_models() -> None:
    class Payment(pydantic.BaseModel):
        at: datetime
        card: str | Redacted

    graph = f"""CREATE UNPACED DOMAIN d; USE d; {Schema(Payment).create_statement("payment")}
        CREATE RELAY payments SCHEMA payment UNBRANCHED; START;"""
    expected = Payment(at=datetime.fromtimestamp(0, timezone.utc), card=REDACTED)
    with LoopbackNode(load=graph) as node, nervix_ffi.connect(node.uri, domain="d") as session:
        payments = session.subscribe("payments")
        with pytest.raises(TypeMismatchError) as caught:
            payments.rows(make_dataclass("Plain", [("card", str | None)]))
        assert caught.value.field == "card"
        node.publish("payments", [{"at": Timestamp(0), "card": "1"}] * 3)
        assert next(payments.rows(Payment)) == expected
        assert next(payments.rows()) == {"at": 0, "card": REDACTED}
        assert payments.next(timeout=30).rows(Payment) == [expected]


def test_schemas_of_tables() -> None:
    data = {"Order ID": [1], "at": [NOON], "day": [NOON.date()], "price": [Decimal("1.5")]}
    fields = ["order_id I64", "at DATETIME", "day DATETIME", "price STRING"]
    for make in (pa.table, pd.DataFrame, pl.DataFrame, pl.LazyFrame):
        schema = Schema(make(data))
        assert str(schema) == ", ".join(f"{entry} OPTIONAL" for entry in fields)
        assert len(read(make(data), schema)) == 1


@pytest.mark.parametrize("hint", [Any, dict[str, int], int | str, list[int | None], Decimal])
def test_unsupported_annotations_are_named(hint: Any) -> None:
    with pytest.raises(InvalidArgumentError, match=r"Model\.odd"):
        Schema(make_dataclass("Model", [("odd", hint)]))


EDGES = [
    sign * 2**bits + step
    for bits in (0, 7, 8, 15, 16, 24, 31, 32, 53, 63, 64)
    for sign in (1, -1)
    for step in (-1, 0, 1)
]
VALUES = [*EDGES, None, True, 0.1, -0.0, 3.4028235e38, 1e39, math.inf, math.nan, 10**400, NOON]
VALUES += [
    "",
    "é\0😀" * 99,
    "\ud800",
    b"",
    b"x" * 999,
    NOON.replace(tzinfo=None),
    timedelta(0),
    Timestamp(-(2**63)),
    Timestamp(2**63),
    Duration(1),
    [1],
]


@pytest.mark.parametrize(
    "kind",
    [
        "U8",
        "I8",
        "U16",
        "I16",
        "U32",
        "I32",
        "U64",
        "I64",
        "F32",
        "F64",
        "BOOL",
        "STRING",
        "BYTES",
        "DATETIME",
        "DURATION",
    ],
)
def test_fast_paths_agree_with_the_conversion_table(kind: str) -> None:
    for shape, values in ((kind, VALUES), (f"ARRAY<{kind}, 1> OPTIONAL", [None, *zip(VALUES)])):
        schema = batch_schema(f"n {shape}")
        for value in values:
            table = packed = None
            with suppress(DataError):
                table = Batch.from_data(schema, [{"n ": value}]).rows()  # Only the core matches it.
            with suppress(DataError):
                packed = Batch.from_data(schema, [{"n": value}]).rows()
            assert repr(table) == repr(packed)


def test_conversions_keep_reference_counts() -> None:
    text = "x" * len(VALUES)
    schema = Schema("s STRING, n U8")
    before = sys.getrefcount(text)
    for last in (1, text):
        with suppress(DataError):
            rows = Batch.from_data(schema, [{"s": text, "n": 1}, {"s": text, "n": last}]).rows()
    del last
    copies = [{"s": "x" * len(VALUES)}]
    counts = [
        (sys.getrefcount(entry[0]), sys.getrefcount(entry[0]["s"])) for entry in (rows, copies)
    ]
    assert (sys.getrefcount(text), counts[0]) == (before, counts[1])


@pytest.mark.parametrize(
    "annotation",
    [
        Annotated[str, "SENSITIVE"],
        Annotated[str, "sensitive"],
        Annotated[str, "string SENSITIVE"],
        Annotated[pydantic.SecretStr | str, "STRING"],
    ],
)
def test_derived_schema_keeps_sensitive_marks(annotation: Any) -> None:
    (pin,) = Schema(make_dataclass("Card", [("pin", annotation)])).fields
    assert pin.sensitive


@pytest.mark.parametrize("strict", [False, True])
def test_pydantic_dataclass_ignores_aliases_and_hides_refused_values(strict: bool) -> None:
    @pydantic.dataclasses.dataclass(frozen=strict, config=pydantic.ConfigDict(strict=strict))
    class Card:
        pin: str = pydantic.Field("", alias="code", max_length=4)

    schema = Schema("pin STRING SENSITIVE")
    secret = "hunter2"
    assert Batch.from_data(schema, [{"pin": "1234"}]).rows(Card)[0].pin == "1234"
    with pytest.raises(DataError) as caught:
        Batch.from_data(schema, [{"pin": secret}]).rows(Card)
    assert caught.value.column == "pin"
    assert secret not in "".join(traceback.format_exception(caught.value))
