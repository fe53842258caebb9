"""Sum two seconds of sales with pandas, polars and DuckDB."""

import duckdb
import polars

import nervix_ffi

with (
    nervix_ffi.connect(domain="shop") as session,
    session.subscribe("sales") as subscription,
):
    sales = subscription.to_arrow(timeout=2)

print(sales.to_pandas().groupby("item").cents.sum())
print(polars.DataFrame(sales).group_by("item").agg(polars.col("cents").sum()))
print(duckdb.sql("SELECT item, sum(cents) AS cents FROM sales GROUP BY item"))
