"""Under gevent, the main greenlet ends an outage while other greenlets wait through it."""

# ruff: noqa: E402
from gevent import monkey

monkey.patch_all()

import os
import signal

import gevent

import nervix_ffi
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.support import TIMEOUT_S

ROW = {"item": "lamp", "cents": 4200}

with LoopbackNode(load=SHOP_GRAPH) as node, node.connect() as session:

    def wait_in_child_too():
        try:
            session.next_event()
        except nervix_ffi.ClosedError:
            os._exit(0)

    waiting = gevent.spawn(wait_in_child_too)
    gevent.sleep(0.01)
    if (child := os.fork()) == 0:
        signal.alarm(int(TIMEOUT_S))  # A timer of gevent would wake the wait by itself.
        waiting.join()
        os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    waiting.kill()
    assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed

    writer = session.open_producer("till").writer()
    ledger = session.open_consumer("ledger")
    node.control("accept", mode="refuse")
    node.control("cut")
    while session.connection_state == "online":
        gevent.sleep(0.001)

    def receive():
        while True:
            try:
                with ledger.next(timeout=TIMEOUT_S) as delivery:
                    return delivery.rows()
            except nervix_ffi.errors.InterruptedReadError:
                pass

    writer.write(ROW)
    calls = [
        gevent.spawn(writer.flush, timeout=TIMEOUT_S),
        gevent.spawn(session.execute, "SHOW CLUSTER STATUS;", timeout=TIMEOUT_S),
        gevent.spawn(receive),
    ]
    assert gevent.wait(calls, timeout=0.1) == []
    node.control("accept", mode="accept")
    assert [call.get() for call in calls][-1] == [ROW]
    writer.close()
