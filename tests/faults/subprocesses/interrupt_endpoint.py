"""Block in the named call until interrupted, then print whether the handle still works."""

import sys
import time

import nervix_ffi
from tests.faults.subprocesses import FIELDS, expect_interrupt

session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
match sys.argv[2]:
    case "submit":
        producer = session.open_producer("gated", FIELDS, credit_batches=1)
        first = producer.submit([{"id": 1}])
        expect_interrupt(lambda: producer.submit([{"id": 2}]))
        print([item.identity for item in producer.pending()] == [first.identity], flush=True)
    case "result":
        producer = session.open_producer("gated", FIELDS)
        first = producer.submit([{"id": 1}])
        expect_interrupt(lambda: first.result())
        print(producer.pending() == [first] and not first.done(), flush=True)
    case "close":
        producer = session.open_producer("gated", FIELDS)
        first = producer.submit([{"id": 1}])
        expect_interrupt(lambda: producer.close())
        print(producer.state == 5 and not first.done(), flush=True)
    case "next":
        consumer = session.open_consumer("out", FIELDS)
        expect_interrupt(lambda: consumer.next())
        print(
            session.open_producer("gated", FIELDS).submit([{"id": 1}])
            and consumer.next(timeout=30).ack() == 1,
            flush=True,
        )
    case "iteration":
        consumer = session.open_consumer("out", FIELDS)
        expect_interrupt(lambda: list(consumer))
        print(
            session.open_producer("gated", FIELDS).submit([{"id": 1}])
            and consumer.next(timeout=30).ack() == 1,
            flush=True,
        )
    case "clock":
        clock = session.attach_clock()
        expect_interrupt(lambda: clock.next())
        print(clock.read().generation == 1, flush=True)
    case "sleep":
        clock = session.attach_clock()
        expect_interrupt(lambda: clock.sleep_until(time.time_ns() + 3600 * 10**9))
        print(clock.sleep_until(time.time_ns() + 10**6, timeout=30), flush=True)
