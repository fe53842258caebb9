"""Check that a result arriving together with Ctrl-C is returned by the next call."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Callable
from functools import partial

import pytest

from nervix_ffi import connect
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode

FIELDS = "item STRING, cents I64"
ROWS = [{"item": "lamp", "cents": 1}]


def interrupt(call: Callable[[], object], complete: Callable[[], object]) -> None:
    def send() -> None:
        os.kill(os.getpid(), signal.SIGINT)
        complete()

    timer = threading.Timer(0.06, send)
    with pytest.raises(KeyboardInterrupt):  # noqa: PT012
        timer.start()
        call()
    timer.join()


with LoopbackNode(load=SHOP_GRAPH) as node, connect(node.uri, domain="shop") as session:
    publish = partial(node.publish, "sales", ROWS, domain="shop")
    for _ in range(5):
        with session.subscribe("sales") as sales:
            interrupt(sales.next, publish)
            assert sales.next(timeout=30).rows() == ROWS
        with (
            session.open_consumer("ledger", FIELDS) as consumer,
            session.open_producer("till", FIELDS) as producer,
        ):
            consumer.next(timeout=30).ack()  # The row published above.
            interrupt(consumer.next, publish)
            consumer.next(timeout=30).ack()
            node.control("delay", kind="SubmitBatchRequest", when="after")
            submission = producer.submit(ROWS)
            node.wait(held=1)
            interrupt(submission.result, lambda: node.control("release"))
            assert submission.result(timeout=30).completed
            consumer.next(timeout=30).ack()
