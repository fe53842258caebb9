"""Bad rows in loads and dry runs, and cursors as sources."""

from __future__ import annotations

import io
import json
import pickle
import sqlite3
from collections.abc import Callable
from contextlib import closing
from typing import Any

import duckdb
import pyarrow as pa
import pytest

from nervix_ffi import DataError, InvalidArgumentError
from nervix_ffi._load.batches import collect_errors
from tests.features.load.support import batches, read, refusal

Rows = list[dict[str, str]]


def to_csv(rows: Rows) -> io.BytesIO:
    return io.BytesIO("\n".join(["a,b", *(",".join(row.values()) for row in rows)]).encode())


SOURCES: list[tuple[Callable[[Rows], Any], str | None]] = [
    (list, None),
    (iter, None),
    (pa.Table.from_pylist, None),
    (to_csv, "csv"),
    (lambda rows: io.BytesIO(json.dumps(rows).encode()), "jsonl"),
]
every_source = pytest.mark.parametrize(("wrap", "file_format"), SOURCES)


def make_rows(bad_a: Any, bad_b: Any) -> Rows:
    return [{"a": "x" if n in bad_a else "1", "b": "x" if n in bad_b else "1"} for n in range(100)]


@every_source
@pytest.mark.parametrize(("bad_row", "expected"), [(5, 0), (25, 25)])
def test_load_sends_nothing_or_all_rows_before_a_bad_one(
    wrap: Any, file_format: str, bad_row: int, expected: int
) -> None:
    sent: list[Any] = []
    found = batches(
        wrap(make_rows([27], [bad_row])), "a I64, b I64", format=file_format, max_rows=10
    )
    with pytest.raises(DataError) as caught:
        sent.extend(map(len, found))
    assert (caught.value.row, sum(sent)) == (bad_row, expected)


@every_source
@pytest.mark.parametrize("bad_a", [[7, 99], range(4, 100, 2)])
def test_dry_run_lists_the_first_errors(wrap: Any, file_format: str, bad_a: Any) -> None:
    with pytest.raises(DataError) as caught, collect_errors() as errors:
        read(wrap(make_rows(bad_a, [0, 3])), "a I64, b I64", format=file_format, errors=errors)
    error = pickle.loads(pickle.dumps(caught.value))
    assert [each.row for each in (error, *error.others)] == [0, 3, *bad_a][:20]
    assert len(str(error).splitlines()) == 1 + len(error.others)


def test_dry_run_ends_at_a_row_without_an_end() -> None:
    with pytest.raises(DataError) as caught, collect_errors() as errors:
        read(io.BytesIO(b'a\nx\n1\n"1\nx\n'), "a I64", format="csv", errors=errors)
    assert [error.line for error in caught.value.others] == [4]


@pytest.mark.parametrize("factory", [None, sqlite3.Row, lambda _, row: {"n": row[0], "s": row[1]}])
def test_cursor_rows_are_named_by_their_description(factory: Any) -> None:
    query = "WITH RECURSIVE t(n) AS (SELECT 0 UNION SELECT n + 1 FROM t LIMIT 2500) "
    with closing(sqlite3.connect(":memory:")) as database:
        database.row_factory = factory
        rows = read(database.execute(query + "SELECT n AS N, 'a' AS s FROM t"), "n I64, s STRING")
    assert rows == [{"n": n, "s": "a"} for n in range(2500)]


def test_cursors_without_usable_names_are_refused() -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        assert refusal(database.execute("SELECT 1 AS n, 2 AS n"), "n I64").column == "n"
        with pytest.raises(InvalidArgumentError, match="execute"):
            read(database.cursor(), "n I64")


def test_cursor_need_not_be_iterable() -> None:
    with duckdb.connect() as database:
        assert read(database.execute("SELECT 1 AS n"), "n I64") == [{"n": 1}]


def test_bytes_load_as_text_only_with_an_encoding() -> None:
    table = pa.table({"s": ["é".encode(), b"\xff"]})
    assert refusal(table, "s STRING").row == 0
    assert refusal(table, "s STRING", encoding="UTF8").row == 1
    assert read(table[:1], "s STRING", encoding="UTF8") == [{"s": "é"}]
