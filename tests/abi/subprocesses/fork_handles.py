"""Use, close and free every kind of handle in a forked child. An imitation hangs if one gets in."""

import gc
import os
import signal
import sys
import warnings
from types import SimpleNamespace

import pytest

import nervix_ffi

ROWS = [{"item": "lamp", "cents": 4200}]


def open_handles() -> SimpleNamespace:
    session = nervix_ffi.connect(sys.argv[1], domain="shop")
    h = SimpleNamespace(session=session, sales=session.subscribe("sales"))
    h.ledger = session.open_consumer("ledger")
    h.till = session.open_producer("till")
    h.batches = nervix_ffi.InFlight(h.till)
    h.batches.submit(ROWS * 3, "first")
    h.submission = h.till.submit(ROWS)
    h.delivery = h.ledger.next()
    h.rows = h.sales.rows()
    next(h.rows)
    h.clock = session.attach_clock()
    h.execution = session.prepare("SHOW CLUSTER STATUS;")
    h.transaction = session.transaction()
    return h


def use_inherited(h: SimpleNamespace) -> None:
    for call in (
        *(h.execution.run, h.transaction.begin, h.session.next_event, h.session.next_clock_event),
        *(h.sales.next, h.rows.__next__, h.clock.next, h.clock.read),
        *(h.ledger.next, h.delivery.ack, h.delivery.batch, h.till.flush, h.batches.next),
        lambda: h.session.suggest("SHOW "),
        lambda: h.session.subscribe("sales"),
        lambda: h.session.open_producer("till", "item STRING, cents I64"),
        lambda: h.till.send(ROWS),
    ):
        with pytest.raises(nervix_ffi.ClosedError):
            call()
    assert h.till.state == h.ledger.state == nervix_ffi.enums.EndpointState.CLOSED
    assert all(map(repr, vars(h).values()))
    for handle in (h.delivery, h.batches, h.till, h.ledger, h.sales, h.clock, h.session):
        handle.close()


warnings.filterwarnings("ignore", category=DeprecationWarning)  # For a fork with threads.
closed = open_handles()
discarded = nervix_ffi.connect(sys.argv[1], domain="shop")
discarded_sales = discarded.subscribe("sales")
if os.fork() == 0:
    signal.alarm(60)
    use_inherited(closed)
    del closed, discarded, discarded_sales
    gc.collect()
    with nervix_ffi.connect(sys.argv[1], domain="shop") as own, own.subscribe("sales") as sales:
        with own.open_producer("till") as till:
            till.send(ROWS)
        assert sales.next().rows() == ROWS
    print("child")
    sys.exit()
assert os.wait()[1] == 0
closed.delivery.ack()
assert next(closed.rows) == ROWS[0]
print("parent")
