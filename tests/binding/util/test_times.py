"""Timestamp and Duration, and the values of other libraries' types."""

from __future__ import annotations

import json
import operator
import pickle
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

import arrow
import numpy as np
import pandas as pd
import pendulum
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nervix_ffi import Batch, DataError, Duration, Schema, Timestamp
from nervix_ffi._plexus.literals import format_literal
from tests.features.load.support import read

I64 = st.integers(-(2**63), 2**63 - 1)
DAY_NS = 86_400 * 10**9
NOON = datetime(2025, 1, 1, 12, tzinfo=timezone.utc)
NOON_NS = 1_735_732_800 * 10**9
SECOND = timedelta(seconds=1)


def arrives(kind: str, value: object, **options: Any) -> Any:
    """Return a value as it arrives from a list and from an iterator, which must agree."""
    schema = Schema(f"n {kind}")
    (row,) = read([{"n": value}], schema, **options)
    assert read(iter([{"n": value}]), schema, **options) == [row]
    return row["n"]


@given(I64)
def test_conversions_round_down(nanoseconds: int) -> None:
    assert Timestamp(Timestamp(nanoseconds).to_datetime()) == nanoseconds // 1000 * 1000
    assert Duration(Duration(nanoseconds).to_timedelta()) == nanoseconds // 1000 * 1000


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        (Timestamp(5) + 1, Timestamp(6)),
        (1 + Timestamp(5), Timestamp(6)),
        (Timestamp(5) + np.int64(1), Timestamp(6)),
        (SECOND + Timestamp(5), Timestamp(10**9 + 5)),
        (Timestamp(5) - SECOND, Timestamp(5 - 10**9)),
        (Timestamp(5) - Duration(1), Timestamp(4)),
        (Duration(1) + Timestamp(5), Timestamp(6)),
        (Timestamp(5) + pd.Timedelta(1, "ns"), Timestamp(6)),
        (NOON - Duration(1), Timestamp(NOON_NS - 1)),
        (Timestamp(5) - Timestamp(7), Duration(-2)),
        (NOON - Timestamp(NOON_NS - 1), Duration(1)),
        (Duration(5) - 1, Duration(4)),
        (SECOND - Duration(5), Duration(10**9 - 5)),
        (sum([Duration(1), Duration(2)]), Duration(3)),
        (abs(-2 * Duration(5)), Duration(10)),
        (Timestamp(1) + Timestamp(2), 3),
        (Timestamp(1) + 0.5, 1.5),
        (Duration(3) * 0.5, 1.5),
        (pickle.loads(pickle.dumps(Timestamp(5))), Timestamp(5)),
    ],
)
def test_arithmetic(result: object, expected: object) -> None:
    assert (type(result), result) == (type(expected), expected)


def test_arithmetic_with_an_array() -> None:
    result: Any = Timestamp(5) - np.array([1, 2])
    assert result.tolist() == [4, 3]


def test_only_repr_differs_from_int() -> None:
    assert repr(Timestamp(-(2**63))) == "<Timestamp 1677-09-21T00:12:43.145224192Z>"
    assert repr(Duration(-1_500_000_000)) == "<Duration -0:00:01.500>"
    assert f"{Timestamp(5)} {Duration(6)!s} {json.dumps(Timestamp(7))}" == "5 6 7"


@pytest.mark.parametrize("value", [1.5, "1", True, None, pd.NaT, Duration(1), SECOND])
def test_timestamp_refuses_other_types(value: Any) -> None:
    with pytest.raises(TypeError):
        Timestamp(value)


def test_timestamp_needs_a_zone() -> None:
    with pytest.raises(ValueError, match="tzinfo"):
        Timestamp(datetime(2020, 1, 1))


@pytest.mark.parametrize("kind", ["DATETIME", "DURATION", "VEC<DATETIME>"])
@pytest.mark.parametrize("number", [1_800_000_000, 1.0, np.int64(1), Decimal(1), "1"])
def test_bare_number_is_refused(kind: str, number: object) -> None:
    rows = [{"n": [number] if kind.startswith("VEC") else number}]
    with pytest.raises(DataError, match="unit"):
        Batch.from_data(Schema(f"n {kind}"), rows, cast=True)
    with pytest.raises(DataError, match="unit"):
        read(rows, Schema(f"n {kind}"))


def test_unit_applies_to_bare_numbers_only() -> None:
    rows = read([{"n": 5}, {"n": Timestamp(5)}], Schema("n DATETIME"), epoch_unit="s")
    assert rows == [{"n": 5 * 10**9}, {"n": 5}]
    with pytest.raises(DataError):
        arrives("DATETIME", Duration(5), epoch_unit="ns")
    with pytest.raises(DataError):
        arrives("DURATION", Timestamp(5), duration_unit="ns")


def test_other_uses_of_a_timestamp() -> None:
    assert arrives("VEC<I64>", [Timestamp(5), Duration(6)]) == [5, 6]
    assert arrives("STRING", Timestamp(NOON)) == arrives("STRING", NOON)
    assert format_literal([Timestamp(NOON), Duration(SECOND)]) == format_literal([NOON, SECOND])


class WholeFraction(datetime):
    """Like Google's DatetimeWithNanoseconds."""

    nanosecond = 600_000_123


def lying(base: type, *arguments: object, **options: object) -> Any:
    """Return an instance of a subclass that overrides every way of reading its value."""
    names = "__str__ __repr__ __int__ __index__ __float__ __bytes__ __sub__ __floordiv__ hex"
    names += " bit_length is_finite date time utcoffset toordinal total_seconds timestamp"
    namespace: dict[str, object] = dict.fromkeys(names.split(), lambda *_: 1)
    namespace |= dict.fromkeys(["days", "seconds", "microseconds", "year", "hour"], 1)
    return type("Lying", (base,), namespace)(*arguments, **options)


CASES = [
    ("DATETIME", WholeFraction(2025, 1, 1, 12, 0, 0, 600_000, timezone.utc), NOON_NS + 600_000_123),
    ("DATETIME", pd.Timestamp(NOON_NS + 1, tz="Asia/Tokyo"), NOON_NS + 1),
    ("DATETIME", pd.Timestamp(-1, tz="UTC"), -1),
    ("DATETIME", np.datetime64(NOON_NS + 1, "ns"), NOON_NS + 1),
    ("DATETIME", pendulum.instance(NOON).in_timezone("Europe/Paris"), NOON_NS),
    ("DATETIME", arrow.get(NOON).to("US/Pacific"), NOON_NS),
    ("DATETIME", lying(datetime, 2025, 1, 1, 12, tzinfo=timezone.utc), NOON_NS),
    ("DURATION", pendulum.duration(seconds=-5), -5 * 10**9),
    ("DURATION", pendulum.duration(weeks=1, microseconds=-1), 7 * 86_400 * 10**9 - 1000),
    ("DURATION", pd.Timedelta(-1, "ns"), -1),
    ("DURATION", np.timedelta64(-5, "s"), -5 * 10**9),
    ("DURATION", lying(timedelta, seconds=-5), -5 * 10**9),
    ("I64", lying(int, 7), 7),
    ("F64", lying(float, "inf"), float("inf")),
    ("STRING", lying(str, "a"), "a"),
    ("STRING", lying(Decimal, "1.50"), "1.50"),
    ("BYTES", lying(bytes, b"a"), b"a"),
    ("BYTES", lying(bytearray, b"a"), b"a"),
]


@pytest.mark.parametrize("case", range(len(CASES)))
def test_subclasses_keep_their_value(case: int) -> None:
    kind, value, expected = CASES[case]
    assert arrives(kind, value) == expected
    assert arrives(f"VEC<{kind}>", [value]) == [expected]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("DATETIME", pd.Timestamp(np.datetime64("12000-01-01"))),
        ("DURATION", pd.Timedelta(np.timedelta64(10**15, "s"))),
        ("DURATION", np.timedelta64(1, "M")),
    ],
    ids=["year-12000", "aeons", "month"],
)
def test_values_without_nanoseconds_are_refused(kind: str, value: object) -> None:
    with pytest.raises(DataError):
        arrives(kind, value)


@pytest.mark.filterwarnings("ignore:The 'generic' unit:DeprecationWarning")
def test_duration_without_a_unit_is_refused() -> None:
    with pytest.raises(DataError):
        arrives("DURATION", np.timedelta64(5))


def test_pydantic_fields() -> None:
    model = pydantic.create_model("Model", at=Timestamp, took=Duration)
    row = model(at=NOON, took=SECOND)
    assert type(row.model_dump()["at"]) is Timestamp
    assert repr(model.model_validate_json(row.model_dump_json())) == repr(row)
    assert model.model_json_schema()["properties"]["at"]["type"] == "integer"
    with pytest.raises(pydantic.ValidationError):
        model(at=5, took=SECOND)


ORDERINGS = [operator.lt, operator.le, operator.gt, operator.ge]


@pytest.mark.parametrize("compare", ORDERINGS)
@pytest.mark.parametrize("step", [-1, 0, 1])
@pytest.mark.parametrize(
    ("kind", "other"),
    [
        (Timestamp, NOON),
        (Timestamp, NOON.astimezone(timezone(timedelta(hours=-3)))),
        (Timestamp, pd.Timestamp(NOON) + pd.Timedelta(7, "ns")),
        (Timestamp, datetime.max.replace(tzinfo=timezone.utc)),
        (Timestamp, 5),
        (Duration, timedelta(minutes=-5)),
        (Duration, pd.Timedelta(7, "ns")),
        (Duration, 5),
    ],
)
def test_ordering_is_exact(compare: Any, step: int, kind: Any, other: Any) -> None:
    value = kind(other) + step
    assert compare(value, other) is compare(step, 0)
    assert compare(other, value) is compare(0, step)


@pytest.mark.parametrize("compare", ORDERINGS)
@pytest.mark.parametrize(
    ("value", "other"),
    [
        (Timestamp(0), datetime(1970, 1, 1)),
        (Timestamp(0), NOON.date()),
        (Timestamp(0), timedelta()),
        (Duration(0), NOON),
    ],
)
def test_ordering_refuses_other_kinds(compare: Any, value: int, other: object) -> None:
    for pair in ((value, other), (other, value)):
        with pytest.raises(TypeError):
            compare(*pair)


def test_equality_and_hash_are_those_of_int() -> None:
    assert Timestamp(NOON) != NOON
    assert {Timestamp(5), Duration(5)} == {5}
    assert 4.5 < Duration(5) < 5.5


@given(
    st.lists(I64 | st.integers(-2000, 2000) | st.integers(-106_751, 106_751).map(DAY_NS.__mul__))
)
def test_columns_round_down_as_single_values(numbers: list[int]) -> None:
    rows = [{"at": Timestamp(number), "span": Duration(number)} for number in numbers]
    batch = Batch.from_data(Schema("at DATETIME, span DURATION"), rows)
    expected = [{"at": row["at"].to_datetime(), "span": row["span"].to_timedelta()} for row in rows]
    assert repr(batch.rows(datetimes=True)) == repr(expected)
