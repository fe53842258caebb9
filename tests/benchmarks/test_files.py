"""Loading and recording files, compared with pyarrow's readers."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import numpy as np
import psutil
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest

from nervix_ffi import Producer
from nervix_ffi.cli._draft import draft_graph
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.support import timed
from tests.support import connect
from tests.support.endpoints import COMBINED_GRAPH

ROWS = 1_000_000
PEERS = {
    "csv": partial(pyarrow.csv.read_csv, read_options=pyarrow.csv.ReadOptions(use_threads=False)),
    "parquet": partial(pq.read_table, use_threads=False),
}
Compare = Callable[..., None]


def write(path: Path, table: pa.Table, copies: int = 1) -> Path:
    kind = pyarrow.csv.CSVWriter if path.suffix == ".csv" else pq.ParquetWriter
    with kind(str(path), table.schema) as writer:
        for _ in range(copies):
            writer.write(table)
    return path


@pytest.fixture(scope="module")
def table() -> pa.Table:
    random = np.random.default_rng(1)
    return pa.table(
        {
            "id": np.arange(ROWS),
            "item": [f"item {number}" for number in random.integers(0, 5000, ROWS)],
            "quantity": random.integers(0, 100, ROWS),
            "price": random.integers(0, 100_000, ROWS) / 100,
            "sold": pa.array(1_700_000_000 + np.arange(ROWS), pa.timestamp("s", "UTC")),
        }
    )


@pytest.fixture
def producer(table: pa.Table, tmp_path: Path) -> Iterator[Producer]:
    graph = draft_graph([str(write(tmp_path / "sales.parquet", table[:1]))], {})
    with (
        LoopbackNode(load=graph) as node,
        node.connect() as session,
        session.open_producer("sales_in") as opened,
    ):
        yield opened


@pytest.mark.parametrize(("suffix", "goal"), [("csv", 0.8), ("parquet", 0.5)])
def test_load(
    compare: Compare,
    producer: Producer,
    table: pa.Table,
    tmp_path: Path,
    suffix: str,
    goal: float,
) -> None:
    path = write(tmp_path / f"a.{suffix}", table)
    compare(
        f"load a million rows of {suffix}",
        timed(lambda: producer.load(path)),
        "pyarrow reading it, one thread",
        timed(lambda: PEERS[suffix](path)),
        goal=f"speed ≥ {goal}",
        rounds=9,
    )


@pytest.mark.parametrize("suffix", PEERS)
def test_memory(
    compare: Compare, producer: Producer, table: pa.Table, tmp_path: Path, suffix: str
) -> None:
    small, large = (write(tmp_path / f"{copies}.{suffix}", table, copies) for copies in (1, 10))
    process = psutil.Process()

    def peak(path: Path) -> int:
        pa.default_memory_pool().release_unused()
        sizes: list[int] = []
        producer.load(path, progress=lambda *_: sizes.append(process.memory_info().rss))
        path.unlink()
        return max(sizes)

    baseline = peak(small)
    label = f"peak memory for 10 million rows of {suffix}, above one million"
    compare(label, lambda: max(0, peak(large) - baseline), goal="flat", unit="B", rounds=1)


def test_recording(compare: Compare, tmp_path: Path) -> None:
    rate = 500_000
    seconds = 6
    path = tmp_path / "rows.parquet"
    rows = pa.table({"id": pa.array(range(5000), pa.uint64()), "note": ["a note"] * 5000})

    def record() -> float:
        with LoopbackNode(load=COMBINED_GRAPH) as node, connect(node) as session:
            command = [sys.executable, "-m", "nervix_ffi.cli", "watch", "quiet", "-o", str(path)]
            watcher = subprocess.Popen([*command, "-s", node.uri, "-n", str(rate * seconds)])
            try:
                node.wait(subscriptions=1)
                with session.open_producer("quick") as quick:
                    started = time.monotonic()
                    for sent in range(0, rate * seconds, len(rows)):
                        time.sleep(max(0, started + sent / rate - time.monotonic()))
                        quick.submit(rows)
                elapsed = time.monotonic() - started
                assert watcher.wait(30) == 0
            finally:
                watcher.kill()
                watcher.wait()
        assert pq.read_metadata(path).num_rows == rate * seconds
        return elapsed / seconds

    compare("500,000 paced rows recorded to Parquet, none lost", record, goal="1 s", rounds=1)
