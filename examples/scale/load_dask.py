"""Load Parquet with Dask. At-least-once: a retry sends its rows again."""

import os
import sys

import dask.dataframe  # pyright: ignore
import pandas
from dask.base import compute  # pyright: ignore
from dask.delayed import delayed  # pyright: ignore

import nervix_ffi


def load(partition: pandas.DataFrame, server: str) -> nervix_ffi.LoadResult:
    with (
        nervix_ffi.connect(server, domain="shop") as session,
        session.open_producer("till", credit_bytes=2 << 20) as till,
    ):
        return till.load(partition)


# Arrow types keep nullable integers exact.
sales = dask.dataframe.read_parquet(sys.argv[1], dtype_backend="pyarrow")
# map_partitions without meta= would also call load on two invented rows.
server = os.environ["NERVIX_SERVER"]
tasks = [delayed(load)(part, server) for part in sales.to_delayed()]
print(sum(compute(*tasks)))
