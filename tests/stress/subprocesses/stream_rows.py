"""Stream rows from a producer to a consumer, and print the RSS before and after."""

from __future__ import annotations

import gc
import sys
from typing import Any

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.stress.memory import rss_bytes
from tests.support import TIMEOUT_S, connect
from tests.support.endpoints import GRAPH, consumer, producer

#: Rows per batch and per delivery.
BATCH = 500
#: Rows before memory is measured first, so that pools and caches are filled.
WARM = 50_000


def measure(rows: int) -> tuple[int, int]:
    """Return the RSS after warm-up and at the end."""
    graph = GRAPH.replace(
        "BATCH MAX MESSAGES 16 MAX SIZE 64KiB", f"BATCH MAX MESSAGES {BATCH} MAX SIZE 64KiB"
    )
    with LoopbackNode(load=graph) as node, connect(node) as session:
        feed = producer(session, "gated", credit_batches=8)
        reader = consumer(session, credit_batches=8)

        def run(first: int, last: int) -> None:
            for start in range(first, last, BATCH):
                data: list[dict[str, Any]] = [
                    {"id": number, "note": "n" * (number % 40)}
                    for number in range(start, start + BATCH)
                ]
                submission = feed.submit(data, timeout=TIMEOUT_S)
                left = BATCH
                while left:
                    with reader.next(timeout=TIMEOUT_S) as delivery:
                        left -= len(delivery)
                        use(delivery, start // BATCH)
                        delivery.ack(timeout=TIMEOUT_S)
                assert submission.result(timeout=TIMEOUT_S).completed

        run(0, WARM)
        gc.collect()
        before = rss_bytes()
        run(WARM, rows)
        gc.collect()
        after = rss_bytes()
        feed.close(timeout=TIMEOUT_S)
        reader.close(timeout=TIMEOUT_S)
        return before, after


def use(delivery: nervix_ffi.Delivery, turn: int) -> None:
    """Read a delivery through a different accessor on each turn."""
    if turn % 4 == 0:
        assert len(delivery.rows()) == len(delivery)
    elif turn % 4 == 1:
        assert delivery.to_arrow().num_rows == len(delivery)
    elif turn % 4 == 2:
        assert len(delivery.batch().column("id").to_list()) == len(delivery)
    else:
        assert len(delivery.batch().ipc) > 0


if __name__ == "__main__":
    print(*measure(int(sys.argv[1])))
