"""Values that need the conversion table: what is accepted, and what the errors advise."""

from __future__ import annotations

import ipaddress
import json
import math
import sqlite3
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date, datetime, timezone
from decimal import Decimal
from enum import Enum
from itertools import count
from pathlib import PurePosixPath, PureWindowsPath
from typing import Annotated, Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pydantic
import pydantic.v1
import pytest
import sqlalchemy
from freezegun import freeze_time
from typing_extensions import TypedDict

from nervix_ffi import Batch, DataError, Schema
from tests.features.load.support import read

NAIVE = datetime(2030, 1, 1, 12)


@dataclass
class Box:
    v: Any


class Model(pydantic.BaseModel):
    v: Any


class Open(pydantic.BaseModel, extra="allow"):
    pass


@pydantic.dataclasses.dataclass
class Checked:
    v: Any


def convert(kind, data, *, cast=True):
    return Batch.from_data(Schema(f"v {kind}"), data, cast=cast).column("v").to_list()[0]


def refusal(kind, data, *, cast=True):
    with pytest.raises(DataError) as caught:
        convert(kind, data, cast=cast)
    assert caught.value.column == "v"
    return caught.value.reason


PAIRS = {
    "list": lambda part: [part, part],
    "dict": lambda part: {"a": part, "b": part},
    "dataclass": lambda part: Box((part, part)),
    "secret": lambda part: [pydantic.Secret(part), pydantic.Secret(part)],
}


@pytest.mark.parametrize("pair", PAIRS)
def test_value_that_refers_to_itself_is_refused(pair):
    value = ["x" * 2_000_000]
    value.append(PAIRS[pair](value))
    assert "refers to itself" in refusal("STRING SENSITIVE", [{"v": value}])


@pytest.mark.parametrize("pair", PAIRS)
def test_shared_parts_are_read_a_bounded_number_of_times(pair):
    reads = []

    class Leaf:
        def get_secret_value(self):
            reads.append(None)
            assert len(reads) < 1000
            return 1

    value = Leaf()
    for _ in range(30):
        value = PAIRS[pair](value)
    assert "too large" in refusal("STRING SENSITIVE", [{"v": value}])


@pytest.mark.parametrize(
    "value",
    [[[["x" * 2**20] * 1000] * 1000] * 1000, np.broadcast_to("x", (10**4,) * 3)],
    ids=["list", "numpy"],
)
def test_shared_elements_are_bounded(value):
    assert "too large" in refusal("VEC<VEC<VEC<STRING>>>", [{"v": value}])


def test_shared_elements_are_read_a_bounded_number_of_times():
    reads = count()

    class Number(Enum):
        ONE = 1

        @property
        def value(self):
            assert next(reads) < 200_000
            return 1

    value = [[[Number.ONE] * 1000] * 1000] * 1000
    assert "too large" in refusal("VEC<VEC<VEC<U8>>>", [{"v": value}])
    assert convert("VEC<VEC<U8>>", [{"v": [[np.uint8(1)] * 1000] * 70}]) == [[1] * 1000] * 70


def test_shared_parts_arrive_whole():
    value = {"é\n": [1.5, None, True, 2**70]}
    for number in range(10):
        value = [value, number, {'"': value}]
    assert json.loads(convert("STRING", [{"v": value}])) == value


@pytest.mark.parametrize("depth", [64, 65, 100_000])
def test_depth_is_limited(depth):
    value = 1
    for _ in range(depth):
        value = [value]
    if depth == 64:
        assert json.loads(convert("STRING", [{"v": value}])) == value
    else:
        assert "64 levels" in refusal("STRING", [{"v": value}])


def fail(*_):
    raise AssertionError("an ignored value was read")


class Explosive:
    get_secret_value = fail


class LazyMapping(Mapping):
    def __getitem__(self, key):
        return 1 if key == "v" else fail()

    def __iter__(self):
        return iter(["other", "v"])

    def __len__(self):
        return 2


class LazyModel(pydantic.BaseModel, extra="allow"):
    v: int = 1
    other = pydantic.computed_field(property(fail), return_type=int)


@pytest.mark.parametrize(
    "make",
    [lambda: {"other": Explosive(), "v": "1"}, LazyMapping, LazyModel, lambda: LazyModel(x=2)],
)
def test_ignored_value_is_not_read(make):
    assert read([make()], "v U8", ignore_extra=True) == [{"v": 1}]


@pytest.mark.parametrize("inner", [Box(1), Model(v=1), Checked(1)])
@pytest.mark.parametrize(
    "wrap", [lambda v: v, lambda v: [{"a": (v,)}], pydantic.RootModel[Any], pydantic.Secret]
)
@pytest.mark.parametrize(
    "make", [Model, Open, Checked, lambda v: Box(Model(v=v)), lambda v: {"v": [Checked(v)]}]
)
def test_model_in_a_pydantic_model_is_refused(make, wrap, inner):
    assert "model_dump()" in refusal("STRING SENSITIVE", [make(v=wrap(inner))])


@pytest.mark.parametrize(
    "row",
    [
        {"v": Model(v=1)},
        Box(Box(1)),
        Box(Checked(1)),
        Model(v={"v": 1}),
        Model(v=pydantic.RootModel[dict[str, int]]({"v": 1})),
        Model(v=Model(v=1)).model_dump(),
    ],
)
def test_other_nested_values_are_json(row):
    assert convert("STRING", [row]) == '{"v":1}'


@pytest.mark.parametrize("version", ["2.9.2", "2.10.6", "1"])
@pytest.mark.parametrize("is_dataclass", [False, True])
def test_old_pydantic_is_refused_by_name(monkeypatch, version, is_dataclass):
    package = pydantic.v1 if version == "1" else pydantic
    if is_dataclass:
        model = package.dataclasses.dataclass(type("Old", (), {"__annotations__": {"v": int}}))
    else:
        model = package.create_model("Old", v=(int, ...))
    row = model(v=1)
    monkeypatch.setattr(pydantic, "VERSION", version)
    batch = Batch.from_data(Schema("v I64"), [{"v": 1}])
    for call in (lambda: Schema(model), lambda: convert("I64", [row]), lambda: batch.rows(model)):
        with pytest.raises(TypeError, match=f"pydantic {version}, which is too old"):
            call()


@pytest.mark.parametrize("cast", [False, True])
@pytest.mark.parametrize("nan", [math.nan, np.float32("nan"), np.float64("nan")])
def test_nan_is_not_text(nan, cast):
    for kind, value in ("STRING OPTIONAL", nan), ("VEC<STRING>", ["a", nan]):
        reason = refusal(kind, [{"v": value}], cast=cast)
        assert "pass None, or the DataFrame itself" in reason
        assert "cast" not in reason


def test_other_non_finite_values_are_spelled():
    assert convert("STRING", [{"v": {"a": math.nan}}]) == '{"a":"NaN"}'
    assert convert("STRING", [{"v": -math.inf}]) == "-Infinity"
    assert convert("STRING", [{"v": Decimal("NaN")}]) == "NaN"
    assert convert("F32", [{"v": Decimal("-Infinity")}]) == -math.inf
    assert convert("STRING", pa.table({"v": [math.nan]})) == "NaN"


@pytest.mark.parametrize("wrap", [list, pa.Table.from_pylist, pd.DataFrame])
@pytest.mark.parametrize(
    ("kind", "value", "advice"),
    [
        ("DATETIME", NAIVE, "set its zone; cast=True would assume UTC"),
        ("VEC<DATETIME>", [NAIVE], "set its zone; cast=True would assume UTC"),
        ("DATETIME", date(2030, 1, 1), "midnight in UTC"),
        ("DATETIME", "2030-01-01 12:00", "assumes UTC"),
        ("VEC<DATETIME>", '["2030-01-01 12:00"]', "assumes UTC"),
        ("F32", "0.123456789012", "nearest float"),
    ],
)
def test_advice_says_what_cast_would_change(wrap, kind, value, advice):
    assert advice in refusal(kind, wrap([{"v": value}]), cast=False)
    convert(kind, wrap([{"v": value}]))


def stream(rows):
    return pa.Table.from_pylist(rows).to_reader()


REFUSED_TYPES = [
    ("I64", True),
    ("BOOL", 1),
    ("STRING", b"a"),
    ("BYTES", "a"),
    ("DATETIME", 1),
    ("DURATION", 1.0),
    ("F64", NAIVE),
    ("I64", [1]),
    ("VEC<I64>", 1),
    ("VEC<I64>", [True]),
    ("I64", {"a": 1}),
]
REFUSED_VALUES = [("I64", 1.5), ("U8", 256), ("I64", "x"), ("DATETIME", datetime(3000, 1, 1))]


@pytest.mark.parametrize(
    ("wrap", "kind", "value"),
    [
        *((wrap, *case) for wrap in (list, stream) for case in REFUSED_TYPES),
        *((wrap, *case) for wrap in (list, pa.Table.from_pylist) for case in REFUSED_VALUES),
    ],
)
def test_cast_is_not_advised_if_it_would_not_help(wrap, kind, value):
    assert "cast" not in refusal(kind, wrap([{"v": value}]), cast=False)
    refusal(kind, wrap([{"v": value}]))


@pytest.mark.parametrize("cast", [False, True])
@pytest.mark.parametrize("wrap", [list, pa.Table.from_pylist, pd.DataFrame, stream])
def test_f32_is_the_nearest_float(wrap, cast):
    for value in (0.1, 16777217.0, 1e-60, 3.4028235e38, math.inf):
        nearest = float(np.float32(value))
        assert convert("F32", wrap([{"v": value}]), cast=cast) == nearest
        assert convert("VEC<F32>", wrap([{"v": [value]}]), cast=cast) == [nearest]
    assert "out of range" in refusal("F32", wrap([{"v": 3.5e38}]), cast=cast)
    for value in (16777217, Decimal(16777217), "16777217"):
        refusal("F32", wrap([{"v": value}]), cast=cast)


@pytest.mark.parametrize(
    "value",
    [
        ipaddress.ip_address("10.0.0.1"),
        ipaddress.ip_address("::1"),
        ipaddress.ip_network("10.0.0.0/8"),
        ipaddress.ip_interface("::1/64"),
        PurePosixPath("/a/b"),
        PureWindowsPath("c:/a"),
        pydantic.HttpUrl("https://example.com/a"),
        pydantic.PostgresDsn("postgres://a:1,b:2/shop"),
    ],
    ids=str,
)
def test_addresses_paths_and_urls_are_text(value):
    assert read([{"v": value}], "v STRING") == [{"v": str(value)}]
    assert json.loads(convert("STRING", [{"v": {"a": [value]}}])) == {"a": [str(value)]}
    assert "cast=True" in refusal("STRING", [{"v": value}], cast=False)
    assert "cast=True" not in refusal("I64", [{"v": value}], cast=False)


@pytest.mark.parametrize("cast", [False, True])
@pytest.mark.parametrize(
    ("value", "name"),
    [({"hunter2"}, "set"), (1j, "complex"), (pd.Period("2030"), "pandas.Period"), ({7: 1}, "int")],
)
def test_unsupported_value_is_named(value, name, cast):
    for row in ({"v": value}, {"v": {"a": [Box(value)]}}):
        reason = refusal("STRING", [row], cast=cast)
        assert f"of type {name} is not supported" in reason
        assert "hunter2" not in reason


def test_error_says_how_to_convert_a_database_row():
    database = sqlite3.connect(":memory:")
    database.row_factory = sqlite3.Row
    rows = database.execute("SELECT 1 AS v").fetchall()
    database.close()
    engine = sqlalchemy.create_engine("sqlite://")
    with engine.connect() as connection:
        others = connection.exec_driver_sql("SELECT 1 AS v").all()
    engine.dispose()
    for source, advice in (rows, r"dict\(row\)"), (others, r"row\._asdict\(\)"):
        with pytest.raises(TypeError, match=advice):
            convert("I64", source)
        with pytest.raises(TypeError, match=advice):
            read(source, "v I64")
        with pytest.raises(TypeError, match=advice):
            convert("I64", source[0])
        with pytest.raises(TypeError, match=advice):
            read(source[0], "v I64")
    with pytest.raises(TypeError, match=r"dict\(row\)"):
        read((row for _, row in pd.DataFrame({"v": [1]}).iterrows()), "v I64")


class Account(TypedDict):
    name: str
    password: Annotated[str, pydantic.Field(exclude=True)]


@pytest.mark.parametrize("in_list", [False, True])
def test_typed_dict_in_a_pydantic_model_is_refused(in_list):
    account = {"name": "ada", "password": "hunter2"}
    model = pydantic.create_model("Row", v=(list[Account | None] if in_list else Account, ...))
    row = model(v=[account] if in_list else account)
    assert "model_dump()" in refusal("STRING", [row])
    assert "hunter2" not in convert("STRING", [row.model_dump()])
    ordinary = pydantic.create_model("Row", v=(dict[str, str], ...))
    assert json.loads(convert("STRING", [ordinary(v=account)])) == account


@pytest.mark.parametrize("wrap", [list, pa.Table.from_pylist])
def test_advice_for_one_column_says_what_cast_does_to_another(wrap):
    data = wrap([{"price": Decimal("19.99"), "at": NAIVE}])
    with pytest.raises(DataError, match=r"cast=True.*UTC"):
        Batch.from_data(Schema("price STRING, at DATETIME"), data)


@dataclass
class Visit:
    at: datetime
    earlier: list[datetime]


def test_datetime_is_read_under_freezegun():
    with freeze_time("2024-02-29 12:00"):
        visit = Visit(datetime.now(timezone.utc), [datetime.now(timezone.utc)])
        assert str(Schema(Visit)) == "at DATETIME, earlier VEC<DATETIME>"
        assert Batch.from_data(Schema(Visit), [visit]).rows(Visit) == [visit]
