"""The refusals, warnings and field names of ``draft``."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from nervix_ffi import DataError
from nervix_ffi.cli._inference import draft_schema
from tests.features.load.support import read


def draft(content: str, *, header: bool = False, **options: Any) -> tuple[str, str]:
    """Return the fields and the warnings for CSV text."""
    warnings: list[str] = []
    source = io.BytesIO(content.encode())
    schema = draft_schema(
        [source], {"format": "csv", **options}, header=header, warn=warnings.append
    )
    return str(schema).replace(" OPTIONAL", ""), "\n".join(warnings)


@pytest.mark.parametrize(
    "content",
    [
        "0.25,17.5,3\n0.5,17.75,4",
        "lamp,0.5,?\ndesk,1,2",
        "2024-01-31,lamp\n2024-02-01,desk",
        "1,2",
        "01067,Dresden,5\n10115,Berlin,6",
        "31/01/2024,lamp\n01/02/2024,desk",
        "p,x,s\ne,x,s\np,b,y",
    ],
)
def test_first_line_of_data_is_refused(content: str) -> None:
    with pytest.raises(DataError, match=r"--columns.*--header"):
        draft(content)
    assert draft(content, header=True)
    columns = list("abc")[: content.partition("\n")[0].count(",") + 1]
    assert draft(content, columns=columns)


@pytest.mark.parametrize("content", [",a\n0,x", "n\n1"])
def test_plausible_header_is_accepted(content: str) -> None:
    assert draft(content)[1] == ""


@pytest.mark.parametrize(
    ("content", "advice", "options"),
    [
        ('n\ts\n1\t"Stop.\n2\tGo."\n', "--quote none", {"quote": None}),
        ("n,s\n1,NA\nNA,b\n", "--null NA --null '', n would be I64", {"null_values": ["NA"]}),
        ("Title,,\na,b,c\n1,2,3\n", "--skip-lines", {"skip_lines": 1}),
    ],
)
def test_warnings_name_the_option_that_ends_them(content: str, advice: str, options: Any) -> None:
    assert advice in draft(content)[1]
    assert draft(content, **options)[1] == ""


@pytest.mark.parametrize("content", ["a,b\na,x", "a,b", "Ada,London\nBob,Paris", "Title\na;b\n1;2"])
def test_first_line_above_text_is_accepted_with_a_warning(content: str) -> None:
    assert "may not be the header" in draft(content)[1]
    assert draft(content, header=True)[1] == ""


@pytest.mark.parametrize("content", ["id,2023\n1,2", "17,pump,OFFLINE\n18,pump,3.5"])
def test_first_line_that_is_partly_data_is_accepted_with_a_warning(content: str) -> None:
    assert "part of it looks like data" in draft(content)[1]
    assert draft(content, header=True)[1] == ""


def test_names_keep_their_letters() -> None:
    content = "año,Größe,E\u0301te\u0301,Łódź,Цена 2023\n1,2,3,4,5"
    fields = draft(content)[0]
    assert fields.startswith("ano I64, grosse I64, ete I64, lodz I64, _2023_")
    (row,) = read(io.BytesIO(content.encode()), fields, format="csv")
    assert list(row.values()) == [1, 2, 3, 4, 5]


def test_pandas_index_in_metadata_is_not_dropped_silently(tmp_path: Path) -> None:
    pd.DataFrame({"n": [1]}, pd.RangeIndex(1, name="id")).to_parquet(tmp_path / "a.parquet")
    warnings: list[str] = []
    draft_schema([tmp_path], {}, warn=warnings.append)
    assert "'id'" in warnings[0]


def test_merged_tables_get_a_type_that_holds_all_values(tmp_path: Path) -> None:
    pq.write_table(pa.table({"a": [1], "b": [2**53 + 1]}), tmp_path / "1.parquet")
    pq.write_table(pa.table({"a": [0.5], "b": [0.5]}), tmp_path / "2.parquet")
    assert str(draft_schema([tmp_path], {})) == "a F64 OPTIONAL, b STRING OPTIONAL"
