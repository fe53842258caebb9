"""A signal handler forks during a wait. The child's call ends, and the parent's continues."""

import os
import signal
import threading

import nervix_ffi
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode
from tests.support import TIMEOUT_S, eventually

ROWS = [{"item": "lamp", "cents": 4200}]
statuses = []


def fork(*_):
    if (child := os.fork()) != 0:
        statuses.append(os.waitpid(child, 0)[1])
        node.publish("sales", ROWS)


def interrupt():
    eventually(lambda: session._handle.waiters)
    os.kill(os.getpid(), signal.SIGUSR1)


signal.signal(signal.SIGUSR1, fork)
with LoopbackNode(load=SHOP_GRAPH) as node, node.connect() as session:
    sales = session.subscribe("sales")
    threading.Thread(target=interrupt).start()
    try:
        assert sales.next(timeout=TIMEOUT_S).rows() == ROWS
    except nervix_ffi.ClosedError:
        nervix_ffi.connect(node.uri, timeout=TIMEOUT_S).close()
        os._exit(0)
    assert statuses == [0]
