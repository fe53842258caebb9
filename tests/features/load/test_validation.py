"""Damaged and hostile Arrow data is refused before any of it is sent, in bounded memory."""

from __future__ import annotations

import io
import struct
from contextlib import suppress
from decimal import Decimal
from functools import cache
from typing import Any

import pandas
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nervix_ffi import Batch, DataError, Schema
from nervix_ffi._data import validation
from nervix_ffi._load import parquet
from nervix_ffi.cli._inference import draft_schema
from tests.features.load.support import batches, read, refusal

pytestmark = pytest.mark.rule("B-13")


def write(table: pa.Table, suffix: str, **options: Any) -> bytes:
    sink = io.BytesIO()
    if suffix == "parquet":
        pq.write_table(table, sink, **options)
    else:
        new = pa.ipc.new_file if suffix == "arrow" else pa.ipc.new_stream
        with new(sink, table.schema) as writer:
            writer.write_table(table, **options)
    return sink.getvalue()


def damaged_file(offset: int, row: int = 10) -> bytes:
    """Return an Arrow file of 20 one-byte values, in which ``row`` starts at ``offset``."""
    content = write(pa.table({"n": [b"x"] * 20}), "arrow")
    return content.replace(struct.pack("<2i", row - 1, row), struct.pack("<2i", row - 1, offset))


class Exporter:
    """Arrow data of another library, which returns the same capsules every time."""

    def __init__(self, method: str, data: Any) -> None:
        capsules = getattr(data, method)()
        setattr(self, method, lambda requested_schema=None: capsules)


@pytest.mark.parametrize(("offset", "row"), [(500, 9), (2**31 - 1, 9), (-1, 9), (15, 10)])
def test_wrong_offset_at_a_batch_boundary_sends_nothing(offset: int, row: int) -> None:
    content = damaged_file(offset)
    table = pa.ipc.open_file(content).read_all()
    exporter = Exporter("__arrow_c_stream__", table)
    for source in (io.BytesIO(content), table, table.to_reader(), table.to_batches(), exporter):
        with pytest.raises(DataError) as caught:
            next(batches(source, "n BYTES", max_rows=10, format="arrow"))
        assert (caught.value.row, caught.value.column) == (row, "n")


@pytest.mark.parametrize("wrap", ["table", "batch", "reader", "array"])
def test_pyarrow_objects_are_checked_against_their_buffers(wrap: str) -> None:
    def make() -> Any:
        values = pa.array([b"x"] * 20)
        offsets = bytearray(values.buffers()[1])
        buffers = [None, pa.py_buffer(offsets), values.buffers()[2]]
        batch = pa.record_batch({"n": pa.Array.from_buffers(pa.binary(), 20, buffers)})
        table = pa.table(batch)
        data = {
            "table": table,
            "batch": batch,
            "reader": table.to_reader(),
            "array": batch.to_struct_array(),
        }
        offsets[-4:] = struct.pack("<i", 500_000)
        return data[wrap]

    refusal(make(), "n BYTES")
    with pytest.raises(DataError):
        Batch.from_data(Schema("n BYTES"), make())


def test_wrong_offset_at_a_chunk_boundary_is_refused() -> None:
    column = pa.ipc.open_file(damaged_file(500)).get_batch(0)["n"]
    table = pa.table({"n": column, "m": pa.chunked_array([range(10)] * 2)})
    with pytest.raises(DataError) as caught:
        Batch.from_data(Schema("n BYTES, m I64"), table)
    assert (caught.value.row, caught.value.column) == (None, "n"), "the core must not read it"


@pytest.mark.parametrize("rows", [10, 20])
def test_pandas_does_not_read_past_a_wrong_offset(rows: int) -> None:
    column = pa.ipc.open_file(damaged_file(500)).get_batch(0)["n"][:rows]
    mixed = [1] * (rows - 1) + [2.0]  # Makes the frame go row by row.
    frame = pandas.DataFrame(
        {"n": pandas.arrays.ArrowExtensionArray(column), "m": pandas.Series(mixed, dtype=object)}
    )
    with pytest.raises(DataError) as caught:
        Batch.from_data(Schema("n BYTES, m F64"), frame)
    assert caught.value.column == "n"


@pytest.mark.parametrize("ends", [(900, 2, 13), (5, 3, 13), (5, 5, 13), (5, -9, 13), (5, 99, 13)])
def test_run_ends_must_increase(ends: tuple[int, ...]) -> None:
    runs = pa.RunEndEncodedArray.from_arrays(pa.array([5, 9, 13], pa.int32()), [1, 2, 3])
    content = write(pa.table({"n": runs}), "arrows")
    content = content.replace(struct.pack("<3i", 5, 9, 13), struct.pack("<3i", *ends))
    with pytest.raises(DataError) as caught:
        Batch.from_data(Schema("n I64"), pa.ipc.open_stream(content))
    assert caught.value.column == "n"


def test_consumed_schema_capsule_is_refused() -> None:
    exporter: Any = Exporter("__arrow_c_schema__", pa.schema([("n", pa.int64())]))
    pa.schema(exporter)
    with pytest.raises(DataError):
        Schema(exporter)


@pytest.mark.parametrize("offset", [500, -1])
def test_other_exporters_are_checked_against_their_last_offset(offset: int) -> None:
    batch = pa.ipc.open_file(damaged_file(offset)).get_batch(0)
    exporter: Any = Exporter("__arrow_c_array__", batch)
    with pytest.raises(DataError) as caught:
        Batch.from_data(Schema("n BYTES"), exporter)
    assert (caught.value.row, caught.value.column) == (9, "n")


@pytest.mark.parametrize("method", ["__arrow_c_array__", "__arrow_c_stream__"])
def test_consumed_capsules_are_refused(method: str) -> None:
    exporter: Any = Exporter(method, pa.record_batch({"n": [1]}))
    assert len(Batch.from_data(Schema("n I64"), exporter)) == 1
    with pytest.raises(DataError):
        Batch.from_data(Schema("n I64"), exporter)
    refusal(exporter, "n I64")


@pytest.mark.parametrize("kind", [pa.sparse_union([]), pa.list_(pa.dense_union([]))])
def test_unions_are_refused(kind: pa.DataType) -> None:
    table = pa.Table.from_batches([], pa.schema([("n", kind)]))
    assert refusal(io.BytesIO(write(table, "arrows")), "n STRING", format="arrow").column == "n"
    with pytest.raises(DataError):
        Batch.from_data(Schema("n STRING"), table)


FIELDS = (
    "n I64 OPTIONAL, s STRING OPTIONAL, b BYTES OPTIONAL, d STRING OPTIONAL, "
    "v VEC<STRING> OPTIONAL, f BOOL OPTIONAL, m STRING OPTIONAL"
)


@cache
def sample_file(suffix: str) -> bytes:
    words = [None if n % 5 == 0 else "é" * n for n in range(12)]
    table = pa.table(
        {
            "n": [word and len(word) for word in words],
            "s": words,
            "b": pa.array(words, pa.large_binary() if suffix == "parquet" else pa.binary_view()),
            "d": pa.array(words).dictionary_encode(),
            "v": [word and [word, "a"] for word in words],
            "f": [word and len(word) > 4 for word in words],
            "m": [Decimal(n) for n in range(12)],
        }
    )
    return write(table, suffix, **({"compression": "none"} if suffix == "parquet" else {}))


def read_with_pyarrow(content: bytes, suffix: str) -> list[dict[str, Any]]:
    """Return the rows up to the first invalid batch."""
    rows = []
    with suppress(pa.ArrowException, OSError):
        if suffix == "parquet":
            found = pq.ParquetFile(io.BytesIO(content)).iter_batches()
        elif suffix == "arrow":
            file = pa.ipc.open_file(content)
            found = map(file.get_batch, range(file.num_record_batches))
        else:
            found = pa.ipc.open_stream(content)
        for batch in found:
            batch.validate(full=True)
            rows += batch.to_pylist()
    return rows


@pytest.mark.parametrize("suffix", ["arrow", "arrows", "parquet"])
@given(data=st.data())
def test_damaged_files_send_only_what_pyarrow_reads(suffix: str, data: st.DataObject) -> None:
    content = bytearray(sample_file(suffix))
    words = st.sampled_from([0, 1, 13, 500, 2**20, -1]).map(struct.Struct("<i").pack)
    random = data.draw(st.randoms(use_true_random=True))
    for patch in data.draw(
        st.lists(words | st.binary(min_size=1, max_size=1), min_size=1, max_size=3)
    ):
        start = random.randrange(0, len(content) - 4, len(patch))
        content[start : start + len(patch)] = patch
    options: Any = {"format": suffix.removesuffix("s")}
    with suppress(DataError):
        draft_schema([io.BytesIO(content)], options)
    sent = []
    with suppress(DataError):
        for batch in batches(io.BytesIO(content), FIELDS, max_rows=5, **options):
            sent += batch.rows()
    if sent:
        expected = read_with_pyarrow(bytes(content), suffix)
        for actual, row in zip(sent, expected[: len(sent)], strict=True):
            for name in row.keys() & actual.keys():
                value = Decimal(actual[name]) if type(row[name]) is Decimal else actual[name]
                assert value == row[name]


NULLS = pa.ListArray.from_arrays(
    [0, 2**31 - 1], pa.Array.from_buffers(pa.null(), 2**31 - 1, [None])
)
ONES = pa.ListArray.from_arrays([0, 2**31 - 1], pa.RunEndEncodedArray.from_arrays([2**31 - 1], [1]))


@pytest.mark.parametrize(
    ("kind", "array"),
    [
        ("STRING", NULLS),
        ("VEC<I64>", NULLS),
        ("VEC<I64>", ONES),
        ("ARRAY<F64, 100000000> OPTIONAL", pa.nulls(1)),
    ],
    ids=range(4),
)
def test_row_that_expands_is_refused(kind: str, array: pa.Array) -> None:
    error = refusal(pa.table({"n": array}), f"n {kind}", max_bytes=10_000)
    assert (type(error), error.row, error.column) == (DataError, 0, "n")


def test_rows_that_expand_are_split() -> None:
    column = pa.DictionaryArray.from_arrays([0] * 300, ["x" * 4000])
    assert len(read(pa.table({"n": column}), "n STRING", max_bytes=10_000)) == 300
    text = io.BytesIO(b"n\n" * 301)
    fields = "n STRING, wide ARRAY<F64, 500> OPTIONAL"
    assert len(read(text, fields, format="csv", max_bytes=10_000)) == 300


@pytest.mark.parametrize("shape", ["dictionary", "plain", "delta", "list", "fixed"])
def test_parquet_is_decoded_in_bounded_batches(monkeypatch: pytest.MonkeyPatch, shape: str) -> None:
    monkeypatch.setattr(parquet, "BATCH_BYTES", 100_000)
    long = "x" * 10_000
    delta = {"use_dictionary": False, "column_encoding": "DELTA_BYTE_ARRAY"}
    values, options = {
        "dictionary": ([""] * 100 + [long] * 100, {}),
        "plain": ([long] * 200, {"use_dictionary": False}),
        "delta": ([long] * 200, delta),
        "list": ([[0] * 1000] * 200, {}),
        "fixed": (pa.array([long] * 200, pa.binary(len(long))), {}),
    }[shape]
    content = write(pa.table({"n": values}), "parquet", **options)
    decoded = list(parquet.ParquetReader(io.BytesIO(content), "a"))
    assert sum(map(len, decoded)) == 200
    assert max(batch.nbytes for batch in decoded) < 110_000


def test_shared_dictionary_is_validated_once(monkeypatch: pytest.MonkeyPatch) -> None:
    words = [str(n) for n in range(20_000)]
    column = pa.DictionaryArray.from_arrays([0, 1, 2, 20_000], words, safe=False)
    content = write(pa.table({"n": column}), "arrow", max_chunksize=1)
    is_valid = validation._is_valid
    validated = []

    def spy(data: Any, *, full: bool = True) -> bool:
        validated.append(full and len(data) > 0)
        return is_valid(data, full=full)

    monkeypatch.setattr(validation, "_is_valid", spy)
    error = refusal(io.BytesIO(content), "n STRING", format="arrow")
    assert (error.row, error.column, sum(validated)) == (3, "n", 1)
