"""A Ray write against Ray's `write_parquet`. Pass this file to `python -m pytest -s`."""

from __future__ import annotations

import time
from pathlib import Path
from statistics import median

import numpy
import pyarrow.parquet
import pytest
import ray

import nervix_ffi.ray
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode

FILE_ROWS = 250_000


@pytest.mark.filterwarnings("ignore")  # Ray's own.
@pytest.mark.usefixtures("ray_cluster")
def test_against_write_parquet(tmp_path: Path) -> None:
    random = numpy.random.default_rng(0)
    files = []
    for number in range(10_000_000 // FILE_ROWS):
        cents = random.integers(0, 10**6, FILE_ROWS)
        table = pyarrow.table({"item": pyarrow.array(cents % 5000).cast("string"), "cents": cents})
        files.append(str(tmp_path / f"{number}.parquet"))
        pyarrow.parquet.write_table(table, files[-1])

    ours_s, theirs_s = [], []
    with LoopbackNode(3, load=SHOP_GRAPH.read_text() + "DROP EMITTER ledger;") as node:
        for _ in range(6):
            dataset = ray.data.read_parquet(files)
            started = time.perf_counter()
            counts = nervix_ffi.ray.write(dataset, "till", server=node.uris, domain="shop")
            ours_s.append(time.perf_counter() - started)
            assert counts.completed == len(files) * FILE_ROWS
            started = time.perf_counter()
            dataset.write_parquet(str(tmp_path / "copy"), mode=ray.data.SaveMode.OVERWRITE)
            theirs_s.append(time.perf_counter() - started)
    ours, theirs = median(ours_s[1:]), median(theirs_s[1:])  # The first run warms up.
    print(f"\n{ours:.2f} s against {theirs:.2f} s: {ours / theirs:.2f} times as long")
    assert ours <= theirs
