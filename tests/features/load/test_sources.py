"""Finding, decoding and splitting sources."""

from __future__ import annotations

import gzip
import io
import json
import os
import tempfile
import threading
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path
from typing import Any

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest

from nervix_ffi import Batch, DataError, InvalidArgumentError, Schema
from nervix_ffi._load import text
from nervix_ffi._load.batches import count_rows
from nervix_ffi._load.options import FORMATS
from nervix_ffi.cli._file_writer import FileWriter
from tests.features.load.s3 import serve_s3
from tests.features.load.support import read, refusal

FIELDS = "n I64, s STRING OPTIONAL"
ROWS = [{"n": n, "s": s} for n, s in enumerate(["01", "01", None, "a/b"])]


def write(path: Path, file_format: str, rows: list[Any] = ROWS) -> Path:
    with FileWriter(path, file_format, Schema(FIELDS)) as writer:
        writer.add(Batch.from_data(Schema(FIELDS), rows))
    return path


@pytest.fixture
def lake(tmp_path: Path) -> Path:
    folder = tmp_path / "bucket" / "lake"
    pq.write_to_dataset(pa.Table.from_pylist(ROWS), folder, partition_cols=["s"])
    (folder / "_SUCCESS").touch()
    (folder / ".part-1.parquet").touch()
    return folder


@pytest.mark.parametrize("block", [1, 2, 5, 1 << 20])
@pytest.mark.parametrize(
    ("suffix", "content", "row", "line", "column"),
    [
        ("csv", b'\nn,s\r\n1,"a\r\nb"\r\n\r\nx,c', 1, 6, "n"),
        ("csv", b"n,s\r1,a\r,b\r", 1, 3, "n"),
        ("csv", b'n,s\n1,"open\n2,b\n', 0, 2, "s"),
        ("csv", b'n,s\n1,"open\n2,"b"\n', 0, 2, "s"),
        ("csv", b'n,s\n1,"a""', 0, 2, "s"),
        ("csv", b'n,s\n1,"a"b\n', 0, 2, "s"),
        ("csv", b"n,s\n1,a\n2\n", 1, 3, "s"),
        ("csv", b"n,s\n1,a,\n", 0, 2, None),
        ("csv", b"n,s\n1,a\n2,caf\xe9\n", 1, 3, "s"),
        ("csv", b"n,s\n1,\xc3", 0, 2, "s"),
        ("csv", "n,s\n1,a\n2,b".encode("utf-16")[:-1], 1, 3, "s"),
        ("csv", b"n,N\n1,2\n", None, 1, "n"),
        ("csv", b"n;s,t\n1;2,5\n", None, None, None),
        ("jsonl", b'{"n":1}\n\n{"n":1.5}', 1, 3, "n"),
        ("jsonl", b'{"n":1,"n":2}', 0, 1, "n"),
        ("jsonl", b'{"n":1,"s":"\\ud800"}', 0, 1, "s"),
        ("jsonl", b'{"n":1}{"n":2}', 0, 1, None),
        ("jsonl", b'{"n":1}\n{"n":', 1, 2, "n"),
        ("jsonl", b'{"n":NaN}', 0, 1, "n"),
        ("jsonl", b'{"n":1,"s":1NaN}', 0, 1, None),
        ("jsonl", b'{"n":1}\n[{"n":2}]', 1, 2, None),
        ("json", b'\n[\n{"n":1},\n{"n":1.5}]', 1, 4, "n"),
        ("json", b'[{"n":1},\n2]', 1, 2, None),
        ("json", b'[{"n":1},{"n":2}', 1, 1, None),
        ("json", b'[{"n":1} {"n":2}]', 0, 1, None),
        ("json", b'[{"n":1},]', 0, 1, None),
        ("json", b'[{"n":1}]\n[{"n":2}]', 1, 1, None),
        ("csv", b'n;s\n1;"open\n2;b\n', 0, 2, "s"),
        ("csv", b"n\ts\n1\n2\tb\n", 0, 2, "s"),
        ("csv", b"sep=|\r\nn|s\r\n1|a\r\nx|b", 1, 4, "n"),
        ("csv", '"SEP=;"\r\nn;s\r\n1;a\r\nx;b'.encode("utf-16"), 1, 4, "n"),
        ("csv", b"PK\x03\x04\xff", None, None, None),
        ("csv.gz", b"", None, None, None),
    ],
)
def test_errors_carry_their_position(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    block: int,
    suffix: str,
    content: bytes,
    row: int | None,
    line: int | None,
    column: str | None,
) -> None:
    monkeypatch.setattr(text, "BLOCK_BYTES", block)
    write(tmp_path / "a.csv", "csv")
    path = tmp_path / f"b.{suffix}"
    path.write_bytes(content)
    error = refusal(tmp_path, FIELDS)
    assert (error.file, error.row, error.line, error.column) == (str(path), row, line, column)


@pytest.mark.parametrize(
    ("content", "options", "values"),
    [
        (b'n,s\n1,\n1,""\n1,NA\n1,5" nail', {}, [None, "", "NA", '5" nail']),
        (b'n,s\n1,\n1,NA\n1,"NA"', {"null_values": ["NA"]}, ["", None, "NA"]),
        (b"n|s\n1|caf\xe9", {"encoding": "cp1252", "delimiter": "|"}, ["café"]),
        (b'n;"s,"\n1;2,50', {}, ["2,50"]),
        (b"n,s\n1," + b"x" * 5000, {}, ["x" * 5000]),
        (gzip.compress(b"n\ts\n1\ta\n") + gzip.compress(b"1\tb"), {}, ["a", "b"]),
        (b"\xef\xbb\xbfsep=;\nn;s,\n1;2,5", {}, ["2,5"]),
        (b"sep=;\nn|s\n1|a", {"delimiter": "|"}, ["a"]),
        (b"", {}, []),
        (b"n|s\n1|a,b", {}, ["a,b"]),
        (b"n;\n1\n", {"delimiter": ","}, [None]),
        (b"P*M\x18\0\0\0\0" + pa.compress(b"n,s\n1,a", "zstd", asbytes=True), {}, ["a"]),
    ],
    ids=range(12),
)
def test_csv_dialects(content: bytes, options: Any, values: list[Any]) -> None:
    assert [
        row["s"] for row in read(io.BytesIO(content), FIELDS, format="csv", **options)
    ] == values


@pytest.mark.parametrize(
    "name",
    ["format", "encoding", "delimiter", "quote", "columns", "skip_lines", "timezone", "epoch_unit"],
)
def test_invalid_options_are_refused(name: str) -> None:
    with pytest.raises(InvalidArgumentError):
        read(ROWS, FIELDS, **{name: "wrong"})
    with pytest.raises(TypeError):
        read(ROWS, FIELDS, **{f"{name}s": None})


def test_partitioned_sources(lake: Path) -> None:
    files = sorted(lake.glob("*/*.parquet"))
    dataset = ds.dataset(lake, partitioning="hive")
    for source in (lake, f"{lake}/**", f"{lake}/*/*.parquet", files, set(files), dataset):
        assert read(source, FIELDS) == ROWS
    assert read(lake) == read(pl.LazyFrame(ROWS), FIELDS) == ROWS
    assert read(dataset.filter(ds.field("n") > 2), FIELDS) == ROWS[3:]
    assert count_rows(lake, {}) == count_rows(files, {}) == count_rows(ROWS, {}) == 4
    assert refusal(lake, "n I64").column == "s"
    with pytest.raises(FileNotFoundError):
        read(f"{lake}/*.csv", FIELDS)
    (lake / "more.xlsx").touch()
    assert refusal(lake, FIELDS).file == str(lake / "more.xlsx")


def test_s3_urls(lake: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    for name in ("csv.gz", "jsonl.zst", "arrow"):
        write(lake.with_name(f"a.{name}"), name.partition(".")[0])
    with serve_s3(tmp_path) as port:
        url = f"s3://key:secret@bucket/%s?region=eu&scheme=http&endpoint_override=127.0.0.1:{port}"
        for path in ("lake", "lake/**/*.parquet", "a.csv.gz", "a.jsonl.zst", "*.arrow"):
            assert read(url % path, FIELDS) == ROWS
        error = refusal(url % "a.csv.gz", "n I64, s I64 OPTIONAL")
        assert (error.file, error.row) == ("s3://bucket/a.csv.gz", 3)


@pytest.mark.unix
@pytest.mark.parametrize("file_format", FORMATS)
def test_named_pipes(tmp_path: Path, file_format: str) -> None:
    path = tmp_path / f"pipe.{file_format}"
    os.mkfifo(path)
    threading.Thread(target=write, args=[path, file_format], daemon=True).start()
    assert count_rows(path, {}) is None
    assert read(path, FIELDS) == ROWS


@pytest.mark.unix
def test_pause_in_a_non_blocking_pipe_is_not_its_end() -> None:
    class SlowPipe(io.FileIO):
        """Receives its last bytes only when a read would wait for them."""

        def readinto(self, buffer: Any) -> int | None:
            count = super().readinto(buffer)
            if os.get_blocking(self.fileno()) and not writer.closed:
                with writer:
                    writer.write(b"3\n")
            return count

    read_end, write_end = os.pipe()
    os.set_blocking(read_end, False)
    with io.BufferedReader(SlowPipe(read_end)) as reader, io.FileIO(write_end, "w") as writer:
        writer.write(b"n\n12")
        assert read(reader, "n I64", format="csv") == [{"n": 123}]
        assert not os.get_blocking(read_end)


def test_wrapped_streams() -> None:
    with tempfile.NamedTemporaryFile(suffix=".csv.gz") as file:
        file.write(gzip.compress(b"n\n1"))
        for stream in (file, gzip.GzipFile(fileobj=file, mode="rb")):
            file.seek(0)
            assert read(stream, "n I64") == [{"n": 1}]


@pytest.mark.unix
def test_linked_folder_is_not_loaded_twice(lake: Path) -> None:
    (lake / "latest").symlink_to("s=01")
    with pytest.raises(InvalidArgumentError):
        read(lake, FIELDS)


def test_undecodable_partitions_and_bare_columns_are_refused(lake: Path) -> None:
    (lake / "s=01").rename(lake / "s=%FF")
    for source in (lake, pl.Series([1]), pa.array([1])):
        refusal(source, FIELDS)


@pytest.mark.parametrize(
    ("row", "spelling", "refused"),
    [
        ({"n": 1, "Item Name": "lamp"}, "item name", True),
        ({"n": 1, "Item Name": "lamp"}, "item_name", True),
        ({"Item Name": "lamp"}, "Item Nmae", True),
        ({"Item Name": "lamp"}, None, True),
        ({"Item Name": "other", "item name": "lamp"}, "item name", False),
    ],
)
def test_ignore_extra_does_not_hide_wrong_names(
    tmp_path: Path, row: dict[str, Any], spelling: str | None, refused: bool
) -> None:
    (tmp_path / "a.jsonl").write_text(json.dumps(row))
    pl.DataFrame([row]).write_csv(tmp_path / "a.csv")
    fields = "n I64 OPTIONAL, s STRING OPTIONAL"
    options = {"rename": spelling and {spelling: "s"}, "ignore_extra": True}
    for source in ([row], pa.Table.from_pylist([row]), *tmp_path.iterdir()):
        if refused:
            assert refusal(source, fields, **options).column == "Item Name"
        else:
            assert read(source, fields, **options) == [{"n": None, "s": "lamp"}]


def test_pandas_index_in_metadata_does_not_become_nulls(tmp_path: Path) -> None:
    frame = pd.DataFrame({"n": [2, 1]}, pd.RangeIndex(7, 9, name="ID"))
    table = pa.Table.from_pandas(frame)
    fields = "n I64, id I64 OPTIONAL"
    pq.write_table(table, tmp_path / "a.parquet")
    dataset = ds.dataset(tmp_path)
    for source in (table, table.sort_by("n"), dataset, dataset.scanner(), tmp_path):
        assert refusal(source, fields).column == "ID"
        assert refusal(source, FIELDS, rename={"ID": "s"}).column == "ID"
        assert read(source, FIELDS), "no field needs the index"
    with pytest.raises(DataError):
        Batch.from_data(Schema(fields), table)
    for source in (frame, pa.Table.from_pandas(frame, preserve_index=True)):
        assert read(source, fields) == [{"n": 2, "id": 7}, {"n": 1, "id": 8}]


@pytest.mark.parametrize("max_rows", [2, 30, 100])
def test_invalid_utf8_in_parquet_has_a_row(tmp_path: Path, max_rows: int) -> None:
    strings = pa.array([b"a", None] * 20 + [b"\xff"]).view(pa.string())
    pq.write_table(pa.table({"s": strings}), tmp_path / "a.parquet")
    error = refusal(tmp_path, "s STRING OPTIONAL", max_rows=max_rows)
    assert (error.row, error.column) == (40, "s")


def test_polars_type_that_arrow_lacks_has_a_column() -> None:
    frame = pl.DataFrame({"s": ["a"], "n": pl.Series([1], dtype=pl.Int128)})
    assert refusal(frame, FIELDS).column == refusal(frame.lazy(), FIELDS).column == "n"


def test_damaged_parquet_page_header_loses_no_rows(tmp_path: Path) -> None:
    path = tmp_path / "a.parquet"
    pq.write_table(pa.table({"n": [1, 2]}), path, write_page_checksum=True)
    content = bytearray(path.read_bytes())
    page = pq.read_metadata(path).row_group(0).column(0).data_page_offset
    content[page + 1] = 2  # The page's type becomes INDEX_PAGE, which readers skip.
    path.write_bytes(content)
    assert refusal(path, FIELDS).file == str(path)


@pytest.mark.parametrize("legacy", [False, True])
def test_arrow_streams(tmp_path: Path, legacy: bool) -> None:
    path = tmp_path / "a.arrows"
    table = pa.Table.from_pylist(ROWS)
    sink = io.BytesIO()
    options = pa.ipc.IpcWriteOptions(use_legacy_format=legacy)
    with pa.ipc.new_stream(sink, table.schema, options=options) as writer:
        writer.write(table)
        unfinished = sink.getvalue()
    content = sink.getvalue()
    for data in (content, gzip.compress(content), pa.compress(content, "zstd", asbytes=True)):
        path.write_bytes(data)
        assert read(path, FIELDS) == ROWS
    for data in (content * 2, *(content[:end] for end in range(0, len(content), 4))):
        path.write_bytes(data)
        assert refusal(path, FIELDS).file == str(path)
    assert read(pa.ipc.open_stream(unfinished), FIELDS) == ROWS


@pytest.mark.parametrize("name", ["csv.gz", "csv.zst", "parquet", "arrow"])
def test_truncated_files_are_refused(tmp_path: Path, name: str) -> None:
    path = write(tmp_path / f"a.{name}", name.partition(".")[0])
    path.write_bytes(path.read_bytes()[:-5])
    assert refusal(path, FIELDS).file == str(path)


def test_parquet_checksums_and_int96_overflow(tmp_path: Path) -> None:
    path = tmp_path / "a.parquet"
    pq.write_table(pa.table({"s": ["lamp"]}), path, compression="none", write_page_checksum=True)
    path.write_bytes(path.read_bytes().replace(b"lamp", b"damp"))
    refusal(path, "s STRING")
    table = pa.table({"at": [datetime(2000, 1, 1), datetime(9999, 12, 31)]})
    pq.write_table(table, path, use_deprecated_int96_timestamps=True)
    assert refusal(path, "at DATETIME").row == 1
    assert refusal(ds.dataset(path), "at DATETIME").column == "at"


@pytest.mark.parametrize("file_format", FORMATS)
def test_skipping_and_batch_limits_across_files(tmp_path: Path, file_format: str) -> None:
    rows = [{"n": n, "s": "x" * (3000 if n == 24 else n * 20)} for n in range(40)]
    for start in (0, 20):
        write(tmp_path / f"{start}.{file_format}", file_format, rows[start : start + 20])
    skip = [range(3), range(9, 10), range(18, 25)]
    for source in (tmp_path, rows, iter(rows)):
        actual = read(source, FIELDS, skip=skip, max_rows=5, max_bytes=2000)
        assert actual == rows[3:9] + rows[10:18] + rows[25:]
    assert refusal(tmp_path, FIELDS, max_bytes=2000).row == 4


def test_generator_may_reuse_its_objects() -> None:
    def rows() -> Iterator[dict[str, Any]]:
        row: dict[str, Any] = {"v": []}
        for row["n"] in range(2):
            row["v"].append(row["n"])
            yield row

    schema = Schema("n I64, v VEC<I64>")
    expected = [{"n": 0, "v": [0]}, {"n": 1, "v": [0, 1]}]
    assert read(rows(), schema) == Batch.from_data(schema, rows()).rows() == expected


@pytest.mark.parametrize("error", [ValueError("row 7"), OSError("x"), DataError("own", row=7)])
def test_iterator_exceptions_pass_through(error: Exception) -> None:
    def fail_after(item: object) -> Iterator[Any]:
        yield item
        raise error

    batch = pa.RecordBatch.from_pylist(ROWS)
    reader = pa.RecordBatchReader.from_batches(batch.schema, fail_after(batch))
    for source in (fail_after(ROWS[0]), fail_after(batch), reader):
        with pytest.raises(type(error)) as caught:
            read(source, FIELDS)
        assert caught.value is error
