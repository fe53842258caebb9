"""Arrow data of any library becomes a batch, or is refused with its column named. What is converted how is tested in tests/integration/files."""

from __future__ import annotations

import subprocess
import textwrap
from collections.abc import Callable, Iterator
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi import InvalidArgumentError, Producer
from nervix_ffi._data.arrow import Table
from nervix_ffi.testing import LoopbackNode

pytestmark = pytest.mark.rule("P-3", "B-13")

GRAPH = """
    CREATE UNPACED DOMAIN shop; USE shop;
    CREATE SCHEMA sale (id I64, item STRING OPTIONAL, at DATETIME OPTIONAL, tags VEC<STRING> OPTIONAL);
    CREATE RELAY sales SCHEMA sale UNBRANCHED;
    CREATE CLIENT PRODUCER INGESTOR till FROM SCHEMA sale MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 10ms MAX 1s
      ON QUIESCE SUSPEND TIMESTAMP NOW TO sales INHERIT ALL UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
    START;
"""
FIELDS = "id I64, item STRING OPTIONAL, at DATETIME OPTIONAL, tags VEC<STRING> OPTIONAL"
SALES = [
    {"id": 1, "item": "lamp", "at": 7, "tags": ["new", "red"]},
    {"id": 2, "item": None, "at": None, "tags": None},
    {"id": 3, "item": "desk", "at": -1, "tags": []},
]


@pytest.fixture(scope="module")
def shop() -> Iterator[LoopbackNode]:
    with LoopbackNode(load=GRAPH) as node:
        yield node


@pytest.fixture(scope="module")
def till(shop: LoopbackNode) -> Iterator[Producer]:
    with nervix_ffi.connect(shop.uri, domain="shop", timeout=30) as session:
        yield session.open_producer("till", FIELDS, timeout=30)


def table() -> pa.Table:
    kinds = [
        ("id", pa.int64()),
        ("item", pa.string()),
        ("at", pa.timestamp("ns", "UTC")),
        ("tags", pa.list_(pa.string())),
    ]
    return pa.Table.from_pylist(SALES, schema=pa.schema(kinds))


class Stream:
    """A stream of another library, which is gone once it was asked for."""

    def __init__(self, table: pa.Table) -> None:
        self._reader = table.to_reader()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._reader.__arrow_c_stream__(requested_schema)


class Chunks(Stream):
    """Has several chunks, as nanoarrow's arrays can, so it is no single array."""

    def __arrow_c_array__(self, requested_schema: object = None) -> object:
        raise ValueError("there are several chunks")


EXPORTERS: dict[str, Callable[[pa.Table], Any]] = {
    "a table": lambda table: table,
    "a table in pieces": lambda table: pa.concat_tables([table[:1], table[1:1], table[1:]]),
    "a batch": lambda table: table.to_batches()[0],
    "a struct array": lambda table: table.to_struct_array().combine_chunks(),
    "a reader": lambda table: table.to_reader(),
    "another library's stream": Stream,
    "another library's chunks": Chunks,
    "columns in another order": lambda table: table.select(["tags", "id", "at", "item"]),
    "a categorical": lambda table: table.set_column(1, "item", table["item"].dictionary_encode()),
    "a frame of pandas": lambda table: table.to_pandas(types_mapper=pd.ArrowDtype),
}


@pytest.mark.parametrize("name", EXPORTERS)
def test_whatever_speaks_arrow_is_a_batch(till: Producer, name: str) -> None:
    assert till.batch(EXPORTERS[name](table())).rows() == SALES


def test_polars_needs_no_pyarrow(
    shop: LoopbackNode, run_python: Callable[..., subprocess.CompletedProcess[str]]
) -> None:
    pytest.importorskip("polars")
    script = f"""
        import sys
        sys.modules["pyarrow"] = None  # An import of it fails.
        import nervix_ffi, polars
        with nervix_ffi.connect({shop.uri!r}, domain="shop", timeout=30) as session:
            producer = session.open_producer("till", {FIELDS!r}, timeout=30)
            frame = polars.DataFrame({SALES!r}).with_columns(
                polars.col("at").cast(polars.Datetime("ns", "UTC")), polars.col("item").cast(polars.Categorical)
            )
            batch = producer.batch(frame)
            assert batch.rows() == {SALES!r}, batch.rows()
            assert polars.DataFrame(batch).height == 3
            try:
                batch.to_arrow()
            except ImportError as failure:
                assert "pip install" in str(failure)
            else:
                raise AssertionError("there was a pyarrow")
        """
    done = run_python(textwrap.dedent(script))
    assert (done.returncode, done.stderr) == (0, "")


def test_another_type_is_converted_when_asked_for_and_refused_where_a_value_would_change(
    till: Producer,
) -> None:
    def sold(*numbers: float) -> pa.Table:
        return pa.table(
            {
                "id": pa.array(numbers, pa.float64()),
                **{name: pa.nulls(len(numbers)) for name in ("item", "at", "tags")},
            }
        )

    with pytest.raises(InvalidArgumentError, match=r'"id": expected I64: got Float64.* cast=True'):
        till.batch(sold(1))
    assert till.batch(sold(1, 2), cast=True).column("id").to_list() == [1, 2]
    with pytest.raises(InvalidArgumentError, match=r'row 1, column "id"') as failure:
        till.batch(sold(1, 31415.5), cast=True)
    assert "31415" not in str(failure.value), "a value may be sensitive"


def test_arrow_data_that_is_no_table_is_refused(till: Producer) -> None:
    for column in (pa.array([1]), pa.chunked_array([[1]])):
        with pytest.raises(InvalidArgumentError, match="pass a table of columns"):
            till.batch(column)


def test_a_stream_whose_columns_do_not_fit_is_not_read(till: Producer) -> None:
    reader = table().set_column(0, "id", pa.array([1, 2, 3], pa.int32())).to_reader()
    with pytest.raises(InvalidArgumentError, match="cast=True"):
        till.batch(reader)
    assert till.batch(reader, cast=True).rows() == SALES


def test_a_stream_that_was_read_is_refused_and_an_empty_table_is_a_batch(till: Producer) -> None:
    for make in (pa.Table.to_reader, Stream):
        stream = make(table())
        assert len(till.batch(stream)) == 3
        with pytest.raises(InvalidArgumentError, match="read before"):
            till.batch(stream)
    assert len(till.batch(table()[:0])) == len(till.batch([])) == 0


def test_a_stream_that_fails_says_why(till: Producer) -> None:
    def batches() -> Iterator[pa.RecordBatch]:
        yield table().to_batches()[0]
        raise OSError("the disk is gone")

    with pytest.raises(InvalidArgumentError, match="the disk is gone"):
        till.batch(pa.RecordBatchReader.from_batches(table().schema, batches()))


def test_in_pandas_integers_stay_integers_beside_nulls() -> None:
    columns = {
        "id": pa.array([2**53 + 1, None], pa.int64()),
        "small": pa.array([None, 255], pa.uint8()),
        "full": pa.array([1, 2], pa.int64()),
        "share": pa.array([0.5, None]),
    }

    class Rows(Table):
        def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
            pair: tuple[object, object] = pa.record_batch(columns).__arrow_c_array__()
            return pair

    frame = Rows().to_pandas()
    assert [str(kind) for kind in frame.dtypes] == ["Int64", "UInt8", "int64", "float64"]
    assert frame.id[0] == 2**53 + 1
    assert frame.small[1] == 255
