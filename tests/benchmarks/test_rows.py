"""Converting between dicts and batches, compared with pyarrow."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timezone

import pyarrow as pa
import pytest

from nervix_ffi import Batch, Schema
from tests.benchmarks.support import timed

LAST_COLUMNS = {"BOOL": True, "DATETIME": datetime(2030, 1, 1, tzinfo=timezone.utc)}


@pytest.mark.parametrize("direction", ["in", "out"])
@pytest.mark.parametrize("kind", LAST_COLUMNS)
def test_dicts(compare: Callable[..., None], kind: str, direction: str) -> None:
    schema = Schema(f"id U64, score F64, page STRING, who STRING OPTIONAL, last {kind}")
    rows = [
        dict(zip(schema.names, (n, n / 7, f"/p/{n}", None if n % 3 else "u17", LAST_COLUMNS[kind])))
        for n in range(10_000)
    ]
    batch = Batch.from_data(schema, rows)
    arrow = batch.to_arrow()
    if direction == "in":
        compare(
            f"10,000 dicts with a {kind} to a batch",
            timed(lambda: Batch.from_data(schema, rows), 5),
            "pyarrow from_pylist",
            timed(lambda: pa.RecordBatch.from_pylist(rows, arrow.schema), 5),
            goal="speed ≥ 0.67",
        )
    else:
        compare(
            f"a batch with a {kind} to 10,000 dicts",
            timed(lambda: batch.rows(datetimes=True), 5),
            "pyarrow to_pylist",
            timed(arrow.to_pylist, 5),
            goal="speed ≥ 1.0",
        )
