"""Load a Parquet folder or URL with Ray Data. No row is sent twice."""

import sys

import ray

from nervix_ffi.ray import NervixDatasink

# The driver reads NERVIX_SERVER, NERVIX_USERNAME and NERVIX_PASSWORD.
sink = NervixDatasink("till", domain="shop")
ray.data.read_parquet(sys.argv[1]).write_datasink(sink, concurrency=8)
print(sink.result)
