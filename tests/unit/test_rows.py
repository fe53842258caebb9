"""Rows of Python values become the columns of a batch, or are refused with the column and the row named."""

from __future__ import annotations

import struct
from collections import OrderedDict
from datetime import datetime, timedelta, timezone
from types import MappingProxyType
from typing import Any

import numpy as np
import pandas as pd
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nervix_ffi import REDACTED, Batch, DataError, InvalidArgumentError, Schema
from nervix_ffi._data.schema import Level
from nervix_ffi.enums import Type
from tests.unit.test_schema import schemas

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
    Type.DATETIME: st.integers(-(2**63), 2**63 - 1),
    Type.DURATION: st.integers(-(2**63), 2**63 - 1),
}


def value_of(levels: tuple[Level, ...]) -> st.SearchStrategy[Any]:
    """A Python value of a field's type."""
    outer = levels[0]
    if outer.type == Type.LIST:
        return st.lists(value_of(levels[1:]), max_size=3)
    if outer.type == Type.FIXED_LIST:
        return st.lists(value_of(levels[1:]), min_size=outer.length, max_size=outer.length)
    return VALUES[Type(outer.type)]


@st.composite
def schemas_and_rows(draw: st.DrawFn) -> tuple[Schema, list[dict[str, Any]]]:
    schema = draw(schemas())
    values = {field.name: value_of(field.levels) for field in schema.fields}
    rows = st.fixed_dictionaries(
        {
            field.name: st.none() | values[field.name] if field.nullable else values[field.name]
            for field in schema.fields
        }
    )
    return schema, draw(st.lists(rows, max_size=6))


def columns(schema: Schema, rows: list[Any], cast: bool = False) -> list[list[Any]]:
    """Every column, made of the rows and read again."""
    batch = Batch.from_data(schema, rows, cast=cast)
    return [batch.column(name).to_list() for name in schema.names]


@settings(deadline=None)
@given(schemas_and_rows())
def test_every_value_arrives_as_it_is(made: tuple[Schema, list[dict[str, Any]]]) -> None:
    schema, rows = made
    assert columns(schema, rows) == [[row[field.name] for row in rows] for field in schema.fields]
    # Other spellings of the keys take the path through the conversion table.
    renamed = [{f"{name} ": value for name, value in row.items()} for row in rows]
    assert columns(schema, renamed) == columns(schema, rows)


def column(fields: str, *values: Any, cast: bool = False) -> list[Any]:
    return columns(Schema(fields), [{"n": value} for value in values], cast)[0]


def test_a_name_that_is_missing_is_a_null() -> None:
    assert columns(Schema("a U8 OPTIONAL, b U8"), [{"b": 1}, {"a": 2, "b": 3}]) == [
        [None, 2],
        [1, 3],
    ]


def test_any_mapping_is_a_row_and_a_tuple_or_an_array_a_list() -> None:
    rows = [OrderedDict(n=(1, 2)), MappingProxyType({"n": np.array([3])})]
    assert columns(Schema("n VEC<U8>"), rows) == [[[1, 2], [3]]]
    assert column("n VEC<VEC<F32>>", np.ones((2, 1), np.float32)) == [[[1.0], [1.0]]]


def test_numbers_of_other_libraries_are_numbers() -> None:
    assert column("n U8", np.uint64(3), True.__index__()) == [3, 1]
    assert column("n F64", np.float32(0.5), np.float64(0.1), 2) == [0.5, 0.1, 2.0]


def test_scalars_of_numpy_and_pandas_are_the_values_that_they_stand_for() -> None:
    assert column("n BOOL OPTIONAL", np.True_, np.False_, pd.NA) == [True, False, None]
    assert column("n VEC<BOOL>", [np.True_, False]) == [[True, False]]
    assert column("n DATETIME OPTIONAL", pd.NaT, np.datetime64("NaT"), None) == [None, None, None]
    now = 1_700_000_000_123_456_789
    instants = [np.datetime64(now, "ns"), np.datetime64(-1, "us"), np.datetime64("1970-01-02")]
    assert column("n DATETIME", *instants, cast=True) == [now, -1000, 86_400 * 10**9]


def test_a_float_is_rounded_to_the_nearest_f32() -> None:
    assert column("n F32", 0.1) == [struct.unpack("f", struct.pack("f", 0.1))[0]]
    assert column("n F32", float("inf"), -0.0, 3) == [float("inf"), -0.0, 3.0]


def test_instants_are_nanoseconds_or_datetimes_with_a_zone() -> None:
    noon = datetime(2030, 1, 1, 12, tzinfo=timezone(timedelta(hours=1)))
    assert column("n DATETIME", 5, noon, pd.Timestamp(7, unit="ns", tz="UTC")) == [
        5,
        1_893_495_600_000_000_000,
        7,
    ]


def test_bytes_are_bytes() -> None:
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
def test_a_value_that_a_field_does_not_hold_names_column_and_row(
    fields: str, values: list[Any], row: int
) -> None:
    with pytest.raises(InvalidArgumentError) as failure:
        column(fields, *values)
    assert (failure.value.column, failure.value.row) == ("n", row)


def test_a_row_that_is_none_is_refused() -> None:
    with pytest.raises(TypeError, match="row 1 is of type list"):
        columns(Schema("n U8"), [{"n": 1}, [1]])
    with pytest.raises(DataError, match='row 1, column "m"'):
        columns(Schema("n U8"), [{"n": 1}, {"n": 1, "m": 2}])


def test_no_message_shows_a_value() -> None:
    for fields, value in (
        ("n U8", 987654321),
        ("n U8", "hunter2"),
        ("n STRING", 987654321),
        ("n VEC<U8>", "hunter2"),
    ):
        with pytest.raises(InvalidArgumentError) as failure:
            column(fields, value)
        assert "987654321" not in str(failure.value)
        assert "hunter2" not in str(failure.value)
