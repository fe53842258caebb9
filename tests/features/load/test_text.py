"""The layouts of text files: preambles, missing headers, quoting and JSON arrays."""

from __future__ import annotations

import csv
import io
import json
from typing import Any
from unittest.mock import patch

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nervix_ffi import InvalidArgumentError
from nervix_ffi._load import text
from tests.features.load.support import batches, read, refusal

ALPHABET = "a1,;|\t\"' \\é\r\n"


@given(
    data=st.data(),
    names=st.sampled_from([["a"], ["a", "b"], ["a", "b", "c"]]),
    preamble=st.lists(st.text(ALPHABET[:-2], max_size=5), max_size=3),
    header=st.sampled_from(["right", "wrong", "none"]),
    delimiter=st.sampled_from(",;\t|"),
    quote=st.sampled_from(['"', "'", None]),
    quoting=st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
    newline=st.sampled_from(["\n", "\r\n", "\r"]),
    block=st.integers(1, 40),
)
def test_csv_module_tables_load_exactly(
    data: st.DataObject,
    names: list[str],
    preamble: list[str],
    header: str,
    delimiter: str,
    quote: str | None,
    quoting: Any,
    newline: str,
    block: int,
) -> None:
    alphabet = set(ALPHABET)
    if quote is None:
        quoting = csv.QUOTE_NONE
        alphabet -= {delimiter, "\r", "\n"}
    elif newline != "\r\n" and quoting == csv.QUOTE_MINIMAL:
        alphabet -= set("\r\n") - {newline}  # Older csv modules do not quote the other one.
    cell = st.text(sorted(alphabet), min_size=quote is None and len(names) == 1, max_size=4)
    rows = data.draw(st.lists(st.tuples(*[cell] * len(names)), max_size=4))
    file = io.StringIO(newline="")
    file.writelines(line + newline for line in preamble)
    writer = csv.writer(
        file, delimiter=delimiter, quotechar=quote, quoting=quoting, lineterminator=newline
    )
    writer.writerows({"right": [names], "wrong": [[*names, "extra"]], "none": []}[header] + rows)
    options = {
        "skip_lines": len(preamble) + (header == "wrong"),
        "columns": None if header == "right" else names,
        "delimiter": None if header == "right" and len(names) > 1 else delimiter,
        "quote": quote,
    }
    fields = ", ".join(f"{name} STRING" for name in names)
    with patch.object(text, "BLOCK_BYTES", block):
        loaded = read(io.BytesIO(file.getvalue().encode()), fields, format="csv", **options)
    assert [tuple(row.values()) for row in loaded] == rows


@pytest.mark.parametrize(
    ("content", "columns", "values"),
    [
        (b"a;1,2;b", "xyz", ["a", "1,2", "b"]),
        (b"a;1,2;b", "xy", ["a;1", "2;b"]),
        (b"a;b", "x", ["a;b"]),
    ],
)
def test_columns_decide_the_delimiter(content: bytes, columns: str, values: list[str]) -> None:
    (row,) = read(
        io.BytesIO(content),
        "x STRING, y STRING OPTIONAL, z STRING OPTIONAL",
        format="csv",
        columns=list(columns),
    )
    assert list(filter(None, row.values())) == values


@pytest.mark.parametrize(
    ("content", "option"),
    [
        (b"Report\nn,s\n1,a", "skip_lines"),
        (b"1,a\n2,b", "columns"),
        (b'"n"\n1,a', "columns"),
        (b'n\ts\n1\t"Weird Al" Yankovic', "quote"),
        (b"n,s\nNA,a", "null values"),
    ],
)
def test_errors_name_the_option_that_helps(content: bytes, option: str) -> None:
    fields = "n I64 OPTIONAL, s STRING OPTIONAL"
    assert option in refusal(io.BytesIO(content), fields, format="csv").reason


def test_footer_is_not_blamed_on_the_header() -> None:
    content = b"n,s\n" + b"1,a\n" * 500 + b"the end"
    reason = refusal(io.BytesIO(content), "n I64, s STRING", format="csv").reason
    assert reason == "expected 2 cells, but found 1"


def test_null_values_are_advised_only_where_they_work() -> None:
    for source, file_format, fields in (
        (pa.table({"n": ["NA"]}), None, "n I64 OPTIONAL"),
        (io.BytesIO(b'{"n": "NA"}'), "jsonl", "n I64 OPTIONAL"),
        (io.BytesIO(b"n\nNA"), "csv", "n I64"),
    ):
        assert "null" not in refusal(source, fields, format=file_format).reason


@pytest.mark.parametrize("options", [{"columns": ["n"]}, {"skip_lines": 1}])
def test_layout_options_are_not_ignored(options: Any) -> None:
    for source in ([{"n": 1}], pa.table({"n": [1]}), io.BytesIO()):
        with pytest.raises(InvalidArgumentError, match="applies only"):
            read(source, "n I64", format="parquet", **options)


@given(
    rows=st.lists(
        st.fixed_dictionaries(
            {
                "s": st.lists(st.sampled_from([*'{}[],:"\\é', "NaN"])).map("".join),
                "n": st.integers(-(2**63), 2**63 - 1),
                "f": st.floats(),
                "v": st.lists(st.floats(), max_size=2),
            }
        ),
        max_size=4,
    ),
    layout=st.sampled_from(["lines", None, 2]),
    block=st.integers(1, 40),
    skip=st.integers(0, 2),
)
def test_json_module_files_load_exactly(rows: Any, layout: Any, block: int, skip: int) -> None:
    lines = map(json.dumps, rows) if layout == "lines" else [json.dumps(rows, indent=layout)]
    file = io.BytesIO("\n".join(lines).encode())
    with patch.object(text, "BLOCK_BYTES", block):
        fields = "s STRING, n I64, f F64, v VEC<F64>"
        loaded = read(file, fields, format="jsonl", skip=[range(skip)], max_rows=2)
    assert json.dumps(loaded, sort_keys=True) == json.dumps(rows[skip:], sort_keys=True)


def test_json_array_is_read_in_blocks() -> None:
    file = io.BytesIO(json.dumps([{"n": n} for n in range(1000)]).encode())
    with patch.object(text, "BLOCK_BYTES", 100):
        next(batches(file, "n I64", format="jsonl"))
    assert file.tell() < 200
