"""Helpers for the tests of distributed writes. Ray's workers import this module too."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyarrow
import pyarrow.parquet

import nervix_ffi
from nervix_ffi.testing import LoopbackNode

PASSWORD = "correct-horse-battery"


@dataclass
class Shop:
    node: LoopbackNode
    sales: nervix_ffi.Subscription

    @property
    def url(self) -> str:
        servers = ",".join(uri.removeprefix("http://") for uri in self.node.uris)
        return f"nervix://default:{PASSWORD}@{servers}/shop"

    def arrived(self) -> list[int]:
        """Return the sorted `cents` of the rows that passed the relay since the last call."""
        self.node.publish("sales", [{"item": "end", "cents": -1}])
        cents: list[int] = []
        while cents[-1:] != [-1]:
            event = self.sales.next(timeout=60)
            assert isinstance(event, nervix_ffi.Rows), event
            cents += event.column("cents").to_list()
        return sorted(cents[:-1])


def make_sales(cents: Any) -> pyarrow.Table:
    return pyarrow.table({"item": ["lamp"] * len(cents), "cents": cents})


def make_dataset(tasks: int = 4, rows: int = 4000) -> Any:
    """Return sales whose `cents` count from 0."""
    import ray

    numbers = ray.data.range(rows, override_num_blocks=tasks)
    return numbers.map_batches(lambda batch: make_sales(batch["id"]), batch_size=None)


def read_saved(folder: Path) -> list[int]:
    """Return the sorted `cents` in a folder of Parquet files."""
    tables = map(pyarrow.parquet.read_table, folder.rglob("*.parquet"))
    return sorted(cents for table in tables for cents in table["cents"].to_pylist())


def is_first(marker: Path) -> bool:
    """Return True to exactly one caller, in any process."""
    try:
        marker.touch(exist_ok=False)
    except FileExistsError:
        return False
    return True
