"""Converting Python rows to batch columns."""

from __future__ import annotations

import struct
from collections import OrderedDict
from datetime import datetime, timedelta, timezone
from types import MappingProxyType
from typing import Any

import numpy as np
import pandas as pd
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nervix_ffi import REDACTED, Batch, DataError, Duration, InvalidArgumentError, Schema, Timestamp
from nervix_ffi._data.fields import Level
from nervix_ffi.enums import Type
from tests.binding.data.strategies import schemas

pytestmark = pytest.mark.rule("B-13")

VALUES: dict[Type, st.SearchStrategy[Any]] = {
    Type.U8: st.integers(0, 2**8 - 1),
    Type.I8: st.integers(-(2**7), 2**7 - 1),
    Type.U16: st.integers(0, 2**16 - 1),
    Type.I16: st.integers(-(2**15), 2**15 - 1),
    Type.U32: st.integers(0, 2**32 - 1),
    Type.I32: st.integers(-(2**31), 2**31 - 1),
    Type.U64: st.integers(0, 2**64 - 1),
    Type.I64: st.integers(-(2**63), 2**63 - 1),
    Type.F32: st.floats(width=32, allow_nan=False),
    Type.F64: st.floats(allow_nan=False),
    Type.BOOL: st.booleans(),
    Type.STRING: st.text(st.characters(exclude_categories=["Cs"]), max_size=5),
    Type.BYTES: st.binary(max_size=5),
    Type.DATETIME: st.integers(-(2**63), 2**63 - 1).map(Timestamp),
    Type.DURATION: st.integers(-(2**63), 2**63 - 1).map(Duration),
}


def field_values(levels: tuple[Level, ...]) -> st.SearchStrategy[Any]:
    outer = levels[0]
    if outer.type == Type.LIST:
        return st.lists(field_values(levels[1:]), max_size=3)
    if outer.type == Type.FIXED_LIST:
        return st.lists(field_values(levels[1:]), min_size=outer.length, max_size=outer.length)
    return VALUES[Type(outer.type)]


@st.composite
def schemas_and_rows(draw: st.DrawFn) -> tuple[Schema, list[dict[str, Any]]]:
    schema = draw(schemas())
    values = {field.name: field_values(field.levels) for field in schema.fields}
    rows = st.fixed_dictionaries(
        {
            field.name: st.none() | values[field.name] if field.nullable else values[field.name]
            for field in schema.fields
        }
    )
    return schema, draw(st.lists(rows, max_size=6))


def columns(schema: Schema, rows: list[Any], cast: bool = False) -> list[list[Any]]:
    """Build a batch from the rows and read its columns back."""
    batch = Batch.from_data(schema, rows, cast=cast)
    return [batch.column(name).to_list() for name in schema.names]


@given(schemas_and_rows())
def test_values_round_trip(case: tuple[Schema, list[dict[str, Any]]]) -> None:
    schema, rows = case
    assert columns(schema, rows) == [[row[field.name] for row in rows] for field in schema.fields]
    # Other spellings of the keys are matched by the core.
    renamed = [{f"{name} ": value for name, value in row.items()} for row in rows]
    assert columns(schema, renamed) == columns(schema, rows)


def column(fields: str, *values: Any, cast: bool = False) -> list[Any]:
    return columns(Schema(fields), [{"n": value} for value in values], cast)[0]


def test_missing_key_is_null() -> None:
    assert columns(Schema("a U8 OPTIONAL, b U8"), [{"b": 1}, {"a": 2, "b": 3}]) == [
        [None, 2],
        [1, 3],
    ]


def test_mappings_and_sequences() -> None:
    rows = [OrderedDict(n=(1, 2)), MappingProxyType({"n": np.array([3])})]
    assert columns(Schema("n VEC<U8>"), rows) == [[[1, 2], [3]]]
    assert column("n VEC<VEC<F32>>", np.ones((2, 1), np.float32)) == [[[1.0], [1.0]]]


def test_third_party_numbers() -> None:
    assert column("n U8", np.uint64(3), True.__index__()) == [3, 1]
    assert column("n F64", np.float32(0.5), np.float64(0.1), 2) == [0.5, 0.1, 2.0]


def test_numpy_and_pandas_scalars() -> None:
    assert column("n BOOL OPTIONAL", np.True_, np.False_, pd.NA) == [True, False, None]
    assert column("n VEC<BOOL>", [np.True_, False]) == [[True, False]]
    assert column("n DATETIME OPTIONAL", pd.NaT, np.datetime64("NaT", "ns"), None) == [None] * 3
    now = 1_700_000_000_123_456_789
    instants = [np.datetime64(now, "ns"), np.datetime64(-1, "us"), np.datetime64("1970-01-02")]
    assert column("n DATETIME", *instants, cast=True) == [now, -1000, 86_400 * 10**9]


def test_f32_rounding() -> None:
    assert column("n F32", 0.1) == [struct.unpack("f", struct.pack("f", 0.1))[0]]
    assert column("n F32", float("inf"), -0.0, 3) == [float("inf"), -0.0, 3.0]


def test_timestamps() -> None:
    noon = datetime(2030, 1, 1, 12, tzinfo=timezone(timedelta(hours=1)))
    assert column("n DATETIME", Timestamp(5), noon, pd.Timestamp(7, unit="ns", tz="UTC")) == [
        5,
        1_893_495_600_000_000_000,
        7,
    ]


def test_bytes() -> None:
    assert column("n BYTES", b"a", bytearray(b"b"), memoryview(b"c")) == [b"a", b"b", b"c"]


@pytest.mark.parametrize(
    ("fields", "values", "row"),
    [
        ("n U8", [1, 256], 1),
        ("n U8", [-1], 0),
        ("n I64", [2**63], 0),
        ("n U8", [True], 0),
        ("n U8", [1.0], 0),
        ("n U8", ["1"], 0),
        ("n BOOL", [1], 0),
        ("n STRING", [b"x"], 0),
        ("n STRING", ["ok", "\ud800"], 1),
        ("n BYTES", ["x"], 0),
        ("n F64", ["1.0"], 0),
        ("n F64", [True], 0),
        ("n F64", [2**53 + 1], 0),
        ("n F32", [2**24 + 1], 0),
        ("n F32", [1e300], 0),
        ("n F64", [10**400], 0),
        ("n DATETIME", [2**63], 0),
        ("n DATETIME", [1.5], 0),
        ("n DATETIME", [datetime(2030, 1, 1)], 0),
        ("n DATETIME", [np.datetime64("3000-01-01")], 0),
        ("n DATETIME", [np.datetime64(1, "ps")], 0),
        ("n DATETIME", [pd.NaT], 0),
        ("n I64", [np.datetime64(1, "ns")], 0),
        ("n U8", [np.True_], 0),
        ("n F64 OPTIONAL", [pd.NaT, "x"], 1),
        ("n U8", [1, None], 1),
        ("n U8", [REDACTED], 0),
        ("n STRING", [REDACTED], 0),
        ("n VEC<U8>", [[1], "ab"], 1),
        ("n VEC<U8>", [[1], {1: 2}], 1),
        ("n VEC<U8>", [[], [], [1, 256]], 2),
        ("n VEC<U8>", [[1], [], [None]], 2),
        ("n ARRAY<U8, 2>", [[1, 2], [3]], 1),
        ("n VEC<ARRAY<U8, 2>>", [[[1, 2]], [], [[1, 2], [3, 4], [5]]], 2),
        ("n VEC<VEC<STRING>>", [[["a"]], [["b"], [1]]], 1),
    ],
)
def test_invalid_value_reports_row_and_column(fields: str, values: list[Any], row: int) -> None:
    with pytest.raises(InvalidArgumentError) as caught:
        column(fields, *values)
    assert (caught.value.column, caught.value.row) == ("n", row)


def test_invalid_row() -> None:
    with pytest.raises(TypeError, match=r"row 1.*list"):
        columns(Schema("n U8"), [{"n": 1}, [1]])
    with pytest.raises(DataError) as caught:
        columns(Schema("n U8"), [{"n": 1}, {"n": 1, "m": 2}])
    assert (caught.value.row, caught.value.column) == (1, "m")


def test_errors_omit_values() -> None:
    for fields, value in (
        ("n U8", 987654321),
        ("n U8", "hunter2"),
        ("n STRING", 987654321),
        ("n VEC<U8>", "hunter2"),
    ):
        with pytest.raises(InvalidArgumentError) as caught:
            column(fields, value)
        assert "987654321" not in str(caught.value)
        assert "hunter2" not in str(caught.value)
