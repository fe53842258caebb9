"""One call of each public method. To cover a new method, add a line to CASES or to PLAIN."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import timedelta
from typing import Any, NamedTuple

import pyarrow

import nervix_ffi
from tests.faults.interruptions.world import TIMEOUT_S, World
from tests.support import DOMAIN
from tests.support.endpoints import FIELDS

Case = Callable[[World], Any]

#: Classes, members and functions that neither hold a native object nor call the library.
PLAIN = {
    *("Column", "Diagnostic", "Duration", "Event", "Field", "Level", "LoadResult", "Outcome"),
    *(
        "ReadOptions",
        "RowRange",
        "SubmissionOutcome",
        "SubscriptionEnded",
        "Suggestion",
        "ArrowRows",
    ),
    *("Timestamp", "Gap.is_lower_bound", "Gap.rows", "Schema.names", "Session.closed"),
    *("Plan.checked", "Plan.steps", "Plan.unchecked", "get_include", "library", "Graph"),
    *("Transaction.preview", "Transaction.status"),
}


class Row(NamedTuple):
    id: int


def first(items: Iterable[Any]) -> Any:
    for item in items:
        return item
    return None


def block(manager: Any) -> None:
    with manager:
        pass


def failing_block(manager: Any) -> None:
    with suppress(ZeroDivisionError), manager:
        raise ZeroDivisionError


def expiring(call: Callable[..., Any]) -> Any:
    try:
        return call(timeout=0.001)
    except nervix_ffi.DeadlineError:
        return None


def failure_of(call: Callable[[], Any]) -> Any:
    try:
        return call()
    except nervix_ffi.BatchFailed as error:
        return error.outcome


def resumed_load(w: World) -> Any:
    """Resume after the interruption. The witness would notice a row that is sent twice."""
    load = w.load
    try:
        if not w.may_lose_result:
            load.result = w.producer.load(load.source, resume=load.result)
    except KeyboardInterrupt as error:
        load.result = getattr(error, "load_result", load.result)
        raise


def _table_cases(name: str, attribute: str) -> dict[str, Case]:
    """Return the cases for the methods of ArrowRows."""
    methods = ("__arrow_c_array__", "to_arrow", "to_pandas", "to_polars")
    return {
        f"{name}.{method}": lambda w, method=method: getattr(getattr(w, attribute), method)()
        for method in methods
    }


#: Each case runs twice on the same World: interrupted, and then to its end. A word after the name
#: marks another case of the same method. `__exit__` and `__next__` count as `__enter__` and
#: `__iter__`.
CASES: dict[str, Case] = {
    "connect": lambda w: nervix_ffi.connect(w.node.uri, domain=DOMAIN),
    "CancelToken.trigger": lambda w: nervix_ffi.CancelToken().trigger(),
    "Session.__enter__": lambda w: block(w.session),
    "Session.attach_clock": lambda w: w.paced_session.attach_clock(),
    "Session.close": lambda w: w.session.close(),
    "Session.connect_options": lambda w: w.session.connect_options(),
    "Session.connection_state": lambda w: w.session.connection_state,
    "Session.domain": lambda w: w.session.domain,
    "Session.domain_clock": lambda w: w.session_with_clock.domain_clock("paced"),
    "Session.domains": lambda w: w.session.domains(),
    "Session.execute": lambda w: w.session.execute(w.create()),
    "Session.graph": lambda w: w.session.graph(),
    "Session.list_names": lambda w: w.session.list_names(),
    "Session.next_clock_event": lambda w: expiring(w.session_with_clock.next_clock_event),
    "Session.next_event": lambda w: w.session_with_events.next_event(),
    "Session.next_notice": lambda w: w.session_with_notices.next_notice(timeout=TIMEOUT_S),
    "Session.notices": lambda w: w.session_with_notices.notices(),
    "Session.open_consumer": lambda w: w.session.open_consumer("out"),
    "Session.open_producer": lambda w: w.session.open_producer("quick"),
    "Session.plan": lambda w: block(w.session.plan(w.create())),
    "Session.prepare": lambda w: w.session.prepare(w.create()),
    "Session.relay_state": lambda w: w.session.relay_state("latest"),
    "Session.run_script": lambda w: w.session.run_script(f"BEGIN; {w.create()} COMMIT;"),
    "Session.server": lambda w: w.session.server,
    "Session.stats": lambda w: w.session.stats(),
    "Session.subscribe": lambda w: w.session.subscribe("readings", where="note = $1", params=["x"]),
    "Session.subscription": lambda w: w.session.subscription(w.subscribed),
    "Session.suggest": lambda w: w.session.suggest("SHOW "),
    "Session.transaction": lambda w: w.session.transaction(),
    "Session.use": lambda w: w.session.use(DOMAIN),
    "Execution.position": lambda w: w.execution.position,
    "Execution.preview": lambda w: w.execution.preview,
    "Execution.reference": lambda w: w.execution.reference,
    "Execution.run": lambda w: w.execution.run(),
    "Selector.__enter__": lambda w: block(w.selector),
    "Selector.add": lambda w: w.selector.add(w.in_flight),
    "Selector.add command": lambda w: w.idle_selector.add(w.execution),
    "Selector.outcome": lambda w: w.selector.wait() and w.selector.outcome(w.execution),
    "Selector.remove": lambda w: w.selector.remove(w.execution),
    "Selector.wait": lambda w: w.selector.wait(),
    "Transaction.__enter__": lambda w: block(w.new_transaction),
    "Transaction.__enter__ failing": lambda w: failing_block(w.new_transaction),
    "Transaction.begin": lambda w: w.new_transaction.begin(),
    "Transaction.commit": lambda w: w.transaction.commit(),
    "Transaction.describe": lambda w: w.transaction.describe(),
    "Transaction.execute": lambda w: w.transaction.execute(w.create()),
    "Transaction.finished": lambda w: w.transaction.finished,
    "Transaction.revert": lambda w: w.transaction.revert(),
    "Plan.__enter__": lambda w: block(w.plan),
    "Plan.apply": lambda w: w.plan.apply(),
    "Plan.close": lambda w: w.plan.close(),
    "Subscription.__enter__": lambda w: block(w.subscription),
    "Subscription.__iter__": lambda w: first(w.subscription),
    "Subscription.close": lambda w: w.subscription.close(),
    "Subscription.next": lambda w: w.subscription.next(),
    "Subscription.next waiting": lambda w: expiring(w.idle_subscription.next),
    "Subscription.rows": lambda w: first(w.subscription.rows()),
    "Subscription.rows model": lambda w: first(w.subscription.rows(Row)),
    "Subscription.to_arrow": lambda w: w.subscription.to_arrow(1),
    "Subscription.to_pandas": lambda w: w.subscription.to_pandas(1),
    "Subscription.to_polars": lambda w: w.subscription.to_polars(1),
    "Rows.column": lambda w: w.event.column("id"),
    "Rows.frame": lambda w: bytes(w.event.frame),
    "Rows.key": lambda w: w.event.key,
    "Rows.rows": lambda w: w.event.rows(),
    "Rows.schema": lambda w: w.event.schema,
    **_table_cases("Rows", "event"),
    **_table_cases("Gap", "gap"),
    "Clock.__enter__": lambda w: block(w.clock),
    "Clock.__enter__ failing": lambda w: failing_block(w.clock),
    "Clock.__iter__": lambda w: w.results or first(w.clock),
    "Clock.close": lambda w: w.clock.close(),
    "Clock.next": lambda w: expiring(w.clock.next),
    "Clock.now": lambda w: w.clock.now(),
    "Clock.read": lambda w: w.clock.read(),
    "Clock.sleep": lambda w: w.clock.sleep(timedelta(milliseconds=1)),
    "Clock.sleep_until": lambda w: w.clock.sleep_until(0),
    "ClockReading.admission_window": lambda w: w.reading.admission_window(),
    "ClockReading.admits": lambda w: w.reading.admits(0),
    "ClockReading.logical_time_at": lambda w: w.reading.logical_time_at(),
    "ClockReading.sleep_until": lambda w: w.reading.sleep_until(0),
    "ClockReading.wall_duration_until": lambda w: w.reading.wall_duration_until(0),
    "Schema.create_statement": lambda w: nervix_ffi.Schema(FIELDS).create_statement("row"),
    "Schema.index": lambda w: w.batch.schema.index("id"),
    "Schema.part": lambda w: w.batch.schema.part(nervix_ffi.enums.Part.ROWS),
    "Statement.head": lambda w: w.plan.checked[0].head,
    "Statement.selects": lambda w: w.plan.checked[0].selects,
    "Statement.split": lambda w: nervix_ffi.Statement.split("BEGIN; COMMIT;"),
    "Statement.transactional": lambda w: w.plan.checked[0].transactional,
    "Batch.column": lambda w: w.batch.column("note"),
    "Batch.from_data": lambda w: nervix_ffi.Batch.from_data(w.batch.schema, w.rows()),
    "Batch.from_data arrow": lambda w: w.batch.from_data(w.batch.schema, w.batch.to_arrow()),
    "Batch.ipc": lambda w: bytes(w.batch.ipc),
    "Batch.rows": lambda w: w.batch.rows(),
    **_table_cases("Batch", "batch"),
    "Producer.__enter__": lambda w: w.submission and block(w.producer),
    "Producer.__enter__ failing": lambda w: w.submission and failing_block(w.producer),
    "Producer.admission": lambda w: w.producer.admission,
    "Producer.batch": lambda w: w.producer.batch(w.rows()),
    "Producer.close": lambda w: w.submission and w.producer.close(),
    "Producer.ensure_open": lambda w: w.producer.ensure_open(),
    "Producer.flush": lambda w: w.submission and w.producer.flush(),
    "Producer.generation": lambda w: w.producer.generation,
    "Producer.grant": lambda w: w.producer.grant,
    "Producer.policy": lambda w: w.producer.policy,
    "Producer.load": lambda w: w.producer.load(w.rows()),
    "Producer.load arrow": lambda w: w.producer.load(
        pyarrow.Table.from_pylist(w.rows()), cast=True
    ),
    "Producer.load resumed": resumed_load,
    "Producer.flush failed": lambda w: failure_of(w.failed_submission.producer.flush),
    "Submission.result failed": lambda w: failure_of(w.failed_submission.result),
    "Producer.pending": lambda w: w.submission and w.producer.pending(),
    "Producer.send": lambda w: w.producer.send(w.rows()),
    "Producer.state": lambda w: w.producer.state,
    "Producer.submit": lambda w: w.producer.submit(w.rows()),
    "Producer.submit ipc": lambda w: w.producer.submit(w.producer.batch(w.rows()).ipc),
    "Producer.validate": lambda w: w.producer.validate(w.rows()),
    "Producer.writer": lambda w: w.producer.writer(),
    "Submission.done": lambda w: w.submission.done(),
    "Submission.identity": lambda w: w.submission.identity,
    "Submission.outcome": lambda w: w.submission.outcome,
    "Submission.result": lambda w: w.submission.result(),
    "InFlight.__enter__": lambda w: block(w.in_flight),
    "InFlight.__enter__ failing": lambda w: failing_block(w.in_flight),
    "InFlight.close": lambda w: w.in_flight.close(),
    "InFlight.counts": lambda w: w.in_flight.counts,
    "InFlight.next": lambda w: w.in_flight.next(),
    "InFlight.poll": lambda w: w.in_flight.poll(),
    "InFlight.submit": lambda w: w.in_flight.submit(w.rows(), None),
    "Writer.__enter__": lambda w: block(w.writer),
    "Writer.close": lambda w: w.writer.close(),
    "Writer.flush": lambda w: w.writer.flush(),
    "Writer.poll": lambda w: w.writer.poll(),
    "Writer.stats": lambda w: w.writer.stats(),
    "Writer.write": lambda w: w.writer.write(w.rows()[0]),
    "Writer.write after a failure": lambda w: w.failed_writer.write(w.rows()[0]),
    "Writer.poll after a failure": lambda w: w.failed_writer.poll(),
    "Writer.write and in the handler": lambda w: w.signalled_writer.write(w.rows()[0]),
    "Writer.flush and write in the handler": lambda w: w.signalled_writer.flush(),
    "Receipt.done": lambda w: w.receipt.done(),
    "Receipt.identity": lambda w: w.receipt.identity,
    "Receipt.producer": lambda w: w.receipt.producer,
    "Receipt.outcome": lambda w: w.receipt.outcome,
    "Receipt.result": lambda w: w.receipt.result(),
    "Consumer.__enter__": lambda w: block(w.consumer),
    "Consumer.__iter__": lambda w: first(w.reader),
    "Consumer.close": lambda w: w.consumer.close(),
    "Consumer.deliveries": lambda w: first(w.reader.deliveries()),
    "Consumer.ensure_open": lambda w: w.consumer.ensure_open(),
    "Consumer.generation": lambda w: w.consumer.generation,
    "Consumer.grant": lambda w: w.consumer.grant,
    "Consumer.policy": lambda w: w.consumer.policy,
    "Consumer.next": lambda w: w.reader.next(),
    "Consumer.run": lambda w: w.consumer.run(lambda _: w.consumer.stop()),
    "Consumer.state": lambda w: w.consumer.state,
    "Consumer.stop": lambda w: w.consumer.stop(),
    "Delivery.__enter__": lambda w: block(w.delivery),
    "Delivery.__enter__ failing": lambda w: failing_block(w.delivery),
    "Delivery.ack": lambda w: w.delivery.ack(),
    "Delivery.batch": lambda w: w.delivery.batch(),
    "Delivery.close": lambda w: w.delivery.close(),
    "Delivery.branch_fingerprint": lambda w: w.delivery.branch_fingerprint,
    "Delivery.execution_now": lambda w: w.delivery.execution_now,
    "Delivery.identity": lambda w: w.delivery.identity,
    "Delivery.reference": lambda w: w.delivery.reference,
    "Delivery.schema": lambda w: w.delivery.schema,
    "Delivery.source_relay": lambda w: w.delivery.source_relay,
    "Delivery.reject": lambda w: w.delivery.reject("invalid"),
    "Delivery.retry": lambda w: w.delivery.retry(),
    "Delivery.rows": lambda w: w.delivery.rows(),
    **_table_cases("Delivery", "delivery"),
}
