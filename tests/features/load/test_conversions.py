"""The conversion table gives the same result for dicts, tables and files."""

from __future__ import annotations

import io
import json
import math
import pickle
import struct
import traceback
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nervix_ffi import Batch, DataError, Schema
from tests.features.load.support import read, refusal

pytestmark = pytest.mark.rule("P-3", "B-13")

REFUSED = object()
SECOND = 10**9
DAY = 86_400 * SECOND
BERLIN = {"timezone": "Europe/Berlin"}

TABLE: list[tuple[Any, ...]] = [
    ("I64", 4200.0, 4200),
    ("I64", 2.0**60, 2**60),
    ("I64", Decimal("45.00"), 45),
    *(("I64", text, 1200) for text in ("1200", "+1200", " 1200 ", "1200.00", "1.2e3", "01200")),
    *(("I64", bad, REFUSED) for bad in (1.5, -0.0, math.nan, 2.0**63, True, Decimal("0.5"), [1])),
    *(("I64", bad, REFUSED) for bad in ("1.5", "1_0", "0x10", "1,0", "1e999999999", "-", "1.0.0")),
    ("I64", "9007199254740993.0", 2**53 + 1),
    ("U64", str(2**64 - 1), 2**64 - 1),
    *(("U8", bad, REFUSED) for bad in (256, -1, "256")),
    ("F64", "0.1", 0.1),
    ("F64", "-inf", -math.inf),
    ("F64", Decimal("-0.09"), -0.09),
    ("F64", str(2**200), 2.0**200),
    *(("F64", bad, REFUSED) for bad in (2**53 + 1, 2**63 - 1, str(2**53 + 1), "1e999", "1e-999")),
    ("F64", Decimal("0.12345678901234567891"), REFUSED),
    ("F64", Decimal("-99092263603006.13"), REFUSED),
    ("F32", "0.1", float(np.float32(0.1))),
    *(("F32", bad, REFUSED) for bad in (2**24 + 1, "16777217", 1e39, "1e39")),
    *(("BOOL", text, True) for text in ("true", "T", "1", "Yes")),
    *(("BOOL", bad, REFUSED) for bad in (1, "2", "on")),
    ("STRING", Decimal("19.90"), "19.90"),
    ("STRING", date(9999, 12, 31), "9999-12-31"),
    ("STRING", time(9, 30, 10), "09:30:10"),
    ("STRING", {"x": [1.5, None], "y": 'é"'}, '{"x":[1.5,null],"y":"é\\""}'),
    ("STRING", b"ab", REFUSED),
    *(("DATETIME", day, DAY) for day in (date(1970, 1, 2), datetime(1970, 1, 2), "1970-01-02")),
    ("DATETIME", "1970-01-02 01:30:00.000000001+01:30", DAY + 1),
    ("DATETIME", "1970-01-02T01:00", DAY, BERLIN),
    ("DATETIME", "1970-01-02T00:00Z", DAY, BERLIN),
    ("DATETIME", datetime(1970, 1, 1, 23, 30), DAY, {"timezone": "-00:30"}),
    ("DATETIME", "2024-03-31 02:30:00", REFUSED, BERLIN),
    ("DATETIME", datetime(2024, 10, 27, 2, 30), REFUSED, BERLIN),
    *(("DATETIME", bad, REFUSED) for bad in (1_700_000_000, "1700000000", 1.5, date(9999, 1, 1))),
    *(("DATETIME", bad, REFUSED) for bad in ("2023-02-29", "01/02/2024", "2016-12-31T23:59:60Z")),
    ("DATETIME", "2024-01-01T00:00:00.0000000001Z", REFUSED),
    *(("DATETIME", n, 1_100_000_000, {"epoch_unit": "s"}) for n in (1.1, "1.1", Decimal("1.1"))),
    ("DATETIME", 5, 5_000_000, {"epoch_unit": "ms"}),
    ("DATETIME", 1_700_000_000_000, REFUSED, {"epoch_unit": "s"}),
    *(
        ("DURATION", duration, 90 * SECOND)
        for duration in (timedelta(0, 90), time(0, 1, 30), "00:01:30")
    ),
    ("DURATION", "-P1DT1M0.5S", -DAY - 60_500_000_000),
    *(("DURATION", bad, REFUSED) for bad in (90, "90", "P1M", "PT", "01:30", timedelta(200_000))),
    *(("DURATION", text, 2 * DAY) for text in ("48:00:00", "2 days", "2 days, 0:00:00")),
    *(("DURATION", text, -SECOND) for text in ("-1 days +23:59:59", "-1 day, 23:59:59")),
    ("DURATION", "-1 day -00:00:01", -DAY - SECOND),
    *(("DURATION", bad, REFUSED) for bad in ("1 month 2 days", "2 days ago", "--1:00:00")),
    ("DATETIME", "1970-01-02 00:53:28+00:53:28", DAY),
    ("DURATION", 90, 90 * SECOND, {"duration_unit": "s"}),
    ("ARRAY<U8, 2>", "[1, 2.0]", [1, 2]),
    *(("ARRAY<U8, 2>", bad, REFUSED) for bad in ([1], [1, 256], [1, None], "[1,2", 1)),
]


@pytest.mark.parametrize("case", TABLE, ids=lambda case: f"{case[0]}-{case[1]!r:.30}")
def test_conversion_table(case: tuple[Any, ...]) -> None:
    kind, value, expected, options = (*case, {})[:4]
    rows = [{"n": None}, {"n": value}]
    sources = [(rows, None), (pa.Table.from_pylist(rows), None)]
    if isinstance(value, str):
        sources.append((io.BytesIO(f'n\n\n"{value}"'.encode()), "csv"))
        sources.append((io.BytesIO("\n".join(map(json.dumps, rows)).encode()), "jsonl"))
    for source, file_format in sources:
        try:
            actual = read(source, f"n {kind} OPTIONAL", format=file_format, **options)
        except DataError as error:
            actual = [error.row, error.column]
        assert actual == ([1, "n"] if expected is REFUSED else [{"n": None}, {"n": expected}])


@given(st.integers(0, 62), st.integers(-1, 1), st.sampled_from([1, -1]))
def test_integers_convert_exactly_or_are_refused(power: int, step: int, sign: int) -> None:
    value = sign * (2**power + step)
    for kind, code in {"U8": "B", "I16": "h", "U64": "Q", "F32": "f", "F64": "d"}.items():
        try:
            fits = struct.unpack(code, struct.pack(code, value)) == (value,)
        except struct.error:
            fits = False
        for source in ([{"n": value}], [{"n": str(value)}], pa.table({"n": [value]})):
            if fits:
                assert read(source, f"n {kind}") == [{"n": value}]
            else:
                refusal(source, f"n {kind}")


@given(
    st.datetimes(datetime(1700, 1, 1), datetime(2250, 1, 1)),
    st.sampled_from(["America/New_York", "Australia/Lord_Howe", "Europe/Dublin", "Asia/Kolkata"]),
)
def test_local_times_agree_with_zoneinfo(local: datetime, zone: str) -> None:
    first, second = (local.replace(tzinfo=ZoneInfo(zone), fold=fold) for fold in (0, 1))
    rows = [{"n": local.isoformat()}]
    if first.utcoffset() == second.utcoffset():
        assert read(rows, "n DATETIME", timezone=zone) == read([{"n": first}], "n DATETIME")
    else:
        refusal(rows, "n DATETIME", timezone=zone)


WORDS = ["a", None, "longer than an inline view", "", "a"]
LISTS = [["a"], None, [], ["b", "c"], ["d"]]


@pytest.mark.parametrize(
    ("kind", "array"),
    [
        ("STRING", pa.array(WORDS, pa.large_string())),
        ("STRING", pa.array(WORDS, pa.string_view())),
        ("STRING", pa.array(WORDS).dictionary_encode()),
        ("STRING", pa.array(WORDS).dictionary_encode("encode")),
        ("STRING", pa.RunEndEncodedArray.from_arrays([2, 3, 5], ["a", None, "b"])),
        ("BYTES", pa.array(WORDS, pa.large_binary())),
        ("BYTES", pa.array(WORDS, pa.binary_view())),
        ("VEC<STRING>", pa.array(LISTS, pa.large_list(pa.string_view()))),
        ("VEC<STRING>", pa.array(LISTS, pa.list_view(pa.string()))),
        ("VEC<STRING>", pa.array(LISTS, pa.large_list_view(pa.large_string()))),
        ("ARRAY<STRING, 1>", pa.array([["a"], None, ["b"]], pa.list_(pa.large_string(), 1))),
    ],
)
def test_other_layouts_need_no_cast(kind: str, array: pa.Array) -> None:
    for cut in range(len(array)):
        table = pa.table({"n": pa.chunked_array([array[cut:], array[:cut]])})
        assert Batch.from_data(Schema(f"n {kind} OPTIONAL"), table).rows() == table.to_pylist()


def test_sliced_timestamps_are_scaled() -> None:
    table = pa.table({"n": pa.array([1, None, -2, 2**62], pa.timestamp("s"))})
    assert read(table[1:3], "n DATETIME OPTIONAL") == [{"n": None}, {"n": -2 * SECOND}]
    assert refusal(table[1:], "n DATETIME OPTIONAL").row == 2


def test_sliced_nested_columns_keep_their_rows() -> None:
    values = [{"a": {"b": n}, "c": [{"d": n}]} for n in range(30)]
    for max_rows in (1, 7):
        rows = read(pa.table({"n": values})[2:], "n STRING", max_rows=max_rows)
        assert [json.loads(row["n"]) for row in rows] == values[2:]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("I64", 1.0),
        ("I64", "1"),
        ("STRING", 1),
        ("DATETIME", datetime(2030, 1, 1)),
        ("VEC<I64>", [1.0]),
    ],
)
def test_other_types_need_cast(kind: str, value: object) -> None:
    for data in ([{"n": value}], pa.table({"n": [value]})):
        with pytest.raises(DataError):
            Batch.from_data(Schema(f"n {kind}"), data)
        assert len(Batch.from_data(Schema(f"n {kind}"), data, cast=True)) == 1


@pytest.mark.parametrize(
    ("kind", "good", "bad"), [("F32", 0.5, 1e39), ("I64", 1, None), ("VEC<I64>", [1], [None])]
)
def test_error_rows_count_across_chunks(kind: str, good: object, bad: object) -> None:
    table = pa.table({"n": pa.chunked_array([[good] * 2, [good, bad]])})
    with pytest.raises(DataError) as caught:
        Batch.from_data(Schema(f"n {kind}"), table, cast=True)
    assert pickle.loads(pickle.dumps(caught.value)).row == 3


@pytest.mark.parametrize("wrap", [list, pa.Table.from_pylist, pd.DataFrame])
def test_columns_match_fields_by_name(wrap: Any) -> None:
    fields = "vendorid I64, order_no I64 OPTIONAL"
    expected = [{"vendorid": 1, "order_no": 2}]
    assert (
        Batch.from_data(Schema(fields), wrap([{"Order No.": 2, "VendorID": 1}])).rows() == expected
    )
    assert read(wrap([{"vendorid": 1}]), fields) == [{"vendorid": 1, "order_no": None}]
    swap = {"vendorid": "order_no", "order_no": "vendorid"}
    assert read(wrap([{"vendorid": 2, "order_no": 1}]), fields, rename=swap) == expected
    assert read(wrap([{**expected[0], "x": 3}]), fields, ignore_extra=True) == expected
    for row, column, ignore_extra in (
        ({"vendorid": 1, "VendorID": 2}, "vendorid", True),
        ({"order_no": 1}, "vendorid", True),
        ({"vendorid": 1, "x": 2}, "x", False),
    ):
        with pytest.raises(DataError) as caught:
            read(wrap([row]), fields, ignore_extra=ignore_extra)
        assert caught.value.column == column


def test_pandas_object_columns_are_not_coerced() -> None:
    times = [date(1970, 1, 2), datetime(1970, 1, 1, 0, 0, 1, tzinfo=timezone.utc), math.nan]
    rows = read(pd.DataFrame({"n": pd.Series(times, dtype=object)}), "n DATETIME OPTIONAL")
    assert [row["n"] for row in rows] == [DAY, SECOND, None]


def test_errors_never_show_a_value() -> None:
    secret = "hunter2"
    for source, file_format in (
        ([{"n": secret}], None),
        (pd.DataFrame({"n": [1, secret]}), None),
        (io.BytesIO(f"n\n{secret}".encode()), "csv"),
        (io.BytesIO(f"n\n1,{secret}".encode()), "csv"),
        (io.BytesIO(f"{secret}\n1".encode()), "csv"),
        (io.BytesIO(f'"{secret}"'.encode()), "jsonl"),
    ):
        with pytest.raises(DataError) as caught:
            read(source, "n I64 SENSITIVE", format=file_format)
        assert secret not in "".join(traceback.format_exception(caught.value))
