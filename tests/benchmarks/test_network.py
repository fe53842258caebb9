"""Loads, commands and backups behind a round trip of 50 ms."""

from __future__ import annotations

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median

import pyarrow as pa
import pytest

import nervix_ffi
from tests.benchmarks.support import (
    NARROW,
    ROUND_TRIP_S,
    connect_remotely,
    graph,
    narrow_rows,
    timed,
)
from tests.support import TIMEOUT_S, node_with

MIB = 1 << 20
#: The HTTP/2 window of a server.
WINDOW_BYTES = MIB
#: The speed of a backup through the window of a session's own connection.
SESSION_BACKUP_MIB_PER_S = 29

node = node_with(graph(delivery_rows=1))


@pytest.fixture
def remote(node):
    with connect_remotely(node) as session:
        yield session


@pytest.fixture(scope="module")
def batch():
    return nervix_ffi.Batch.from_data(nervix_ffi.Schema(NARROW), narrow_rows(16_384))


def test_load(compare, remote, batch):
    copies = 100
    table = pa.Table.from_batches([batch.to_arrow()] * copies)
    with remote.open_producer("quick") as producer:
        compare(
            "a MiB loaded, 50 ms away",
            timed(lambda: producer.load(table), parts=round(copies * len(batch.ipc) / MIB)),
            "round trip / window",
            lambda: ROUND_TRIP_S * MIB / WINDOW_BYTES,
            goal="speed ≥ 0.85",
            rounds=3,
        )


@pytest.mark.parametrize("statistic", [median, max])
@pytest.mark.parametrize("request_kind", ["a command", "an acknowledgement"])
def test_request_during_load(compare, node, remote, batch, request_kind, statistic):
    count = 10
    stop = threading.Event()

    def batches():
        while not stop.is_set():
            yield batch.to_arrow()

    def sample() -> float:
        if request_kind == "a command":
            requests = [lambda: remote.execute("SHOW CLUSTER STATUS;")] * count
        else:
            node.publish("watched", narrow_rows(count))
            requests = [consumer.next(timeout=TIMEOUT_S).ack for _ in range(count)]
        times = []
        for index, request in enumerate(requests):
            time.sleep(ROUND_TRIP_S * index / count)  # Start in every phase of the window's cycle.
            times.append(timed(request)().wall)
        return statistic(times)

    with (
        remote.open_producer("quick") as producer,
        remote.open_consumer("taken", credit_batches=count) as consumer,
        ThreadPoolExecutor(1) as pool,
    ):
        loading = pool.submit(producer.load, batches())
        try:
            compare(
                f"{request_kind} during that load, {statistic.__name__} of {count}",
                sample,
                "two round trips",
                lambda: 2 * ROUND_TRIP_S,
                goal="speed ≥ 1.0",
                rounds=3,
            )
        finally:
            stop.set()
        loading.result()


def test_backup(compare, node, remote, tmp_path):
    size_mib = 64
    (tmp_path / "files").mkdir()
    (tmp_path / "files" / "blob").write_bytes(os.urandom(MIB) * size_mib)
    with node.connect() as session:
        session.execute("CREATE RESOURCE blob;")
        session.execute(f"UPLOAD RESOURCE blob VERSION '{tmp_path / 'files'}';")

    def sample():
        target = tmp_path / "backup"
        cost = timed(lambda: remote.execute(f"BACKUP DOMAIN lab TO '{target}';"), parts=size_mib)()
        assert target.stat().st_size > size_mib * MIB
        target.unlink()
        return cost

    compare(
        "a MiB of a backup, 50 ms away",
        sample,
        f"{SESSION_BACKUP_MIB_PER_S} MiB/s, as through a session's window",
        lambda: 1 / SESSION_BACKUP_MIB_PER_S,
        goal="speed ≥ 3",
        rounds=3,
    )
