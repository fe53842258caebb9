"""A worker behind a network with a round trip of 50 ms."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.support import ROUND_TRIP_S, connect_remotely
from tests.support import TIMEOUT_S
from tests.support.endpoints import GRAPH, consumer, emitter, rows

ROUND_TRIPS = 20


@pytest.mark.parametrize("credit", [1, 16])
def test_run_is_limited_only_by_its_credit(compare: Callable[..., None], credit: int) -> None:
    tail = "BATCH MAX MESSAGES 1 MAX SIZE 1KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG"
    graph = GRAPH.replace("START;", emitter("single", "quiet", tail=tail) + "START;")
    measured = credit * ROUND_TRIPS
    # The first round trips fill the pipeline.
    total = measured + 2 * credit

    def sample() -> float:
        times: list[float] = []

        def handle(_: nervix_ffi.Delivery) -> None:
            times.append(time.perf_counter())
            if len(times) == total:
                worker.stop()

        with consumer(session, "single", credit_batches=credit) as worker:
            node.publish("quiet", rows(*range(total)))
            worker.run(handle, idle_timeout=TIMEOUT_S)
        return (times[-1] - times[-1 - measured]) / measured

    with (
        LoopbackNode(load=graph) as node,
        connect_remotely(node) as session,
    ):
        compare(
            f"a delivery to `run`, credit {credit}, 50 ms away",
            sample,
            "round trip / credit",
            lambda: ROUND_TRIP_S / credit,
            goal="speed ≥ 0.9",
            rounds=3,
        )
