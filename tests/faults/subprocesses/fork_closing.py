"""A forked child closes everything that it inherited, and the parent continues to use it."""

import os
import warnings
from contextlib import ExitStack

from nervix_ffi import InFlight
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode

# CPython warns at every fork with threads.
warnings.filterwarnings("ignore", category=DeprecationWarning)
with LoopbackNode(load=SHOP_GRAPH) as node, ExitStack() as stack:
    session = stack.enter_context(node.connect())
    subscription = stack.enter_context(session.subscribe("sales"))
    clock = stack.enter_context(session.attach_clock())
    producer = stack.enter_context(session.open_producer("till"))
    consumer = stack.enter_context(session.open_consumer("ledger"))
    writer = stack.enter_context(producer.writer())
    submission = producer.submit([{"item": "lamp", "cents": 4200}])
    batches: InFlight[str] = InFlight(producer)
    batches.submit([{"item": "desk", "cents": 9900}], "desk")
    plan = stack.enter_context(session.plan("CREATE SCHEMA other (n I64);"))
    delivery = stack.enter_context(consumer.next(timeout=30))
    if os.fork() == 0:
        assert batches.close() == []
        stack.close()
        os._exit(0)
    assert os.wait()[1] == 0
    delivery.ack(timeout=30)
    assert submission.result(timeout=30).completed
    assert len(batches) == 1
