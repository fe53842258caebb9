"""Round-trip a polars frame while pyarrow is unavailable."""

# ruff: noqa: E402, PT017

import json
import os
import sys

sys.modules["pyarrow"] = None  # Make importing it fail.
import polars

import nervix_ffi

sales = json.loads(os.environ["SALES"])
with nervix_ffi.connect(os.environ["SERVER"], domain="shop", timeout=30) as session:
    producer = session.open_producer("till", os.environ["FIELDS"], timeout=30)
    frame = polars.DataFrame(sales).with_columns(
        polars.col("at").cast(polars.Datetime("ns", "UTC")),
        polars.col("item").cast(polars.Categorical),
    )
    batch = producer.batch(frame)
    assert batch.rows() == sales, batch.rows()
    assert polars.DataFrame(batch).height == 3
    try:
        batch.to_arrow()
    except ImportError as error:
        assert "pip install" in str(error)
    else:
        raise AssertionError("pyarrow was importable")
