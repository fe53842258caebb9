"""The ``rows`` probe: commands, subscription rows, retained frames and cancellation."""

from __future__ import annotations

import gc
import threading
from itertools import pairwise

from nervix_ffi import CancelledError, CancelToken, Rows, Schema, Session
from nervix_ffi.conformance._checks import (
    TIMEOUT_S,
    ProbeFailed,
    ProbeSettings,
    Report,
    check,
    expect_cancelled,
    expect_deadline,
    expect_error,
)
from nervix_ffi.conformance._format import format_field, format_rows
from nervix_ffi.enums import Disposition, Part, Type


def probe_rows(settings: ProbeSettings) -> Report:
    relay = settings["RELAY"]
    name = settings["SUBSCRIPTION"]
    check(settings["ROWS"].isdecimal(), "NERVIX_PROBE_ROWS is not a number")
    check(relay.isidentifier(), "NERVIX_PROBE_RELAY is not a name")
    check(name.isidentifier(), "NERVIX_PROBE_SUBSCRIPTION is not a name")
    with settings.connect() as session:
        session.execute(f"SHOW CREATE RELAY {relay};", timeout=TIMEOUT_S)
        yield "OPERATION completed"
        yield _report_syntax_error(session)

        outcome = session.execute(f"CREATE SUBSCRIPTION {name} TO {relay};", timeout=TIMEOUT_S)
        if outcome.subscription is None:
            raise ProbeFailed("CREATE SUBSCRIPTION opened no subscription")
        schema = outcome.subscription.schema
        yield from _report_schema(schema)
        yield "SUBSCRIBED"

        events: list[Rows] = []
        yield from _report_rows(session, schema, int(settings["ROWS"]), events)
        _check_copies(events)
        _check_frames(events)
        _check_cancellation(session)
        yield "CHECKS ok"
        session.execute(f"DELETE SUBSCRIPTION {name};", timeout=TIMEOUT_S)
        yield "CLOSED completed"
    yield "PASS"


def _report_syntax_error(session: Session) -> str:
    outcome = session.execute("CREATE RELAY;", check=False, timeout=TIMEOUT_S)
    check(outcome.disposition == Disposition.FAILED, "CREATE RELAY; did not fail")
    check(bool(outcome.diagnostics), "a failed command has no diagnostic")
    span = outcome.diagnostics[0].span
    location = "none" if span is None else f"{span[0]}..{span[1]}"
    return f"ERROR failed diagnostics={len(outcome.diagnostics)} span={location}"


def _report_schema(schema: Schema) -> Report:
    for field in schema.fields:
        yield f"FIELD {format_field(field, Type(field.type).name)}"
    if schema.branch is not None:
        yield f"BRANCH {schema.branch}"
        for field in schema.key_fields:
            yield f"KEY {format_field(field, Type(field.type).name)}"


def _report_rows(session: Session, schema: Schema, expected: int, events: list[Rows]) -> Report:
    """Report the expected number of rows, and append their events to ``events``."""
    received = 0
    while received < expected:
        event = session.next_event(timeout=TIMEOUT_S)
        if not isinstance(event, Rows):
            raise ProbeFailed(f"expected rows, got {event!r}")
        key = format_rows(event.column(i, Part.BRANCH_KEY) for i in range(len(schema.key_fields)))
        for row in format_rows(event.column(i) for i in range(len(schema.fields))):
            yield f"ROW [{''.join(key)}] {row}"
        received += len(event)
        events.append(event)
    check(received == expected, f"expected {expected} rows, got {received}")


def _check_copies(events: list[Rows]) -> None:
    """Check that each copied STRING or BYTES value occurs in the borrowed frame."""
    for event in events:
        frame = bytes(event.frame)
        for field in event.schema.fields:
            if field.type in (Type.STRING, Type.BYTES):
                column = event.column(field.name)
                for start, end in pairwise(column.offsets[0]):
                    value = bytes(column.values[start:end])
                    check(value in frame, f"a copy of {field.name} differs from the frame")


def _check_frames(events: list[Rows]) -> None:
    """Check that borrowed frames stay valid after another thread releases their events."""
    views = [event.frame for event in events]
    copies = [bytes(view) for view in views]
    thread = threading.Thread(target=events.clear)
    thread.start()
    thread.join()
    gc.collect()
    for view, copy in zip(views, copies):
        check(bytes(view[4:8]) in (b"NXSM", b"NXEL"), "a frame has neither NXSM nor NXEL at byte 4")
        check(view == copy, "a frame changed after its event was released")


def _check_cancellation(session: Session) -> None:
    expect_cancelled(session.next_event)
    expect_deadline(session.next_event)
    token = CancelToken()
    token.trigger()
    execution = session.prepare("SHOW CLUSTER STATUS;")
    error = expect_error(CancelledError, execution.run, timeout=TIMEOUT_S, cancel=token)
    check(error.reference == execution.reference, "a cancelled command lacks its reference")
