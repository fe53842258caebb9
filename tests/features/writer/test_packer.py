"""The packer accepts, converts and refuses exactly as the conversion table does."""

from __future__ import annotations

import dataclasses
import enum
import gc
import json
import sys
import threading
import tracemalloc
import uuid
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from functools import cache, partial
from ipaddress import ip_address, ip_interface
from itertools import count, islice
from pathlib import PurePosixPath
from types import MappingProxyType
from typing import Any, NamedTuple
from unittest import mock
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pendulum
import pyarrow as pa
import pydantic
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from nervix_ffi import REDACTED, Batch, Duration, Schema, Timestamp, errors
from nervix_ffi._data.convert import infer_columns
from nervix_ffi._data.packer import RowPacker
from nervix_ffi._data.rows import describe, find_readers, model_tags
from nervix_ffi._data.schema import batch_schema
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S
from tests.support.endpoints import ingestor

NOON = datetime(2025, 1, 1, 12, tzinfo=timezone.utc)


class Size(enum.IntEnum):
    LARGE = 200


class Colour(str, enum.Enum):
    RED = "red"


class Mixed(enum.Enum):
    NOTHING = None
    HALF = 0.5
    NAMES = ("a", Colour.RED)
    MOMENT = NOON
    KEY = uuid.UUID(int=5)
    NESTED = Size.LARGE


class OwnValue(enum.Enum):
    ONE = 1

    @property
    def value(self):
        return "one"


class OwnAttributes(enum.Enum):
    ONE = 1

    def __getattribute__(self, name):
        return 2 if name == "value" else object.__getattribute__(self, name)


class Summer(tzinfo):
    """A zone in Python whose offset has microseconds, and depends on the fold."""

    def utcoffset(self, moment):
        return timedelta(hours=1 + moment.fold, microseconds=3)

    def dst(self, moment):
        return None


def liar(base, *arguments, **options):
    """Return an instance of a subclass whose methods and attributes report other values."""
    lies = {
        "__str__": lambda _: "lie",
        "__int__": lambda _: 9,
        "__index__": lambda _: 9,
        "__float__": lambda _: 9.0,
        "__bytes__": lambda _: b"lie",
        "__len__": lambda _: 1,
        "__sub__": lambda *_: timedelta(9),
        "utcoffset": lambda _: timedelta(hours=9),
        "days": 9,
    }
    return type("Liar", (base,), lies)(*arguments, **options)


def forged_uuid(number):
    value = uuid.UUID(int=0)
    object.__setattr__(value, "int", number)
    return value


class Impostor:
    __class__ = str


def near(*limits):
    return st.sampled_from([limit + step for limit in limits for step in (-1, 0, 1)])


LIMITS = [sign * 2**bits for bits in (0, 7, 8, 15, 16, 24, 31, 32, 53, 63, 64) for sign in (1, -1)]
INTEGERS = near(*LIMITS) | st.integers(-300, 300)
FLOATS = st.floats() | st.floats(width=32) | near(*LIMITS) | st.just(3.4028235e38)
STRINGS = (
    st.text(st.characters(), max_size=3)
    | st.sampled_from(["\ud800", "\ud83d\ude00", "é" * 400, Colour.RED, liar(str, "7")])
    | st.uuids()
    | st.sampled_from([0, 2**64, 2**128 - 1, True]).map(forged_uuid)
)
ZONES = st.sampled_from(
    [None, timezone.utc, timezone(timedelta(hours=-3)), ZoneInfo("Europe/Dublin"), Summer()]
)
NANOSECONDS = st.integers(-(2**63) + 1, 2**63 - 1)
UNITS = st.sampled_from(["s", "us", "ns"])
PANDAS_TIMES = st.builds(
    lambda count, unit, zone: pd.Timestamp(np.datetime64(count, unit), tz=zone),
    st.integers(-(2**34), 2**34),
    UNITS,
    st.sampled_from([None, "UTC"]),
) | NANOSECONDS.map(partial(pd.Timestamp, tz="UTC"))
LOCATORS = st.ip_addresses() | st.sampled_from(
    [PurePosixPath("/a b"), ip_interface("10.0.0.1/8"), pydantic.HttpUrl("https://a.example")]
)
NESTED = st.recursive(
    st.none() | st.booleans() | INTEGERS | FLOATS | STRINGS | st.decimals() | st.dates() | LOCATORS,
    lambda parts: st.lists(parts, max_size=2) | st.dictionaries(STRINGS, parts, max_size=2),
    max_leaves=4,
)
TIMES = (
    st.datetimes(timezones=ZONES)
    | st.datetimes(datetime(1677, 9, 19), datetime(1677, 9, 25), timezones=ZONES)
    | st.datetimes(datetime(2262, 4, 8), datetime(2262, 4, 14), timezones=ZONES)
    | INTEGERS.map(Timestamp)
    | st.dates()
    | PANDAS_TIMES
)
SPANS = (
    st.timedeltas()
    | st.timedeltas(timedelta(-106_753), timedelta(106_753))
    | INTEGERS.map(Duration)
    | st.times()
    | NANOSECONDS.map(pd.Timedelta)
)

#: The values that come close to fitting each type.
VALUES = {
    **{f"{sign}{bits}": INTEGERS for sign in "UI" for bits in (8, 16, 32, 64)},
    "F32": FLOATS,
    "F64": FLOATS | st.decimals(),
    "BOOL": st.booleans(),
    "STRING": STRINGS | NESTED,
    "BYTES": st.binary(max_size=3),
    "DATETIME": TIMES,
    "DURATION": SPANS,
    "VEC<STRING>": st.lists(STRINGS, max_size=3),
    "VEC<DATETIME>": st.lists(TIMES, max_size=2).map(tuple),
    "ARRAY<BOOL, 2>": st.lists(st.booleans(), max_size=3),
    "VEC<ARRAY<F32, 1>>": st.lists(st.lists(FLOATS, min_size=1, max_size=2), max_size=2),
    "STRING SENSITIVE": st.text(max_size=3).map(pydantic.SecretStr) | STRINGS,
    "BYTES SENSITIVE": st.binary(max_size=3).map(pydantic.SecretBytes),
}
ODDITIES = [
    *(None, [None], "7", bytearray(b"a"), Decimal(7), Decimal("sNaN"), pydantic.SecretStr("a")),
    *(Size.LARGE, *Mixed, OwnValue.ONE, OwnAttributes.ONE, Impostor()),
    *(np.int8(7), np.float32(0.1), np.bool_(True), np.str_("a"), np.array([[0.5]])),
    *(liar(int, 7), liar(float, 0.5), liar(bytes, b"ab"), liar(uuid.UUID, int=7)),
    *(liar(list, [True, False]), liar(tuple, "ab"), liar(timedelta, 1)),
    liar(datetime, 2025, 1, 1, tzinfo=timezone.utc),
    *(date(2025, 1, 1), liar(date, 2025, 1, 1), liar(Decimal, "1.50"), float("nan"), 2**200),
    *(pd.Timestamp(NOON), pd.NaT, pendulum.instance(NOON), ip_address("::1"), {1}),
    *({"a": [Decimal(1)]}, {1: 2}, MappingProxyType({"a": 1}), pydantic.RootModel[int](1)),
    dataclasses.make_dataclass("Inner", ["a"])(1),
]
ANYTHING = st.one_of(*VALUES.values()) | st.sampled_from(ODDITIES)
CELLS = st.one_of(
    *(st.tuples(st.just(f"f{index}"), fits) for index, fits in enumerate(VALUES.values())),
    *[st.tuples(st.integers(0, len(VALUES)).map("f{}".format), ANYTHING)] * 6,
    st.tuples(st.sampled_from(["id", "ID", "F0"]), st.none() | INTEGERS),
)
FIELDS = "id U8, " + ", ".join(f"f{index} {kind} OPTIONAL" for index, kind in enumerate(VALUES))
SCHEMA = batch_schema(FIELDS)


class Open(pydantic.BaseModel, extra="allow"):
    id: Any = None


@cache
def find_forms(names):
    """Return a constructor for each kind of row."""
    fields = dict.fromkeys(names, (Any, ...))
    hidden = (int, pydantic.Field(1, exclude=True))
    computed = {
        name: pydantic.computed_field(
            property(lambda self, name=name: self._values[name]), return_type=Any
        )
        for name in names
    }
    computing = type("Computing", (pydantic.BaseModel,), computed)

    def compute(**values):
        row = computing()
        object.__setattr__(row, "_values", values)
        return row

    return [
        dict,
        OrderedDict,
        partial(liar, dict),
        dataclasses.make_dataclass("Plain", names),
        dataclasses.make_dataclass("Slotted", names, slots=True),
        NamedTuple("Named", [(name, Any) for name in names]),
        pydantic.create_model("Model", hidden=hidden, **fields),
        pydantic.dataclasses.dataclass(
            dataclasses.make_dataclass("Checked", [(n, Any) for n in names])
        ),
        Open,
        compute,
    ]


DICTS = st.lists(CELLS, max_size=2).map(lambda cells: {"id": 1, **dict(cells)})
ROWS = st.builds(lambda row, form: find_forms(tuple(row))[form](**row), DICTS, st.integers(0, 9))


@pytest.fixture(scope="module")
def endpoints():
    graph = f"""
        CREATE UNPACED DOMAIN lab; USE lab; CREATE SCHEMA row ({SCHEMA});
        CREATE RELAY rows SCHEMA row UNBRANCHED; {ingestor("quick", "rows")} START;
    """
    with (
        LoopbackNode(load=graph, protocol="nxel") as node,
        node.connect() as session,
        session.open_producer("quick") as producer,
        session.subscribe("rows") as subscription,
    ):
        yield producer, subscription


def refusal_of(function, row):
    try:
        function(row)
    except errors.DataError as error:
        return error.reason, error.column
    return None


def by_table(row, options, schema=SCHEMA):
    """Convert a row with a packer that knows no field type, model or class of value."""
    with mock.patch.multiple(
        "nervix_ffi._data.packer",
        _describe=lambda *_: bytes(8),
        _plan_model=lambda *arguments: (None, b"", False, model_tags(arguments[-1])),
        READERS=(lambda _: (False, describe), {}),
    ):
        packer = RowPacker(schema, options)
    return Batch(schema, packer.join(packer.pack_all([row]))).rows()


def assert_agrees(rows, options, schema=SCHEMA):
    packer = RowPacker(schema, options)
    expected = []
    accepted = []
    for row in rows:
        refusal = refusal_of(lambda row: expected.extend(by_table(row, options, schema)), row)
        assert refusal_of(packer.join, packer.pack_all([row])) == refusal
        if refusal is None:
            accepted.append(row)
    assert repr(Batch(schema, packer.join(packer.pack_all(accepted))).rows()) == repr(expected)


OPTIONS = st.fixed_dictionaries(
    {"cast": st.booleans()},
    optional={
        "epoch_unit": st.sampled_from(["ns", "s"]),
        "duration_unit": st.sampled_from(["ns", "s"]),
        "rename": st.sampled_from([{"f0": "f1", "f1": "f0"}, {"ID": "f6"}, {"id": "other"}]),
        "ignore_extra": st.booleans(),
    },
)


@settings(max_examples=150, suppress_health_check=list(HealthCheck))
@given(rows=st.lists(ROWS, min_size=4, max_size=8), options=OPTIONS)
def test_batch_agrees_with_the_conversion_table(rows, options):
    assert_agrees(rows, options)


@pytest.mark.parametrize("cast", [False, True])
def test_odd_values_agree_in_every_field(cast):
    values = [*ODDITIES, *([value] for value in ODDITIES)]
    assert_agrees([{"id": 1, name: v} for name in SCHEMA.names for v in values], {"cast": cast})


@pytest.mark.parametrize("form", range(10))
def test_common_values_need_no_conversion(form):
    row = {"id": Size.LARGE, "F0": 1, "f11": uuid.uuid4(), "f13": NOON.replace(tzinfo=Summer())}
    row |= {"f14": timedelta(-1), "f15": [Colour.RED, uuid.uuid4()]}
    with mock.patch(
        "nervix_ffi._data.packer.READERS", (lambda kind: (find_readers(kind)[0], None), {})
    ):
        packer = RowPacker(SCHEMA, {})
    assert type(packer.pack(find_forms(tuple(row))[form](**row))) is bytes


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        *((kind, st.decimals(-300, 300, places=2)) for kind in ("STRING", "F32", "F64", "I16")),
        *((kind, st.dates()) for kind in ("STRING", "DATETIME")),
        ("DURATION", st.times()),
        ("U8", st.integers(-1, 256).map(str)),
        ("BOOL", st.sampled_from(["yes", "0", "maybe"])),
        ("STRING", st.fixed_dictionaries({"a": st.lists(st.dates()), "b": st.text()})),
        ("VEC<VEC<STRING>>", st.lists(st.lists(st.integers(-9, 999), max_size=3), max_size=3)),
        ("VEC<ARRAY<I64, 2>>", st.lists(st.lists(st.just("7"), min_size=1, max_size=2))),
        ("VEC<I64>", st.integers(0, 500).map(lambda count: json.dumps([1] * count))),
    ],
)
@settings(max_examples=25)
@given(data=st.data())
def test_converted_value_agrees_with_its_arrow_column(kind, values, data):
    """Columns reach the same table without the encoder, and leave it without being packed."""
    rows = [{"a": 1, "v": data.draw(values), "z": 2}]
    schema = Schema(f"a U8, v {kind} OPTIONAL, z U8")

    def convert(source):
        try:
            return Batch.from_data(schema, source, cast=True).rows()
        except errors.DataError as error:
            return str(error)

    assert convert(rows) == convert(pa.Table.from_pylist(rows))


@given(PANDAS_TIMES)
def test_pandas_timestamp_agrees_with_numpy(value):
    nanoseconds = (
        int(value.to_datetime64().astype("int64")) * {"s": 10**9, "us": 1000, "ns": 1}[value.unit]
    )
    convert = partial(Batch.from_data, Schema("v DATETIME"), cast=value.tzinfo is None)
    if abs(nanoseconds) < 2**63:
        assert convert([{"v": value}]).rows() == [{"v": nanoseconds}]
    else:
        assert "out of range" in refusal_of(convert, [{"v": value}])[0]


def test_hashed_field_name_takes_its_key():
    [column] = infer_columns(b"", {"header": ["ID"]})["columns"]
    schema = batch_schema(f"id U8 OPTIONAL, {column['unique_name']} U8 OPTIONAL")
    assert_agrees([{"ID": 1}, {"id": 1}, {"Id": 1}], {}, schema)


def test_key_none_matches_no_renamed_field():
    """``csv.DictReader`` puts surplus values under this key."""
    packer = RowPacker(batch_schema("a STRING, b STRING OPTIONAL"), {"rename": {"a": "b"}})
    with pytest.raises(errors.DataError):
        packer.join(packer.pack_all([{None: "x"}]))


@pytest.mark.parametrize("number", [-1, 2**128])
def test_uuid_out_of_range_is_not_truncated(number):
    with suppress(OverflowError):  # Python 3.14 cannot print it.
        value = forged_uuid(number)
        text = str(value)
        assert Batch.from_data(Schema("v STRING"), [{"v": value}]).rows() == [{"v": text}]


def test_stop_iteration_in_a_zone_drops_no_rows():
    class Stops(Summer):
        def utcoffset(self, moment):
            raise StopIteration

    with pytest.raises(StopIteration):
        Batch.from_data(SCHEMA, [{"id": 1}, {"id": 2, "f13": NOON.replace(tzinfo=Stops())}])


def test_wide_row():
    row = {f"f{index}": index for index in reversed(range(100))}
    assert Batch.from_data(Schema(", ".join(f"f{n} U8" for n in range(100))), [row]).rows() == [row]


def test_error_counts_packed_and_converted_rows():
    rows = [{"n": 1}, {"n": "2"}, {"n": 3}, {"n": "x"}]
    with pytest.raises(errors.DataError) as caught:
        Batch.from_data(Schema("n U8"), rows, cast=True)
    assert (caught.value.row, caught.value.column) == (3, "n")


@pytest.mark.parametrize(
    "value",
    [
        "\ud83d\ude00",
        "a\ude00\ud83d",
        "\\\udc00",
        ["\ud83d\ude00"],
        {"\ud83d\ude00": 1},
        Decimal("sNaN"),
    ],
    ids=ascii,
)
@pytest.mark.parametrize("kind", ["STRING", "F64"])
def test_surrogates_and_signalling_nan_are_refused(kind, value):
    with pytest.raises(errors.DataError) as caught:
        Batch.from_data(Schema(f"v {kind}"), [{"v": value}], cast=True)
    assert (caught.value.row, caught.value.column) == (0, "v")


def test_nulls_of_a_huge_array_are_refused():
    with pytest.raises(errors.DataError, match="too large"):
        Batch.from_data(Schema("v ARRAY<F64, 60000, 60000> OPTIONAL"), [{}])


@pytest.mark.parametrize("kind", [int, str])
def test_computed_field_is_read_once(endpoints, kind):
    numbers = count()

    class Numbered(pydantic.BaseModel):
        @pydantic.computed_field
        @property
        def id(self) -> Any:
            return kind(next(numbers))

    producer, subscription = endpoints
    with producer.writer(cast=True, batch_rows=2, ordered=True) as writer:
        for _ in range(5):
            writer.write(Numbered())
    arrived = []
    while len(arrived) < 5:
        arrived += subscription.next(timeout=TIMEOUT_S).rows()
    assert [row["id"] for row in arrived] == [0, 1, 2, 3, 4]


def test_row_that_changes_while_it_is_read():
    class Clearing(Summer):
        def utcoffset(self, moment):
            row["f16"].clear()
            row.clear()
            return timedelta()

    row = {
        "id": 1,
        "f16": [NOON.replace(tzinfo=Clearing()), NOON + timedelta(1)],
        "f17": [True] * 2,
    }
    [read] = Batch.from_data(SCHEMA, [row]).rows(datetimes=True)
    assert (read["f16"], read["f17"]) == ([NOON, NOON + timedelta(1)], [True, True])


def test_row_that_another_thread_changes():
    """Without the GIL, the threads run at the same time."""
    row = {"id": 1, "f15": []}
    done = threading.Event()

    def change():
        while not done.is_set():
            row.update(f11=str(uuid.uuid4()), f15=[str(n) for n in range(20)], f12=bytes(600))
            row["f15"].clear()
            del row["f11"], row["f12"]

    packer = RowPacker(SCHEMA, {})
    thread = threading.Thread(target=change)
    thread.start()
    try:
        for _ in range(50):
            packer.join(packer.pack_all([row] * 1000))
    finally:
        done.set()
        thread.join()


def test_threads_never_convert_the_same_row(endpoints):
    """A UUID cannot be converted again. Without the GIL, the threads run at the same time."""

    class Keyed(NamedTuple):
        f11: uuid.UUID | None

    producer, subscription = endpoints
    keys = [uuid.UUID(int=number) for number in range(20_000)]
    rows = subscription.rows(Keyed, idle_timeout=TIMEOUT_S)
    with producer.writer() as writer:
        for key in keys:
            writer.write({"id": 1, "f11": key})
    with ThreadPoolExecutor(4) as pool:
        parts = list(pool.map(lambda _: list(islice(rows, len(keys) // 4)), range(4)))
    assert sorted(row.f11 for part in parts for row in part) == keys


def test_packing_leaks_nothing():
    cells = [{"f11": value, "f15": [value], "f13": NOON} for value in (uuid.uuid4(), "é" * 400)]
    cells += [{"f11": Mixed.KEY, "f13": NOON.replace(tzinfo=None)}, {"F0": 2**70}, {"other": 1}]
    cycle = [Decimal(1)]
    cycle.append({"again": cycle})
    shared = [[Decimal(7)] * 20] * 20
    converted = [Decimal("1.5"), {"a": [date.min, "é" * 400]}, {1: 2}, {1}, cycle, shared]
    cells += [{"f11": value, "f19": pydantic.SecretStr("a")} for value in converted]
    rows = [form(id=Size.LARGE, **row) for row in cells for form in find_forms(("id", *row))]
    pack = RowPacker(SCHEMA, {"cast": True}).pack

    def measure():
        for row in [*rows, None] * 100:
            pack(row)
        gc.collect()
        # The interpreter's attribute cache keeps temporary names, such as datetime's "utcoffset".
        (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()
        values = [Size.LARGE, shared[0], *(value for row in cells for value in row.values())]
        return tracemalloc.get_traced_memory()[0], [sys.getrefcount(value) for value in values]

    tracemalloc.start()
    try:
        before, after = measure(), measure()
    finally:
        tracemalloc.stop()
    assert after[0] - before[0] < 2000
    assert after[1] == before[1]


def test_list_that_contains_itself_is_refused(endpoints):
    cycle = []
    cycle.append(cycle)
    with endpoints[0].writer() as writer, pytest.raises(errors.DataError):
        writer.write({"id": 1, "f15": cycle})


@settings(max_examples=150, suppress_health_check=list(HealthCheck))
@given(rows=st.lists(ROWS, min_size=4, max_size=8), cast=st.booleans())
@example(rows=[{}, {"id": True}, {"id": 1, "other": None}, {"id": 1, "f8": 0.1}], cast=False)
def test_write_agrees_with_the_conversion_table(endpoints, rows, cast):
    producer, subscription = endpoints
    expected = []
    with producer.writer(cast=cast, ordered=True) as writer:
        for row in rows:
            refusal = refusal_of(lambda row: expected.extend(by_table(row, {"cast": cast})), row)
            assert refusal_of(writer.write, row) == refusal
    arrived = []
    while len(arrived) < len(expected):
        arrived += subscription.next(timeout=TIMEOUT_S).rows()
    expected = [row | {"f19": REDACTED, "f20": REDACTED} for row in expected]
    assert repr(arrived) == repr(expected)  # repr distinguishes NaN and -0.0.
