"""Every kind of handle and view, and finalizers that use them and print what happened."""

import os
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

import nervix_ffi
from nervix_ffi import Batch, Session

TIMEOUT_S = 120
FIELDS = "item STRING, cents I64"
ROWS = [{"item": "lamp", "cents": 4200}]

numbers = count()


class Capsules:
    """Exports capsules that have outlived their batch."""

    def __init__(self, batch: Batch) -> None:
        self.capsules = batch.__arrow_c_array__()

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        return self.capsules


def producer(session: Session) -> nervix_ffi.Producer:
    return session.open_producer("till", FIELDS, credit_bytes=1 << 20)


def consumer(session: Session) -> nervix_ffi.Consumer:
    """Open a consumer with an emitter of its own, for which a batch is waiting."""
    name = f"emitter{next(numbers)}"
    session.execute(
        f"CREATE CLIENT CONSUMER EMITTER {name} FROM sales DETACHED TO SCHEMA sale"
        " MODE ACK SEQUENTIAL ACK TIMEOUT 10m RETRY POLICY BACKOFF 100ms MAX 2s INHERIT ALL"
        " BATCH MAX MESSAGES 10 MAX SIZE 64KiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG"
        " ON GENERAL ERROR LOG;"
    )
    opened = session.open_consumer(name, FIELDS, credit_bytes=1 << 20)
    producer(session).send(ROWS)
    return opened


def batch() -> Batch:
    return Batch.from_data(nervix_ffi.Schema(FIELDS), ROWS)


def event(session: Session) -> Any:
    session.execute("CREATE SUBSCRIPTION once TO sales;")
    producer(session).send(ROWS)
    received = session.next_event()
    session.execute("DELETE SUBSCRIPTION once;")
    return received


def subscription(session: Session) -> nervix_ffi.Subscription:
    opened = session.subscribe("sales")
    producer(session).send(ROWS * 2)
    return opened


def started_rows(session: Session) -> Iterator[Any]:
    rows = subscription(session).rows()
    next(rows)
    return rows


def in_flight(session: Session) -> Any:
    flight = nervix_ffi.InFlight[None](producer(session))
    flight.submit(ROWS, None)
    return flight


def selector(session: Session) -> nervix_ffi.Selector:
    waiting = nervix_ffi.Selector()
    waiting.add(session.prepare("SHOW CLUSTER STATUS;"))
    return waiting


def transaction(session: Session) -> nervix_ffi.Transaction:
    begun = session.transaction()
    begun.begin()
    return begun


def clock(session: Session) -> nervix_ffi.Clock:
    session.use("hourly")
    return session.attach_clock()


def receipt(session: Session) -> nervix_ffi.Receipt:
    with producer(session).writer() as writer:
        return writer.write(ROWS[0])


def state_page(session: Session) -> nervix_ffi.records.ArrowRows:
    return session.execute("SHOW RELAY latest MATERIALIZED STATE;").state.batches[0]


def read_capsules(capsules: Capsules) -> bool:
    return Batch.from_data(nervix_ffi.Schema(FIELDS), capsules).rows() == ROWS


#: How to make each kind from a new session, and a use that returns something true.
KINDS: dict[str, tuple[Callable[[Session], Any], Callable[[Any], Any]]] = {
    "Session": (lambda session: session, lambda it: it.execute("SHOW CLUSTER STATUS;")),
    "Execution": (lambda session: session.prepare("SHOW CLUSTER STATUS;"), lambda it: it.run()),
    "Selector": (selector, lambda it: it.wait()),
    "Transaction": (transaction, lambda it: it.revert()),
    "Plan": (lambda session: session.plan("CREATE SCHEMA s (a I64);"), lambda it: not it.close()),
    "Subscription": (subscription, lambda it: it.next().rows()),
    "Subscription.rows": (started_rows, lambda it: next(it) == ROWS[0]),
    "Rows": (event, lambda it: it.rows() == ROWS),
    "Rows.frame": (lambda session: event(session).frame, lambda it: b"lamp" in bytes(it)),
    "Clock": (clock, lambda it: it.next()),
    "ClockReading": (lambda session: clock(session).read(), lambda it: it.logical_time_at()),
    "Schema": (lambda session: producer(session).schema, lambda it: Batch.from_data(it, ROWS)),
    "Batch": (lambda _: batch(), lambda it: it.rows() == ROWS),
    "Batch.ipc": (lambda _: batch().ipc, lambda it: b"lamp" in bytes(it)),
    "Batch.__arrow_c_array__": (lambda _: Capsules(batch()), read_capsules),
    "ArrowRows": (state_page, lambda it: it.__arrow_c_array__()),
    "Producer": (producer, lambda it: it.send(ROWS).completed),
    "Submission": (lambda session: producer(session).submit(ROWS), lambda it: it.result()),
    "InFlight": (in_flight, lambda it: it.next()),
    "Writer": (lambda session: producer(session).writer(), lambda it: it.write(ROWS[0])),
    "Receipt": (receipt, lambda it: it.result()),
    "Consumer": (consumer, lambda it: it.next().ack()),
    "Delivery": (lambda session: consumer(session).next(), lambda it: it.rows() and it.ack()),
}


def make_all(uri: str, situation: str) -> dict[str, Any]:
    """Return one object of each kind, which holds the last reference to its session."""
    objects = {}
    for name, (make, _) in KINDS.items():
        try:
            objects[name] = make(nervix_ffi.connect(uri, domain="shop", timeout=TIMEOUT_S))
        except nervix_ffi.UnsupportedError:
            print(f"{situation}: {name}: unsupported")
    return objects


def use_all(objects: dict[str, Any], situation: str) -> None:
    for name, value in objects.items():
        try:
            result = "works" if KINDS[name][1](value) else "wrong result"
        except Exception as error:
            result = repr(error)
        os.write(1, f"{situation}: {name}: {result}\n".encode())


class Finalizer:
    """A cycle that uses its objects in ``__del__``."""

    def __init__(self, objects: dict[str, Any], situation: str) -> None:
        self.arguments = objects, situation
        self.cycle = self

    def __del__(self) -> None:
        use_all(*self.arguments)


class LateFinalizer:
    """Runs after Python has emptied the modules. Anything may fail then, but nothing may crash."""

    def __init__(self, objects: dict[str, Any]) -> None:
        self.uses = [(KINDS[name][1], value) for name, value in objects.items()]

    def __del__(self, error: type[Exception] = Exception, write: Any = os.write) -> None:
        for use, value in self.uses:
            try:
                use(value)
            except error:
                continue
        write(1, b"late: finished\n")


def suspend(objects: dict[str, Any], situation: str) -> None:
    """Leave a generator suspended in a cycle. It uses the objects when it is closed."""

    def generate(cycle: list[object]) -> Iterator[None]:
        try:
            yield
        finally:
            use_all(objects, situation)

    cycle: list[object] = []
    generator = generate(cycle)
    cycle.append(generator)
    next(generator)
