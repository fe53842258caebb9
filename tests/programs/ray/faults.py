"""Ray writes under faults, on a head and two workers: `python tools/stress.py ray`."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import astuple
from pathlib import Path
from typing import Any

import pyarrow.parquet
import pytest
import ray
from ray.data.checkpoint import CheckpointConfig
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

import nervix_ffi
from nervix_ffi import RowCounts
from nervix_ffi.ray import WriteIncomplete, _sink, _write, write
from tests.programs.ray.support import Shop, is_first, make_sales, read_saved
from tests.support import BackgroundCall, eventually

pytestmark = pytest.mark.filterwarnings("ignore")  # Ray's own.

IDS = list(range(120_000))
FILE_ROWS = 10_000
SLICE_ROWS = 4000
CREDIT_BYTES = SLICE_ROWS * 16


@pytest.fixture(scope="module", autouse=True)
def workers(ray_cluster: Any) -> list[Any]:
    return [ray_cluster.add_node(num_cpus=1, object_store_memory=100 << 20) for _ in range(2)]


@pytest.fixture(scope="module")
def lake(tmp_path_factory: pytest.TempPathFactory) -> str:
    folder = tmp_path_factory.mktemp("lake")
    for first in range(0, len(IDS), FILE_ROWS):
        sales = make_sales(IDS[first : first + FILE_ROWS])
        pyarrow.parquet.write_table(sales, folder / f"{first:06}.parquet")
    return str(folder)


class Run:
    """A write of the lake with Ray's default block sizes, which can pause in its third slice."""

    def __init__(self, shop: Shop, lake: str, folder: Path, patch: pytest.MonkeyPatch) -> None:
        self.shop = shop
        self.lake = lake
        self.folder = folder
        self.saved = folder / "saved"
        self._patch = patch

    def write(self, source: str | None = None, **options: Any) -> RowCounts:
        defaults = {"credit_bytes": CREDIT_BYTES, "unprocessed_path": self.saved}
        dataset = ray.data.read_parquet(source or self.lake)
        return write(dataset, "till", server=self.shop.url, **defaults | options)

    def counts(self, **options: Any) -> Any:
        try:
            return self.write(**options)
        except WriteIncomplete as error:
            print(error)
            return error.counts

    def after_third_slice(self, action: Callable[[], object]) -> None:
        """Call `action` on a worker, once, between sending a slice and reporting it."""
        folder = self.folder

        class Hooked(_sink.Sink):
            def _send(self, *arguments: Any) -> Any:
                result = super()._send(*arguments)
                turns = (is_first(folder / f"sent-{number}") for number in range(3))
                if next((number for number, won in enumerate(turns) if won), None) == 2:
                    action()
                return result

        self._patch.setattr(_write, "Sink", Hooked)

    def meanwhile(self, fault: Callable[[str], object]) -> BackgroundCall[None]:
        """Pause a task after its slice, and call `fault` here with the ID of its Ray node."""
        folder = self.folder

        def pause() -> None:
            (folder / "node").write_text(ray.get_runtime_context().get_node_id())
            (folder / "paused").touch()
            wait_for_file(folder / "resumed")

        def inject() -> None:
            wait_for_file(folder / "paused")
            try:
                fault((folder / "node").read_text())
            finally:
                (folder / "resumed").touch()

        self.after_third_slice(pause)
        return BackgroundCall(inject)

    def check(self, counts: RowCounts) -> list[int]:
        """No row arrived twice, the counts agree with the node, and the rest was saved."""
        arrived = self.shop.arrived()
        assert len(arrived) == len(set(arrived))
        assert counts.completed <= len(arrived) <= counts.completed + counts.unknown + counts.failed
        assert sum(astuple(counts)) == len(IDS)
        saved = read_saved(self.saved)
        assert {*arrived, *saved} == set(IDS)
        assert counts.completed == len(IDS) - len(saved)
        assert not set(arrived) & set(read_saved(self.saved / "not_admitted"))
        return arrived


def wait_for_file(path: Path) -> None:
    eventually(path.exists, timeout=200)


@pytest.fixture
def run(shop: Shop, lake: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Run:
    return Run(shop, lake, tmp_path, monkeypatch)


def execute(shop: Shop, statement: str) -> None:
    shop.node.control("execute", domain="shop", statement=statement)


def test_worker_is_killed(run: Run) -> None:
    run.after_third_slice(lambda: os.kill(os.getpid(), signal.SIGKILL))
    counts = run.counts()
    assert run.check(counts) == IDS
    assert 0 < counts.unknown <= SLICE_ROWS


def test_idempotent_write_survives_a_killed_worker(run: Run) -> None:
    run.after_third_slice(lambda: os.kill(os.getpid(), signal.SIGKILL))
    assert run.write(idempotent=True) == RowCounts(len(IDS))
    arrived = run.shop.arrived()
    assert set(arrived) == set(IDS)
    assert len(arrived) <= len(IDS) + SLICE_ROWS


@pytest.mark.parametrize("when", ["before", "after"])
def test_connections_are_cut(run: Run, when: str) -> None:
    run.shop.node.control(
        "cut", direction="in", kind="SubmitBatchRequest", when=when, nth=2, count=3
    )
    counts = run.counts()
    run.check(counts)
    assert counts.not_admitted == 0 < counts.unknown


def test_servers_restart(run: Run) -> None:
    """The observer is on the first node, so that one only refuses for a while."""
    node = run.shop.node
    rule = {"with": "EndpointUnavailable", "node": "node-1", "count": 3}
    node.control("answer", kind="OpenIngestorRequest", nth=2, **rule)

    def restart(_: str) -> None:
        for name in ("node-2", "node-3"):
            node.control("node", node=name, state="stopped")
        (run.folder / "resumed").touch()
        for name in ("node-2", "node-3"):
            time.sleep(1)
            node.control("node", node=name, state="running")

    fault = run.meanwhile(restart)
    counts = run.counts()
    fault.result()
    run.check(counts)
    assert counts.not_admitted == 0


def test_stopped_domain_is_finished_from_the_saved_rows(run: Run) -> None:
    fault = run.meanwhile(lambda _: execute(run.shop, "STOP;"))
    counts = run.counts()
    fault.result()
    execute(run.shop, "START;")
    arrived = run.check(counts)
    assert counts.not_admitted > 0 == counts.unknown
    run.write(str(run.saved / "not_admitted"), unprocessed_path=None)
    assert sorted(arrived + run.shop.arrived()) == IDS


@pytest.fixture
def checkpoint(tmp_path: Path) -> Iterator[None]:
    context = ray.data.DataContext.get_current()
    (tmp_path / "checkpoint").mkdir()
    context.checkpoint_config = CheckpointConfig("cents", str(tmp_path / "checkpoint"))
    yield
    context.checkpoint_config = None


@pytest.mark.usefixtures("checkpoint")
def test_rerun_with_a_checkpoint_finishes_the_job(run: Run) -> None:
    fault = run.meanwhile(lambda _: execute(run.shop, "STOP;"))
    with pytest.raises(WriteIncomplete):
        run.write(idempotent=True, unprocessed_path=None)
    fault.result()
    execute(run.shop, "START;")
    run.write(idempotent=True, unprocessed_path=None)
    assert set(run.shop.arrived()) == set(IDS)


def test_driver_is_interrupted(run: Run) -> None:
    main = threading.main_thread().ident
    assert main is not None
    run.meanwhile(lambda _: (signal.pthread_kill(main, signal.SIGINT), time.sleep(10)))
    with pytest.raises(KeyboardInterrupt) as caught:
        run.write()
    wait_for_file(run.folder / "resumed")
    time.sleep(2)  # A task that outlived the write would send now.
    counts = vars(caught.value)["counts"]
    arrived = run.shop.arrived()
    assert len(arrived) == len(set(arrived))
    assert 0 < counts.completed <= len(arrived) <= counts.completed + counts.unknown


def test_failing_map_reports_unreached_rows(run: Run) -> None:
    def fail_late(batch: pyarrow.Table) -> pyarrow.Table:
        assert IDS[-1] not in batch["cents"].to_numpy()
        return batch

    sales = ray.data.read_parquet(run.lake).map_batches(fail_late, batch_format="pyarrow")
    with pytest.raises(WriteIncomplete, match="never reached") as caught:
        write(sales, "till", server=run.shop.url)
    counts = caught.value.counts
    assert caught.value.unreached
    assert counts is not None
    assert counts.completed <= len(run.shop.arrived()) <= counts.completed + counts.unknown


def test_ledger_dies(run: Run) -> None:
    context = ray.get_runtime_context()
    ledger = _write._start_ledger(context.get_node_id(), context.get_job_id())
    run.meanwhile(lambda _: ray.kill(ledger))
    with pytest.raises(WriteIncomplete) as caught:
        run.write()
    assert caught.value.counts is None


def test_driver_checks_come_first(run: Run) -> None:
    with pytest.raises(nervix_ffi.ConnectError):
        run.write(password="wrong")
    assert run.shop.node.counts()["calls"]["unauthenticated"] == 1


def test_concurrent_writes(run: Run) -> None:
    writes = [BackgroundCall(lambda: run.write(unprocessed_path=None)) for _ in range(2)]
    assert [call.result() for call in writes] == [RowCounts(len(IDS))] * 2
    assert run.shop.arrived() == sorted(IDS * 2)


def test_ray_node_is_removed(run: Run, ray_cluster: Any, workers: list[Any]) -> None:
    doomed = workers[0]

    def remove(node_id: str) -> None:
        assert node_id == doomed.node_id
        ray_cluster.remove_node(doomed, allow_graceful=False)

    fault = run.meanwhile(remove)
    placement = NodeAffinitySchedulingStrategy(doomed.node_id, soft=True)
    counts = run.counts(ray_remote_args={"scheduling_strategy": placement})
    fault.result()
    run.check(counts)  # The worker outlives its node for a moment, and may claim another slice.
    assert counts.not_admitted == 0
    assert counts.unknown <= SLICE_ROWS
