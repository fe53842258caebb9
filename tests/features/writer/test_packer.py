"""The fast paths for dicts accept, convert and refuse exactly as the conversion table does."""

from __future__ import annotations

import enum
from datetime import datetime, timedelta, timezone
from functools import partial
from unittest.mock import patch
from zoneinfo import ZoneInfo

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from nervix_ffi import Duration, Timestamp, errors
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S
from tests.support.endpoints import ingestor


class Size(enum.IntEnum):
    LARGE = 200


class Text(str):
    __slots__ = ()


def near(*limits):
    return st.sampled_from([limit + step for limit in limits for step in (-1, 0, 1)])


LIMITS = [sign * 2**bits for bits in (0, 7, 8, 15, 16, 24, 31, 32, 53, 63, 64) for sign in (1, -1)]
INTEGERS = near(*LIMITS) | st.integers(-300, 300)
FLOATS = st.floats() | st.floats(width=32) | near(*LIMITS) | st.just(3.4028235e38)
STRINGS = st.text(st.characters(), max_size=3) | st.sampled_from(["\ud800", "é" * 400])
ZONES = st.sampled_from([None, timezone.utc, timezone(timedelta(hours=-3)), ZoneInfo("Asia/Tokyo")])
TIMES = (
    st.datetimes(timezones=ZONES)
    | st.datetimes(datetime(1677, 9, 19), datetime(1677, 9, 25), timezones=ZONES)
    | st.datetimes(datetime(2262, 4, 8), datetime(2262, 4, 14), timezones=ZONES)
    | INTEGERS.map(Timestamp)
)
SPANS = (
    st.timedeltas()
    | st.timedeltas(timedelta(-106_753), timedelta(106_753))
    | INTEGERS.map(Duration)
)

#: The values that come close to fitting each type.
VALUES = {
    **{f"{sign}{bits}": INTEGERS for sign in "UI" for bits in (8, 16, 32, 64)},
    "F32": FLOATS,
    "F64": FLOATS,
    "BOOL": st.booleans(),
    "STRING": STRINGS,
    "BYTES": st.binary(max_size=3),
    "DATETIME": TIMES,
    "DURATION": SPANS,
    "VEC<STRING>": st.lists(STRINGS, max_size=3),
    "VEC<DATETIME>": st.lists(TIMES, max_size=2).map(tuple),
    "ARRAY<BOOL, 2>": st.lists(st.booleans(), max_size=3),
    "VEC<ARRAY<F32, 1>>": st.lists(st.lists(FLOATS, min_size=1, max_size=2), max_size=2),
}
ANYTHING = st.one_of(
    *VALUES.values(), st.sampled_from([None, [None], Size.LARGE, Text("7"), "7", bytearray(b"a")])
)
CELLS = st.one_of(
    *(st.tuples(st.just(f"f{index}"), fits) for index, fits in enumerate(VALUES.values())),
    *[st.tuples(st.integers(0, len(VALUES)).map("f{}".format), ANYTHING)] * 6,
    st.tuples(st.sampled_from(["id", "ID", "F0"]), st.none() | INTEGERS),
)
ROWS = st.lists(CELLS, max_size=2).map(lambda cells: {"id": 1, **dict(cells)})


@pytest.fixture(scope="module")
def endpoints():
    fields = ", ".join(f"f{index} {kind} OPTIONAL" for index, kind in enumerate(VALUES))
    graph = f"""
        CREATE UNPACED DOMAIN lab; USE lab; CREATE SCHEMA row (id U8, {fields});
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
    convert = partial(producer.batch, cast=cast)
    expected = []
    packed = []
    with producer.writer(cast=cast, ordered=True) as writer:
        for row in rows:
            with patch("nervix_ffi._data.rows.pack_rows", side_effect=TypeError):
                refusal = refusal_of(lambda row: expected.extend(convert([row]).rows()), row)
            assert refusal_of(lambda row: packed.extend(convert([row]).rows()), row) == refusal
            assert refusal_of(writer.write, row) == refusal
    assert repr(packed) == repr(expected)
    arrived = []
    while len(arrived) < len(expected):
        arrived += subscription.next(timeout=TIMEOUT_S).rows()
    assert repr(arrived) == repr(expected)  # repr distinguishes NaN and -0.0.
