"""``Producer.load``: sources, results and resuming."""

from __future__ import annotations

import io
import json
import pickle
import re
from pathlib import Path
from typing import Any

import duckdb
import pandas
import polars
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet
import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import TIMEOUT_S, connect, counts, node_with, wait
from tests.support.endpoints import (
    COMBINED_GRAPH,
    count_forbidden_resends,
    override_reply,
    producer,
    rows,
)

pytestmark = pytest.mark.usefixtures("each_api")

ROWS = rows(*range(40_000))
TABLE = pa.Table.from_pylist(ROWS)

node = node_with(COMBINED_GRAPH)


def files(folder: Path) -> dict[str, Path]:
    """Write the rows in each file format."""
    paths = {kind: folder / f"rows.{kind}" for kind in ("csv", "parquet", "jsonl")}
    pyarrow.csv.write_csv(TABLE, paths["csv"])
    pyarrow.parquet.write_table(TABLE, paths["parquet"])
    paths["jsonl"].write_text("".join(f"{json.dumps(row)}\n" for row in ROWS))
    return paths


def test_load_source_types(node: LoopbackNode, tmp_path: Path) -> None:
    sources = {
        "a list": ROWS,
        "a generator": (row for row in ROWS),
        "an Arrow table, its columns in another order": TABLE.select(["note", "id"]),
        "a reader": TABLE.to_reader(1000),
        "a pandas frame": pandas.DataFrame(ROWS),
        "a polars frame": polars.DataFrame(ROWS),
        "several frames": (
            pandas.DataFrame(ROWS[start : start + 15_000]) for start in range(0, len(ROWS), 15_000)
        ),
        **files(tmp_path),
    }
    with connect(node) as session, producer(session) as quick:
        for name, source in sources.items():
            loaded = quick.load(source)
            assert (loaded.rows, loaded.completed) == (40_000, True), name


def test_collect_as_frame(node: LoopbackNode) -> None:
    with connect(node) as session, producer(session) as quick, session.subscribe("quiet") as quiet:
        for collect in (quiet.to_pandas, quiet.to_polars):
            quick.submit(ROWS[:2])
            assert list(collect(2, timeout=TIMEOUT_S)["id"]) == [0, 1]


def test_load_round_trip(node: LoopbackNode, tmp_path: Path) -> None:
    with (
        connect(node) as session,
        session.open_producer("quick") as quick,
        session.subscribe("quiet") as quiet,
    ):
        for name, path in files(tmp_path).items():
            assert quick.load(path).completed
            arrived = quiet.to_arrow(len(ROWS), timeout=TIMEOUT_S)
            assert arrived.sort_by("id").to_pylist() == ROWS, name


@pytest.mark.rule("P-5", "B-14")
def test_failed_and_unknown_rows_are_reported_not_resent(node: LoopbackNode) -> None:
    with connect(node) as session, producer(session) as quick:
        override_reply(node, "SubmitBatchRequest", "AckTimedOut")
        with pytest.raises(nervix_ffi.errors.ProcessingFailed, match="unread emitter") as caught:
            quick.load([pa.Table.from_pylist(ROWS[:10]), pa.Table.from_pylist(ROWS[:3])])
        assert caught.value.load_result.counts == nervix_ffi.RowCounts(completed=3, failed=10)
        done: list[int] = []
        override_reply(node, "SubmitBatchRequest", "Interrupted")
        loaded = quick.load(
            ROWS, ordered=True, check=False, progress=lambda rows, _: done.append(rows)
        )
    ((part,), failed) = loaded.unknown_ranges, loaded.failed_ranges
    assert (part.first, part.count, failed, loaded.rows) == (0, 16_384, [], 40_000 - 16_384)
    assert done == [0, 0, 0]
    assert re.search(r"\b0\b.*16383.*OUTCOME_UNKNOWN INTERRUPTED", str(loaded))
    assert count_forbidden_resends(node) == 0


def test_error_has_the_class_of_the_least_certain_batch(node: LoopbackNode) -> None:
    def source() -> Any:
        for number, reply in enumerate(["Draining", "OwnerLost", "AckTimedOut"]):
            wait(node, batches=number)
            override_reply(node, "SubmitBatchRequest", reply)
            yield pa.Table.from_pylist(ROWS[:1])

    with connect(node) as session, producer(session) as quick:
        with pytest.raises(nervix_ffi.OutcomeUnknown) as caught:
            quick.load(source())
        assert caught.value.load_result.counts == nervix_ffi.RowCounts(0, 1, 1, 1)


def test_source_error_keeps_earlier_rows(node: LoopbackNode) -> None:
    def source() -> Any:
        yield from ROWS
        yield {"id": "no number"}

    with connect(node) as session, producer(session) as quick:
        with pytest.raises(nervix_ffi.DataError) as caught:
            quick.load(source())
        assert caught.value.row == 40_000
        loaded = caught.value.load_result
        assert loaded.rows + sum(part.count for part in loaded.unknown_ranges) == 40_000
        with pytest.raises(TypeError):
            quick.load(5)  # type: ignore[arg-type]
        with pytest.raises(FileNotFoundError):
            quick.load("rows.xlsx")


def interrupt(quick: nervix_ffi.Producer, source: Any, **options: Any) -> nervix_ffi.LoadResult:
    """Load the first batch of a source, and return the result."""
    with pytest.raises(ZeroDivisionError) as caught:
        quick.load(source, ordered=True, progress=lambda *_: 1 / 0, **options)
    result: nervix_ffi.LoadResult = vars(caught.value)["load_result"]
    return result


def test_resume_refuses_a_file_that_has_moved(node: LoopbackNode) -> None:
    file = io.BytesIO(b"title\nid\n" + b"1\n" * 20_000)
    file.readline()
    with connect(node) as session, producer(session) as quick:
        first = pickle.loads(pickle.dumps(interrupt(quick, file, format="csv")))
        with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"seek\(6\)") as caught:
            quick.load(file, format="csv", resume=first)
        assert caught.value.load_result == first
        file.seek(6)
        assert quick.load(file, format="csv", resume=caught.value.load_result).rows == 20_000


def test_resume_refuses_other_files(node: LoopbackNode, tmp_path: Path) -> None:
    a, b, c = (tmp_path / f"{name}.csv" for name in "abc")
    for path in (b, c):
        path.write_text("id\n1\n")
    with connect(node) as session, producer(session) as quick:
        first = interrupt(quick, tmp_path)
        a.write_text("id\n1\n")
        for source in (tmp_path, [c, b], b, [b, c, a], iter([a, c])):
            with pytest.raises(nervix_ffi.InvalidArgumentError, match="files differ"):
                quick.load(source, resume=first)
        assert counts(node)["batches"]["received"] == 1
        assert quick.load([b, c], resume=first).rows == 2


def test_resume_refuses_a_spent_or_short_source(node: LoopbackNode) -> None:
    with connect(node) as session, producer(session) as quick:
        for source in (iter(ROWS), (row for row in ROWS), TABLE.to_reader(100)):
            first = interrupt(quick, source)
            with pytest.raises(nervix_ffi.InvalidArgumentError, match="already read"):
                quick.load(source, resume=first)
        for options in ({"resume": first}, {"skip": 100}):
            with pytest.raises(nervix_ffi.InvalidArgumentError, match="only 99 rows"):
                quick.load(ROWS[:99], **options)  # type: ignore[arg-type]


def test_load_that_cannot_start_keeps_the_resumed_outcomes(node: LoopbackNode) -> None:
    with connect(node) as session, producer(session) as quick:
        first = quick.load(ROWS[:10])
        with pytest.raises(nervix_ffi.InvalidArgumentError, match="skip differs") as raised:
            quick.load(ROWS, resume=first, skip=3)
    kept = raised.value.load_result
    assert kept is not None
    assert (kept.ranges, kept.completed) == (first.ranges, False)


def test_resume_refuses_an_iterator_of_fewer_files(node: LoopbackNode, tmp_path: Path) -> None:
    paths = [tmp_path / "a.csv", tmp_path / "b.csv"]
    for path in paths:
        path.write_text("id\n1\n")
    with connect(node) as session, producer(session) as quick:
        first = interrupt(quick, paths)
        with pytest.raises(nervix_ffi.InvalidArgumentError, match="1 instead of 2"):
            quick.load(iter(paths[:1]), resume=first)
        assert quick.load(iter(paths), resume=first).rows == 2


def test_resume_refuses_a_partly_read_cursor_or_inner_reader(node: LoopbackNode) -> None:
    query = "SELECT range AS id FROM range(40000)"
    with connect(node) as session, producer(session) as quick, duckdb.connect() as database:
        for source in (database.execute(query), [TABLE.to_reader(100)]):
            first = interrupt(quick, source)
            with pytest.raises(nervix_ffi.InvalidArgumentError, match="already read"):
                quick.load(source, resume=first)
        assert quick.load(database.cursor().execute(query), resume=first).rows == 40_000


def test_validate_sends_nothing(node: LoopbackNode) -> None:
    calls = []
    with connect(node) as session, producer(session) as quick:
        assert quick.validate(TABLE, skip=1, progress=lambda *call: calls.append(call)) == 39_999
        with pytest.raises(nervix_ffi.DataError) as caught:
            quick.validate([TABLE, {"id": -1}])
    assert (calls[-1], caught.value.row, caught.value.column) == ((40_000, 40_000), 40_000, "id")
    assert counts(node)["batches"]["received"] == 0


@pytest.mark.parametrize("kind", ["csv", "jsonl"])
@pytest.mark.blocking_only
def test_resume_with_skip_after_bad_value(node: LoopbackNode, tmp_path: Path, kind: str) -> None:
    note, path = "n" * 100, tmp_path / f"rows.{kind}"  # Long enough to span several chunks.
    line = f"%s,{note}\n" if kind == "csv" else f'{{"id": %s, "note": "{note}"}}\n'
    lines = ["id,note\n" * (kind == "csv"), *(line % number for number in range(40_000))]
    with connect(node) as session, producer(session) as quick, session.subscribe("quiet") as quiet:
        path.write_text("".join([*lines[:-1], line % '"none"']))
        with pytest.raises(
            nervix_ffi.InvalidArgumentError,
        ) as caught:
            quick.load(path)
        path.write_text("".join(lines))
        skip = caught.value.load_result.resume_offset
        arrived = quiet.to_arrow(skip, timeout=TIMEOUT_S)["id"].to_pylist()
        assert quick.load(path, skip=skip).rows == 40_000 - skip < 40_000
        arrived += quiet.to_arrow(40_000 - skip, timeout=TIMEOUT_S)["id"].to_pylist()
        assert sorted(arrived) == [*range(40_000)]


def test_error_row_includes_skipped_rows(node: LoopbackNode) -> None:
    with connect(node) as session, producer(session) as quick:
        with pytest.raises(nervix_ffi.DataError) as caught:
            quick.load([*ROWS[:20_000], {"id": "no number"}], skip=1)
        assert caught.value.row == 20_000
        with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"skip.*-1"):
            quick.load(ROWS, skip=-1)
        assert quick.load(ROWS[:5], skip=5).rows == 0


def test_oversized_chunk_is_split(node: LoopbackNode) -> None:
    wide = [{"id": number, "note": "n" * 3000} for number in range(10_000)]
    with connect(node) as session, producer(session) as quick:
        assert quick.load(wide).rows == 10_000
    assert counts(node)["batches"]["received"] > 3
