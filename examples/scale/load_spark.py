"""Load Parquet with Spark. At-least-once: a retry sends its rows again."""

import os
import sys
from collections.abc import Iterator

from pyarrow import RecordBatch, record_batch
from pyspark.sql import SparkSession  # pyright: ignore

import nervix_ffi

SERVER = os.environ["NERVIX_SERVER"]


def load(batches: Iterator[RecordBatch]) -> Iterator[RecordBatch]:
    with (
        nervix_ffi.connect(SERVER, domain="shop") as session,
        session.open_producer("till", credit_bytes=2 << 20) as till,
    ):
        result = till.load(batches)
    yield record_batch({"rows": [result.rows]})


sales = SparkSession.builder.getOrCreate().read.parquet(sys.argv[1])
# Run exactly one action: each action sends all rows again.
counts = sales.mapInArrow(load, "rows long").collect()
print(sum(count.rows for count in counts))
