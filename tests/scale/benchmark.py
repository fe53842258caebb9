"""The Ray sink against Ray's `write_parquet`: `python -m pytest -s tests/scale/benchmark.py`."""

from __future__ import annotations

import resource
import time
from pathlib import Path
from statistics import median
from typing import Any

import numpy
import pyarrow.parquet
import pytest
import ray

from nervix_ffi.ray import NervixDatasink
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode

FILE_ROWS = 250_000


@pytest.mark.filterwarnings("ignore")  # Ray's own.
@pytest.mark.usefixtures("ray_cluster")
def test_against_write_parquet(tmp_path: Path) -> None:
    class MeasuredSink(NervixDatasink):
        def write(self, blocks: Any, ctx: Any) -> Any:
            super().write(blocks, ctx)
            # Resident minus shared pages: Ray's object store is not the worker's memory.
            _, resident, shared, *_ = map(int, Path("/proc/self/statm").read_text().split())
            return (resident - shared) * resource.getpagesize() >> 20

        def on_write_complete(self, write_result: Any) -> None:
            super().on_write_complete(write_result)
            self.worker_mib = max(write_result.write_returns)

    random, files = numpy.random.default_rng(0), []
    for number in range(10_000_000 // FILE_ROWS):
        cents = random.integers(0, 10**6, FILE_ROWS)
        table = pyarrow.table({"item": pyarrow.array(cents % 5000).cast("string"), "cents": cents})
        files.append(str(tmp_path / f"{number}.parquet"))
        pyarrow.parquet.write_table(table, files[-1])

    ratios, memory = [], []
    with LoopbackNode(3, load=SHOP_GRAPH.read_text() + "DROP EMITTER ledger;") as node:
        sink = MeasuredSink("till", server=node.uris, domain="shop")
        for rows in (1_000_000, 10_000_000):
            sink_s, parquet_s = [], []
            for _ in range(6):
                dataset = ray.data.read_parquet(files[: rows // FILE_ROWS])
                started = time.perf_counter()
                dataset.write_datasink(sink)
                sink_s.append(time.perf_counter() - started)
                assert sink.result.processed == rows
                started = time.perf_counter()
                dataset.write_parquet(str(tmp_path / "copy"), mode=ray.data.SaveMode.OVERWRITE)
                parquet_s.append(time.perf_counter() - started)
            ours, theirs = median(sink_s[1:]), median(parquet_s[1:])  # The first run warms up.
            print(f"\n{rows} rows: {ours:.2f} s against {theirs:.2f} s, {sink.worker_mib} MiB")
            ratios.append(ours / theirs)
            memory.append(sink.worker_mib)
    assert max(ratios) <= 1.5
    assert memory[1] <= 1.5 * memory[0]
