"""One Ray cluster on loopback, and a three-node loopback cluster that counts at its relay."""

from __future__ import annotations

import gc
import os
import tempfile
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.programs.ray.support import PASSWORD, Shop

# Ray reads these on import. The second one binds every port to 127.0.0.1, on Linux too.
os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"
os.environ["RAY_DATA_DISABLE_PROGRESS_BARS"] = "1"
# By default Ray lowers its workers' priority, and they starve beside other tests.
os.environ["RAY_worker_niceness"] = "0"  # noqa: SIM112


@pytest.fixture(scope="package")
def ray_cluster(root: Path) -> Iterator[Any]:
    """A cluster with a head node. Tests may add more."""
    import ray
    from ray.cluster_utils import Cluster

    # Ray's socket paths would be too long in pytest's folder.
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("RAY_TMPDIR", folder)
        head = {"num_cpus": 2, "include_dashboard": False, "object_store_memory": 300 << 20}
        cluster = Cluster(initialize_head=True, head_node_args=head)
        try:
            job = ray.job_config.JobConfig(_py_driver_sys_path=[str(root)])
            ray.init(address=cluster.address, job_config=job)
            yield cluster
        finally:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore")  # Ray leaves files open.
                ray.shutdown()
                cluster.shutdown()
                gc.collect()
        for path in filter(Path.is_file, Path(folder).rglob("*")):
            assert PASSWORD.encode() not in path.read_bytes(), path


@pytest.fixture
def shop() -> Iterator[Shop]:
    graph = SHOP_GRAPH.read_text() + "DROP EMITTER ledger;"
    with LoopbackNode(3, load=graph, password=PASSWORD) as node, node.connect() as session:
        yield Shop(node, session.subscribe("sales"))
