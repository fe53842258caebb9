"""Building batches from Arrow exporters. Value conversion is tested in ``features/load/``."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any

import pandas as pd
import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi import InvalidArgumentError, Producer
from nervix_ffi._data.arrow import ArrowRows
from nervix_ffi.testing import LoopbackNode
from tests.support.programs import program, run_python

pytestmark = pytest.mark.rule("P-3", "B-13")

GRAPH = """
    CREATE UNPACED DOMAIN shop; USE shop;
    CREATE SCHEMA sale (id I64, item STRING OPTIONAL, at DATETIME OPTIONAL,
      tags VEC<STRING> OPTIONAL);
    CREATE RELAY sales SCHEMA sale UNBRANCHED;
    CREATE CLIENT PRODUCER INGESTOR till FROM SCHEMA sale
      MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 10ms MAX 1s
      ON QUIESCE SUSPEND TIMESTAMP NOW TO sales INHERIT ALL UNBRANCHED FLUSH IMMEDIATE
      ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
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
    fields = [
        ("id", pa.int64()),
        ("item", pa.string()),
        ("at", pa.timestamp("ns", "UTC")),
        ("tags", pa.list_(pa.string())),
    ]
    return pa.Table.from_pylist(SALES, schema=pa.schema(fields))


class Stream:
    """A third-party stream that can be exported only once."""

    def __init__(self, table: pa.Table) -> None:
        self._reader = table.to_reader()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._reader.__arrow_c_stream__(requested_schema)


class Chunks(Stream):
    """Chunked data that cannot be exported as one array, as in nanoarrow."""

    def __arrow_c_array__(self, requested_schema: object = None) -> object:
        raise ValueError("there are several chunks")


EXPORTERS: dict[str, Callable[[pa.Table], Any]] = {
    "a table": lambda table: table,
    "a chunked table": lambda table: pa.concat_tables([table[:1], table[1:1], table[1:]]),
    "a batch": lambda table: table.to_batches()[0],
    "a struct array": lambda table: table.to_struct_array().combine_chunks(),
    "a reader": lambda table: table.to_reader(),
    "another library's stream": Stream,
    "another library's chunks": Chunks,
    "columns in another order": lambda table: table.select(["tags", "id", "at", "item"]),
    "a categorical": lambda table: table.set_column(1, "item", table["item"].dictionary_encode()),
    "a pandas DataFrame": lambda table: table.to_pandas(types_mapper=pd.ArrowDtype),
}


@pytest.mark.parametrize("name", EXPORTERS)
def test_batch_from_arrow_exporter(till: Producer, name: str) -> None:
    assert till.batch(EXPORTERS[name](table())).rows() == SALES


def test_polars_needs_no_pyarrow(shop: LoopbackNode) -> None:
    result = run_python(
        program("binding/polars_without_pyarrow"),
        SERVER=shop.uri,
        FIELDS=FIELDS,
        SALES=json.dumps(SALES),
    )
    assert (result.returncode, result.stderr) == (0, "")


def test_cast_is_opt_in_and_lossless(
    till: Producer,
) -> None:
    def float_ids(*numbers: float) -> pa.Table:
        return pa.table(
            {
                "id": pa.array(numbers, pa.float64()),
                **{name: pa.nulls(len(numbers)) for name in ("item", "at", "tags")},
            }
        )

    with pytest.raises(nervix_ffi.DataError, match=r"I64.*Float64.*cast=True") as caught:
        till.batch(float_ids(1))
    assert caught.value.column == "id"
    assert till.batch(float_ids(1, 2), cast=True).column("id").to_list() == [1, 2]
    with pytest.raises(nervix_ffi.DataError) as caught:
        till.batch(float_ids(1, 31415.5), cast=True)
    assert (caught.value.row, caught.value.column) == (1, "id")
    assert "31415" not in str(caught.value), "a value may be sensitive"


def test_non_tabular_data_is_refused(till: Producer) -> None:
    for column in (pa.array([1]), pa.chunked_array([[1]])):
        with pytest.raises(InvalidArgumentError, match=r"Int64.*table"):
            till.batch(column)


def test_mismatched_stream_is_not_consumed(till: Producer) -> None:
    reader = table().set_column(0, "id", pa.array([1, 2, 3], pa.int32())).to_reader()
    with pytest.raises(InvalidArgumentError, match="cast=True"):
        till.batch(reader)
    assert till.batch(reader, cast=True).rows() == SALES


def test_consumed_stream_differs_from_empty_table(till: Producer) -> None:
    for make in (pa.Table.to_reader, Stream):
        stream = make(table())
        assert len(till.batch(stream)) == 3
        with pytest.raises(InvalidArgumentError, match=r"\[\]"):
            till.batch(stream)
    assert len(till.batch(table()[:0])) == len(till.batch([])) == 0


def test_stream_error_is_reported(till: Producer) -> None:
    def batches() -> Iterator[pa.RecordBatch]:
        yield table().to_batches()[0]
        raise OSError("the disk is gone")

    with pytest.raises(InvalidArgumentError, match="the disk is gone"):
        till.batch(pa.RecordBatchReader.from_batches(table().schema, batches()))


def test_pandas_keeps_nullable_integers() -> None:
    columns = {
        "id": pa.array([2**53 + 1, None], pa.int64()),
        "small": pa.array([None, 255], pa.uint8()),
        "full": pa.array([1, 2], pa.int64()),
        "share": pa.array([0.5, None]),
    }

    class Rows(ArrowRows):
        def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
            pair: tuple[object, object] = pa.record_batch(columns).__arrow_c_array__()
            return pair

    frame = Rows().to_pandas()
    assert [str(kind) for kind in frame.dtypes] == ["Int64", "UInt8", "int64", "float64"]
    assert frame.id[0] == 2**53 + 1
    assert frame.small[1] == 255
