"""The examples of the guide "Scaling out". Needs pyspark, Java and Dask."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pyarrow.parquet
import pytest

from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.programs.ray.support import Shop, make_sales

pytestmark = pytest.mark.filterwarnings("ignore")  # Ray's own.
EXAMPLES = Path(__file__).parents[3] / "examples"
LOCAL_SPARK = {"SPARK_LOCAL_IP": "127.0.0.1", "SPARK_LOCAL_HOSTNAME": "localhost"}


def run(name: str, *arguments: Path, **variables: str) -> str:
    environment = {**os.environ, **LOCAL_SPARK, "PYSPARK_PYTHON": sys.executable, **variables}
    command = [sys.executable, EXAMPLES / name, *arguments]
    return subprocess.check_output(command, env=environment, text=True)


def test_flights() -> None:
    assert "336776 completed" in run("flights_ray.py")


@pytest.mark.parametrize("engine", ["ray", "spark", "dask"])
def test_load(engine: str, shop: Shop, ray_cluster: Any, tmp_path: Path) -> None:
    for part in range(4):
        # Spark's Snappy codec does not load on a glibc system that also has musl.
        sales = make_sales(range(part, 4000, 4))
        pyarrow.parquet.write_table(sales, tmp_path / f"{part}.parquet", compression="gzip")
    variables = {"NERVIX_SERVER": shop.url, "RAY_ADDRESS": ray_cluster.address}
    assert "4000" in run(f"scale/load_{engine}.py", tmp_path, **variables)
    assert shop.arrived() == list(range(4000))


def test_competing_consumers(ray_cluster: Any) -> None:
    with LoopbackNode(load=SHOP_GRAPH) as node:
        node.publish("sales", make_sales(range(4000)))
        variables = {"NERVIX_SERVER": node.uri, "RAY_ADDRESS": ray_cluster.address}
        assert "4000" in run("scale/consume_ray.py", **variables).split()
