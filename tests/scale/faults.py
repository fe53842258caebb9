"""The Ray sink under faults, on two Ray nodes: `python -m pytest tests/scale/faults.py`."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyarrow
import pytest
import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import nervix_ffi
from nervix_ffi.ray import NervixDatasink, WriteIncomplete, WriteResult
from tests.scale.support import Shop, is_first, make_dataset, make_sales, read_saved
from tests.support import BackgroundCall, wait

pytestmark = pytest.mark.filterwarnings("ignore")  # Ray's own.
ALL_IDS = list(range(4000))


@pytest.fixture(scope="module", autouse=True)
def second_node(ray_cluster: Any) -> Any:
    return ray_cluster.add_node(num_cpus=1, object_store_memory=100 << 20)


def make_sink_class(after_send: Callable[[], object]) -> type[NervixDatasink]:
    class Hooked(NervixDatasink):
        def _send(self, *arguments: Any) -> Any:
            result = super()._send(*arguments)
            after_send()
            return result

    return Hooked


def assert_accounted(shop: Shop, result: WriteResult, folder: Path) -> None:
    """No row arrived twice, and every missing row was counted and saved."""
    arrived, saved = shop.arrived(), read_saved(folder)
    assert len(arrived) == len(set(arrived))
    assert {*arrived, *saved} == set(ALL_IDS)
    assert not set(arrived) & set(read_saved(folder / "not_admitted"))
    assert (sum(astuple(result)), result.processed) == (len(ALL_IDS), len(ALL_IDS) - len(saved))


def test_worker_dies_before_sending(shop: Shop, tmp_path: Path) -> None:
    class Dying(NervixDatasink):
        def _open_producer(self, task: int, fields: Any) -> Any:
            if task == 2 and is_first(tmp_path / "died"):
                os._exit(1)
            return super()._open_producer(task, fields)

    make_dataset().write_datasink(Dying("till", server=shop.url))
    assert (tmp_path / "died").exists()
    assert shop.arrived() == ALL_IDS


def test_worker_dies_after_sending(shop: Shop, tmp_path: Path) -> None:
    dying = make_sink_class(lambda: is_first(tmp_path / "died") and os._exit(1))
    sink = dying("till", server=shop.url, unprocessed_path=tmp_path.as_uri())
    with pytest.raises(WriteIncomplete):
        make_dataset().write_datasink(sink)
    assert sink.result == WriteResult(3000, unknown=1000)
    assert_accounted(shop, sink.result, tmp_path)


def test_idempotent_write_resends(shop: Shop, tmp_path: Path) -> None:
    shop.node.control("cut", direction="in", kind="SubmitBatchRequest", when="before")
    dying = make_sink_class(lambda: is_first(tmp_path / "died") and os._exit(1))
    make_dataset().write_datasink(sink := dying("till", server=shop.url, idempotent=True))
    arrived = shop.arrived()
    assert (sink.result, len(arrived), set(arrived)) == (WriteResult(4000), 5000, set(ALL_IDS))


def test_aborted_job_reports_counts(shop: Shop) -> None:
    sink = make_sink_class(lambda: 1 / 0)("till", server=shop.url)
    with pytest.raises(WriteIncomplete) as caught:
        make_dataset(tasks=1).write_datasink(sink)
    assert caught.value.result == WriteResult(unknown=4000)


@pytest.mark.parametrize("when", ["before", "after"])
def test_connections_are_cut(shop: Shop, tmp_path: Path, when: str) -> None:
    shop.node.control("cut", direction="in", kind="SubmitBatchRequest", when=when, nth=2, count=3)
    sink = NervixDatasink("till", server=shop.url, unprocessed_path=tmp_path, credit_bytes=8192)
    with pytest.raises(WriteIncomplete):
        make_dataset().write_datasink(sink)
    assert sink.result.not_admitted == 0
    assert_accounted(shop, sink.result, tmp_path)


def test_leader_moves(shop: Shop) -> None:
    shop.node.control("leader", leader="node-2", direction="in", kind="SubmitBatchRequest", nth=2)
    make_dataset().write_datasink(NervixDatasink("till", server=shop.url))
    assert shop.arrived() == ALL_IDS


def test_tasks_spread_over_servers(shop: Shop) -> None:
    for node in ("node-1", "node-2", "node-3"):
        shop.node.control("cut", direction="in", kind="SubmitBatchRequest", node=node)
    with pytest.raises(WriteIncomplete) as caught:
        make_dataset().write_datasink(NervixDatasink("till", server=shop.url))
    assert caught.value.result == WriteResult(1000, unknown=3000)


def test_bad_value_stops_the_write(shop: Shop, tmp_path: Path) -> None:
    tables = [make_sales(ALL_IDS[first : first + 1000]) for first in range(0, 4000, 1000)]
    tables[1] = tables[1].set_column(0, "item", pyarrow.array(["lamp"] * 999 + [None]))
    sink = NervixDatasink("till", server=shop.url, unprocessed_path=tmp_path)
    with pytest.raises(WriteIncomplete) as caught:
        ray.data.from_arrow(tables).write_datasink(sink)
    assert caught.value.__cause__.column == "item"
    assert_accounted(shop, sink.result, tmp_path)


def test_driver_checks_come_first(shop: Shop) -> None:
    with pytest.raises(nervix_ffi.ConnectError):
        make_dataset().write_datasink(NervixDatasink("till", server=shop.url, password="wrong"))
    assert shop.node.counts()["calls"]["unauthenticated"] == 1
    with pytest.raises(nervix_ffi.DataError):
        ray.data.range(10).write_datasink(NervixDatasink("till", server=shop.url))
    make_dataset().filter(lambda _: False).write_datasink(NervixDatasink("till", server=shop.url))
    assert shop.arrived() == []


def test_schema_after_a_transformation_counts(shop: Shop) -> None:
    source = ray.data.from_arrow(pyarrow.table({"id": ALL_IDS}))
    frames = source.map_batches(lambda batch: make_sales(batch["id"]).to_pandas(), batch_size=None)
    for dataset in (frames, frames.materialize()):
        dataset.write_datasink(NervixDatasink("till", server=shop.url))
        assert shop.arrived() == ALL_IDS


def test_eighty_producers_on_one_node(shop: Shop) -> None:
    """The tasks are threads here, because 80 Ray workers need more than 10 GB."""
    release = threading.Event()
    sink = make_sink_class(release.wait)("till", server=shop.url.partition(",")[0], domain="shop")
    sink.on_write_start()
    with ThreadPoolExecutor(80) as pool:
        tasks = [
            pool.submit(sink.write, [make_sales(ALL_IDS[task::80])], SimpleNamespace(task_idx=task))
            for task in range(80)
        ]
        try:
            wait(shop.node, producers=64, frames={"in": {"OpenIngestorRequest": 100}})
        finally:
            release.set()
    assert [task.exception() for task in tasks] == [None] * 80
    sink.on_write_complete(SimpleNamespace(num_rows=len(ALL_IDS)))
    assert sink.result == WriteResult(processed=len(ALL_IDS))
    assert shop.arrived() == ALL_IDS


def test_ray_node_is_removed(
    shop: Shop, ray_cluster: Any, second_node: Any, tmp_path: Path
) -> None:
    node_id = second_node.node_id

    def hang_on_second_node() -> None:
        if ray.get_runtime_context().get_node_id() == node_id:
            (tmp_path / "sent").touch()
            time.sleep(300)

    sink = make_sink_class(hang_on_second_node)("till", server=shop.url, unprocessed_path=tmp_path)
    placement = {"scheduling_strategy": NodeAffinitySchedulingStrategy(node_id, soft=True)}
    write = BackgroundCall(lambda: make_dataset().write_datasink(sink, ray_remote_args=placement))
    while not (tmp_path / "sent").exists():
        time.sleep(0.1)
    ray_cluster.remove_node(second_node, allow_graceful=False)
    with pytest.raises(WriteIncomplete):
        write.result()
    assert_accounted(shop, sink.result, tmp_path)
