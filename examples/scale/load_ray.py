"""Load a Parquet folder or URL with Ray Data. No row is sent twice."""

import sys

import ray

import nervix_ffi.ray

# The driver reads NERVIX_SERVER, NERVIX_USERNAME and NERVIX_PASSWORD.
sales = ray.data.read_parquet(sys.argv[1])
print(nervix_ffi.ray.write(sales, "till", domain="shop", concurrency=8))
