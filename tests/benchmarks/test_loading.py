"""Memory growth in long runs, and submitting beside a delayed batch."""

from __future__ import annotations

import resource
import time
from collections.abc import Callable, Iterator

import pyarrow as pa
import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.stress.memory import SLACK, measure_endpoints
from tests.support import connect
from tests.support.endpoints import COMBINED_GRAPH

ROWS = 1_000_000
TABLE = pa.table({"id": pa.array(range(ROWS), pa.uint64()), "note": ["a note"] * ROWS})


@pytest.fixture(scope="module")
def quick() -> Iterator[nervix_ffi.Producer]:
    """A producer whose batches complete at once."""
    with (
        LoopbackNode(load=COMBINED_GRAPH) as node,
        connect(node) as session,
        session.open_producer("quick") as producer,
    ):
        yield producer


def test_memory_stays_flat(compare: Callable[..., None], quick: nervix_ffi.Producer) -> None:
    def memory() -> int:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024

    def growth() -> int:
        before = memory()
        assert quick.load(TABLE for _ in range(10)).rows == 10 * ROWS
        return memory() - before

    quick.load(TABLE)
    compare(
        "memory of loading 10 million rows, above one million",
        growth,
        unit="B",
        rounds=1,
    )


@pytest.mark.timeout(1200)
def test_consumer_held_for_a_million_rows(
    compare: Callable[..., None],
) -> None:
    def growth() -> int:
        before, after = measure_endpoints(ROWS)
        assert after - before < SLACK
        return after - before

    compare("growth of a consumer that takes a million rows", growth, unit="B", rounds=1)


def test_one_delayed_batch(compare: Callable[..., None]) -> None:
    """The delayed batch holds one of two credits, so the others are sent one at a time."""

    def submit_many(*, delayed: bool) -> float:
        if delayed:
            node.control("delay", kind="SubmitBatchRequest", when="after")
            producer.submit(batch)
            node.wait(held=1)
        start = time.perf_counter()
        for _ in range(1000):
            producer.submit(batch)
        seconds = time.perf_counter() - start
        node.control("clear")
        producer.flush()
        return seconds

    with (
        LoopbackNode(load=COMBINED_GRAPH) as node,
        connect(node) as session,
        session.open_producer("quick", credit_batches=2) as producer,
    ):
        batch = producer.batch(TABLE[:10], cast=True)
        compare(
            "1,000 batches with a credit of two, beside a delayed one",
            lambda: submit_many(delayed=True),
            "without it",
            lambda: submit_many(delayed=False),
            goal="speed ≥ 0.5",
            rounds=7,
        )
