"""Round trips through the file writers and through drafted schemas."""

from __future__ import annotations

import csv
import json
import re
from datetime import date, datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import patch

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from nervix_ffi import Batch, Duration, Schema, Timestamp
from nervix_ffi._load import text
from nervix_ffi._load.options import FORMATS
from nervix_ffi.cli._file_writer import FileWriter
from nervix_ffi.cli._inference import draft_schema
from tests.features.load.support import read, refusal

PROPERTY = settings(suppress_health_check=list(HealthCheck))
STRINGS = (
    st.text('a,;\t"\r\n \\é😀\ufeff\u2028', max_size=6)
    | st.sampled_from(["", "NA", "null", "NaN", "\r\n", "007", "[1]"])
    | st.text(st.characters(exclude_categories=["Cs"], min_codepoint=1), max_size=3)
)


def integers(low: int, high: int) -> st.SearchStrategy[int]:
    return st.sampled_from([low, high - 1]) | st.integers(low, high - 1)


VALUES: dict[str, st.SearchStrategy[Any]] = {
    **{f"U{bits}": integers(0, 2**bits) for bits in (8, 16, 32, 64)},
    **{f"I{bits}": integers(-(2 ** (bits - 1)), 2 ** (bits - 1)) for bits in (8, 16, 32, 64)},
    "F32": st.floats(width=32),
    "F64": st.floats(),
    "BOOL": st.booleans(),
    "STRING": STRINGS | st.just("a\0"),
    "BYTES": st.binary(max_size=3),
    "DATETIME": integers(-(2**63), 2**63).map(Timestamp),
    "DURATION": integers(-(2**63), 2**63).map(Duration),
}


@pytest.mark.parametrize("kind", VALUES)
@settings(PROPERTY, max_examples=12)
@given(data=st.data(), block=st.integers(1, 60))
def test_every_type_round_trips_in_every_format(
    tmp_path: Path, kind: str, data: st.DataObject, block: int
) -> None:
    value = VALUES[kind]
    shapes = {
        f"a {kind} OPTIONAL": st.none() | value,
        f"b {kind}": value,
        f"c VEC<{kind}> OPTIONAL": st.none() | st.lists(value, max_size=2),
        f"d ARRAY<VEC<{kind}>, 1> OPTIONAL": st.none() | value.map(lambda drawn: [[drawn]]),
    }
    fields = list(shapes)[: data.draw(st.sampled_from([4, 1]))]
    row = st.fixed_dictionaries({field[0]: shapes[field] for field in fields})
    rows = [dict(sorted(drawn.items())) for drawn in data.draw(st.lists(row, max_size=4))]
    schema = Schema(", ".join(fields))
    suffix = data.draw(st.sampled_from(["", ".gz", ".zst"]))
    for file_format in FORMATS:
        path = tmp_path / f"rows.{file_format}{suffix}"
        with FileWriter(path, file_format, schema) as writer:
            writer.add(Batch.from_data(schema, rows))
        with patch.object(text, "BLOCK_BYTES", block):
            assert repr(read(path, schema)) == repr(rows)  # repr distinguishes NaN and -0.0.
        if path.suffix == ".jsonl":
            for line in path.read_bytes().splitlines():
                json.loads(line, parse_constant=pytest.fail)


def is_lossless(cell: str, value: Any, kind: str) -> bool:
    if value is None or kind == "STRING":
        return cell == (value or "")
    if kind == "F64":
        return cell.lower() == "nan" if value != value else Decimal(cell) == Decimal(repr(value))
    if kind == "DATETIME":
        return bool(pd.Timestamp(cell).value == value)
    return cell.lower() == str(value).lower()


CELLS = [
    STRINGS,
    st.text("019.-+e ", max_size=4),
    st.integers(),
    st.floats(),
    st.integers() | st.floats(),
    st.decimals(allow_nan=False),
    st.booleans(),
    st.dates() | st.datetimes(),
]


@PROPERTY
@given(
    data=st.data(),
    header=st.lists(STRINGS | st.sampled_from(["a", "A", "a" * 200]), min_size=1, max_size=4),
    delimiter=st.sampled_from(",;\t"),
    quoting=st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL, csv.QUOTE_NONNUMERIC]),
    encoding=st.sampled_from(["utf-8-sig", "utf-16"]),
    block=st.integers(1, 60),
)
def test_any_csv_table_loads_into_its_draft(
    tmp_path: Path,
    data: st.DataObject,
    header: list[str],
    delimiter: str,
    quoting: Any,
    encoding: str,
    block: int,
) -> None:
    columns = [st.none() | data.draw(st.sampled_from(CELLS)) for _ in header]
    rows = data.draw(st.lists(st.tuples(*columns), max_size=4))
    path = tmp_path / "table.csv"
    with path.open("w", newline="", encoding=encoding) as file:
        csv.writer(file, delimiter=delimiter, quoting=quoting).writerows([header, *rows])
    # Only a single column, or names that contain delimiters, leave the delimiter open.
    is_clear = len(header) > 1 and not re.search("[,;\t|]", "".join(header))
    options: Any = {} if is_clear else {"delimiter": delimiter}
    with patch.object(text, "BLOCK_BYTES", block):
        schema = draft_schema([path], options, header=True)
        loaded = read(path, schema, **options)
    assert all(re.fullmatch(r"[a-z_][a-z0-9_]{0,127}", name) for name in schema.names)
    for row, actual in zip(rows, loaded, strict=True):
        for cell, field in zip(row, schema.fields, strict=True):
            assert is_lossless(
                "" if cell is None else str(cell), actual[field.name], field.type_name
            )


@pytest.mark.parametrize(
    ("suffix", "cells", "kind"),
    [
        ("csv", ["0", "-12", ""], "I64"),
        ("csv", ["1", str(2**63)], "U64"),
        ("csv", ["1", "2.50", "NaN"], "F64"),
        ("csv", ["TRUE", "false"], "BOOL"),
        ("csv", ["2024-01-31", "2024-01-31 09:30:00"], "DATETIME"),
        *(("csv", ["1.5", odd], "STRING") for odd in ("01067", "+49", " 1", str(2**53 + 1), "NA")),
        ("csv", ["2310009E13"], "STRING"),
        ("csv", ["3.9", "3.10"], "STRING"),
        ("csv", ['"250.00"', '"250.0"'], "STRING"),
        ("csv", ["3.25", "3.10", "4"], "F64"),
        ("csv", ["3.0", "3.125"], "F64"),
        ("csv", ["-99092263603006.13"], "STRING"),
        *(
            ("csv", [f"2024-01-31 {slot}"], "STRING")
            for slot in ("09:00-12:00", "09:00:00-11:00:00", "13:00:00-17:00")
        ),
        ("csv", ["2024-01-31T09:00:00-05:00", "2024-01-31 09:00+01:00"], "DATETIME"),
        ("jsonl", ["1", "NaN", "-Infinity"], "F64"),
        ("csv", ["1e300", "12E+3", "1.0E10"], "F64"),
        ("csv", ["2024-01-31", "9999-12-31"], "STRING"),
        ("jsonl", ['"12"'], "STRING"),
        ("jsonl", ["[]", "[1]", "null", "[1.5]"], "VEC<F64>"),
        *(("jsonl", ["[1]", odd], "STRING") for odd in ("1", "[null]", '{"a": 1}', '["a"]')),
    ],
)
def test_draft_of_text(tmp_path: Path, suffix: str, cells: list[str], kind: str) -> None:
    path = tmp_path / f"rows.{suffix}"
    lines = ["n", *cells] if suffix == "csv" else [f'{{"n": {cell}}}' for cell in cells]
    path.write_text("\n".join(lines) + "\n")
    with patch.object(text, "BLOCK_BYTES", 1):
        assert str(draft_schema([path], {})) == f"n {kind} OPTIONAL"
    assert len(read(path)) == len(cells)


@pytest.mark.parametrize("int96", [False, True])
def test_draft_of_parquet(tmp_path: Path, int96: bool) -> None:
    columns = {
        "day": ([date(1970, 1, 2)], 86_400 * 10**9),
        "near": (pa.array([1], pa.timestamp("ns")), 1),
        "far": ([datetime(9999, 12, 31)], "9999-12-31T00:00:00.000000000"),
        "clock": ([time(9, 30)], "09:30:00"),
        "price": ([Decimal("19.99")], 19.99),
        "long": ([Decimal("1.00000000000000000001")], "1.00000000000000000001"),
        "holes": ([[1, None]], "[1,null]"),
        "place": ([{"x": b"\xff"}], '{"x":"ff"}'),
        "pairs": (pa.array([[(1, 2)]], pa.map_(pa.int8(), pa.int8())), '[{"key":1,"value":2}]'),
        "key": (pa.array([b"ab"], pa.binary(2)), b"ab"),
        "nothing": ([None], None),
    }
    table = pa.table({name: values for name, (values, _) in columns.items()})
    path = tmp_path / "rows.parquet"
    pq.write_table(table, path, use_deprecated_int96_timestamps=int96)
    assert read(path) == [{name: value for name, (_, value) in columns.items()}]


@pytest.mark.parametrize(
    ("index", "columns"),
    [
        (pd.Index([7, 7], name="id"), {"id": [7, 7]}),
        (pd.Index(["x", "y"]), {"__index_level_0__": ["x", "y"]}),
        (pd.Index([5, 5]), {}),
        (pd.RangeIndex(2), {}),
    ],
)
def test_draft_keeps_a_pandas_index_with_data(tmp_path: Path, index: Any, columns: Any) -> None:
    frame = pd.DataFrame({"n": [1, 2]}, index)
    frame.to_parquet(tmp_path / "a.parquet", row_group_size=1)
    frame.to_feather(tmp_path / "a.feather", chunksize=1)
    assert read(tmp_path) == pa.table({"n": [1, 2], **columns}).to_pylist() * 2


def test_logical_types_do_not_load_as_their_storage(tmp_path: Path) -> None:
    path = tmp_path / "a.parquet"
    key = "00112233-4455-6677-8899-aabbccddeeff"
    for expression, fields, value in [
        ("INTERVAL '1 day 1 second'", None, 86_401 * 10**9),
        (f"'{key}'::UUID", "n STRING OPTIONAL", key),
    ]:
        duckdb.sql(f"SELECT unnest([{expression}, NULL]) AS n").write_parquet(str(path))
        assert read(path, fields) == [{"n": value}, {"n": None}]
    for table in (
        duckdb.sql("SELECT INTERVAL 1 MONTH AS n"),
        duckdb.sql("SELECT {'a': 1}::VARIANT AS n"),
        pd.DataFrame({"n": pd.period_range("2024-01", periods=1, freq="M")}),
    ):
        table.to_parquet(str(path))
        assert refusal(table, "n STRING").column == "n"
        assert refusal(path, "n STRING").file == str(path)


def test_draft_merges_names_that_differ_in_case_between_files(tmp_path: Path) -> None:
    for number, name in enumerate(["Fee", "fee", "FEE"]):
        (tmp_path / f"{number}.csv").write_text(f"{name}\n{number / 2:g}\n")
    assert read(tmp_path) == [{"fee": 0}, {"fee": 0.5}, {"fee": 1}]
    (tmp_path / "both.csv").write_text("Fee,fee\n1,2\n")
    assert list(read(tmp_path)[-1].values()) == [1, 2, None]


def test_colliding_names_do_not_depend_on_column_order(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text("change $,change %,年,月\n1,2,3,4\n", encoding="utf-8")
    (tmp_path / "b.csv").write_text("月,年,change %,change $\n4,3,2,1\n", encoding="utf-8")
    assert [list(row.values()) for row in read(tmp_path)] == [[1, 2, 3, 4]] * 2


@pytest.mark.rule("R-4")
@pytest.mark.parametrize("file_format", FORMATS)
def test_redacted_columns_are_not_written_as_nulls(tmp_path: Path, file_format: str) -> None:
    class Event:
        def to_arrow(self) -> pa.RecordBatch:
            card = pa.field("card", pa.int64(), metadata={"nervix.redacted": "true"})
            return pa.record_batch([[1], [None]], pa.schema([("n", pa.int64()), card]))

    schema = Schema("n I64, card I64 OPTIONAL SENSITIVE")
    path = tmp_path / f"a.{file_format}"
    with FileWriter(path, file_format, schema, redacted=True) as writer:
        writer.add(Event())  # type: ignore[arg-type]
    if file_format in ("parquet", "arrow"):
        assert refusal(path, schema).column == "card"
    else:
        assert read(path) == [{"n": 1}]
