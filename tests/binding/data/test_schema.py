"""Schemas from field lists and from Arrow."""

from __future__ import annotations

import pyarrow as pa
import pytest
from hypothesis import given

from nervix_ffi import InvalidArgumentError, Schema
from nervix_ffi._data.fields import Level
from nervix_ffi.enums import Type
from tests.binding.data.strategies import SCALARS, schemas

pytestmark = pytest.mark.rule("B-12")

TEXT = (
    "id U32, tags VEC<STRING> OPTIONAL, grid ARRAY<I16, 2, 3>,"
    " spans VEC<ARRAY<DATETIME, 2>> OPTIONAL, at DATETIME,"
    " secret STRING SENSITIVE, raw BYTES OPTIONAL SENSITIVE, flag BOOL, small F32, large F64"
)

NUMBERS = (
    pa.uint8(),
    pa.int8(),
    pa.uint16(),
    pa.int16(),
    pa.uint32(),
    pa.int32(),
    pa.uint64(),
    pa.int64(),
    pa.float32(),
    pa.float64(),
)
ARROW = dict(
    zip(
        SCALARS,
        (
            *NUMBERS,
            pa.bool_(),
            pa.string(),
            pa.binary(),
            pa.timestamp("ns", "UTC"),
            pa.duration("ns"),
        ),
    )
)


def test_parse_field_list() -> None:
    schema = Schema(TEXT)
    assert str(schema) == TEXT
    assert repr(schema) == f"Schema({TEXT!r})"
    assert schema.names == (
        "id",
        "tags",
        "grid",
        "spans",
        "at",
        "secret",
        "raw",
        "flag",
        "small",
        "large",
    )
    assert schema.fields[2].levels == (
        Level(Type.FIXED_LIST, 2),
        Level(Type.FIXED_LIST, 3),
        Level(Type.I16),
    )
    assert (schema.fields[6].nullable, schema.fields[6].sensitive) == (True, True)


@given(schemas())
def test_string_round_trip(schema: Schema) -> None:
    assert (
        Schema(str(schema)) == Schema(str(schema).replace(" ", "\n  ")) == Schema(schema) == schema
    )


def _arrow(levels: tuple[Level, ...]) -> pa.DataType:
    outer = levels[0]
    return (
        ARROW[Type(outer.type)]
        if outer.type in ARROW
        else pa.list_(_arrow(levels[1:]), outer.length or -1)
    )


@given(schemas())
def test_arrow_schema_lacks_only_sensitivity(schema: Schema) -> None:
    arrow = pa.schema(
        [
            pa.field(field.name, _arrow(field.levels), nullable=field.nullable)
            for field in schema.fields
        ]
    )
    assert str(Schema(arrow)) == str(schema).replace(" SENSITIVE", "")


def test_equivalent_arrow_types() -> None:
    loose = pa.schema(
        [
            pa.field(
                "a",
                pa.large_list(pa.field("element", pa.large_string(), nullable=True)),
                metadata={"x": "y"},
            ),
            pa.field("b", pa.list_view(pa.string_view()), nullable=False),
            pa.field("c", pa.binary_view()),
            pa.field("d", pa.timestamp("ns", "UTC")),
            pa.field("e", pa.timestamp("ns", "Etc/UTC")),
            pa.field("f", pa.timestamp("ns", "Z")),
            pa.field("g", pa.dictionary(pa.int32(), pa.string())),
        ],
        metadata={"x": "y"},
    )
    assert str(Schema(loose)) == (
        "a VEC<STRING> OPTIONAL, b VEC<STRING>, c BYTES OPTIONAL, d DATETIME OPTIONAL,"
        " e DATETIME OPTIONAL, f DATETIME OPTIONAL,"
        " g STRING OPTIONAL"
    )


@pytest.mark.parametrize(
    "kind",
    [
        pa.struct([("x", pa.int32())]),
        pa.list_(pa.month_day_nano_interval()),
        pa.null(),
    ],
    ids=str,
)
def test_unsupported_arrow_type(kind: pa.DataType) -> None:
    with pytest.raises(InvalidArgumentError, match="odd"):
        Schema(pa.schema([pa.field("odd", kind)]))


@pytest.mark.parametrize(
    ("text", "pattern"),
    [
        ("id", "U8, I8"),
        ("", "id U32"),
        ("id U32,,", "','"),
        ("id U31", "U8, I8.*U31"),
        ("id VEC<U8, 3>", "'>'.*','"),
        ("id ARRAY<U8>", "length.*'>'"),
        ("id ARRAY<U8, 2147483648>", "2147483648"),
        ("id ARRAY<U8, x>", "length.*'x'"),
        ("id VEC<>", "U8, I8.*'>'"),
    ],
)
def test_invalid_field_list(text: str, pattern: str) -> None:
    with pytest.raises(InvalidArgumentError, match=pattern):
        Schema(text)


def test_invalid_argument_type() -> None:
    with pytest.raises(TypeError, match=r"Arrow.*dict"):
        Schema({"item": str})  # type: ignore[arg-type]
