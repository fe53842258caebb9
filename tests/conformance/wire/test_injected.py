"""Injected frames: stray ones are ignored, and schema mismatches are protocol violations."""

from __future__ import annotations

from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import Rows
from nervix_ffi.enums import EventKind
from nervix_ffi.testing import LoopbackNode
from tests.conformance.wire import reader
from tests.conformance.wire.writer import cell, encoded, rows_frame, server_frame
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    counts,
    is_gap,
    next_event,
    publish,
    read_ids,
    row_ids,
    wait,
    wait_for_restore,
)

Cells = list[tuple[str, dict[str, Any]]]


def inject(node: LoopbackNode, frame: bytes) -> None:
    """Send a frame from the node to every session."""
    node.control("inject", frame=encoded(frame))


def valid_row(number: int) -> Cells:
    """A row of `readings`."""
    return [cell("U32Cell", value=number), cell("NullCell"), cell("StringCell", value="note")]


def handle(name: str, generation: int) -> tuple[str, dict[str, Any]]:
    return ("SubscriptionHandle", {"name": name, "generation": generation})


def fake_subscription(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    name: str,
    *fields: str,
    key: tuple[str, ...] = (),
) -> Any:
    """Subscribe, injecting a reply with this name and these U32 fields and key fields."""
    u32 = ("FieldType", {"shape": ("ScalarFieldType", {"scalar": 4})})

    def u32_fields(names: tuple[str, ...]) -> list[Any]:
        return [
            ("RowField", {"name": item, "field_type": u32, "nullable": False, "sensitive": False})
            for item in names
        ]

    schema: dict[str, Any] = {"fields": u32_fields(fields)}
    if key:
        schema["branch"] = (
            "RowBranch",
            {reader.named("parametrizer", "branch"): "b", "fields": u32_fields(key)},
        )
    reply = {
        "subscription": handle(name, 77),
        "domain": DOMAIN,
        "relay": "readings",
        "subscription_type": 0,
    }
    outcome = {
        "disposition": ("SubscriptionOpened", {**reply, "schema": ("RowSchema", schema)}),
        "message": "m",
        "diagnostics": [],
    }
    node.control("drop_reply", kind="SubscribeRequest")
    opening = BackgroundCall(lambda: session.subscribe("readings", name="s", timeout=TIMEOUT_S))
    wait(node, frames={"in": {"SubscribeRequest": 1}})
    inject(node, server_frame(("Reply", {"request_id": 1, "body": ("SubscribeOutcome", outcome)})))
    return opening.result()


def u32s(*numbers: int) -> Cells:
    return [cell("U32Cell", value=number) for number in numbers]


@pytest.mark.rule("R-1")
def test_duplicate_field_names(node: LoopbackNode) -> None:
    with connect(node) as session:
        subscription = fake_subscription(node, session, "s", "a", "b", "a", key=("k", "k"))
        inject(node, rows_frame("s", 77, [u32s(1, 2, 3), u32s(4, 5, 6)], u32s(7, 8)))
        event = next_event(subscription)
        assert isinstance(event, Rows)
        for read in (event.rows, lambda: event.key):
            with pytest.raises(nervix_ffi.errors.TypeMismatchError, match=r"\b[ak],.*column\(\)"):
                read()
        assert [event.column(index).to_list() for index in range(3)] == [[1, 4], [2, 5], [3, 6]]
        table = event.to_arrow()
        assert [column.to_pylist() for column in table.columns] == [[1, 4], [2, 5], [3, 6]]


@pytest.mark.rule("R-1")
def test_server_names_are_truncated_and_escaped(node: LoopbackNode) -> None:
    evil = "named\x1b[31m\x07\r\n\u202e" + "x" * 100_000
    with connect(node) as session:
        subscription = fake_subscription(node, session, evil, evil, "second")
        inject(node, rows_frame(evil, 77, [u32s(1, 2)]))
        event = next_event(subscription)
        assert isinstance(event, Rows)
        batch = object.__new__(nervix_ffi.Batch)
        batch.__dict__.update(schema=event.schema, _count=1)
        shown = [repr(item) for item in (subscription, event, event.column(0), batch, event.schema)]
        inject(
            node,
            server_frame(
                (
                    "SubscriptionEnded",
                    {"subscription": handle(evil, 77), "reason": 0, "message": evil},
                )
            ),
        )
        shown.append(repr(next_event(subscription)))
        with pytest.raises(nervix_ffi.Error) as caught:
            event.column("third")
        shown.append(str(caught.value).split("\n")[0])
        for text in shown:
            assert "named" in text
            assert text.isprintable()
            assert len(text) < 6000
        assert subscription.name == evil, "the attribute is not truncated"


@pytest.mark.rule("R-1")
def test_rows_without_fields(node: LoopbackNode) -> None:
    with connect(node) as session:
        subscription = fake_subscription(node, session, "s")
        inject(node, rows_frame("s", 77, [[], []]))
        event = next_event(subscription)
        assert isinstance(event, Rows)
        assert event.rows() == [{}, {}] == event.to_arrow().to_pylist()


@pytest.mark.rule("S-3")
def test_unknown_handles_are_ignored(node: LoopbackNode) -> None:
    with connect(node) as session, session.subscribe("readings", name="s") as subscription:
        current = subscription.generation
        others = [("s", current + 1000), ("t", current), ("", current)]
        for name, generation in others:
            inject(node, rows_frame(name, generation, [valid_row(99)]))
            inject(
                node,
                server_frame(
                    (
                        "SubscriptionDeliveryLost",
                        {"subscription": handle(name, generation), "dropped_rows": 5},
                    )
                ),
            )
            inject(
                node,
                server_frame(
                    (
                        "SubscriptionRowsSkipped",
                        {
                            "subscription": handle(name, generation),
                            "cause": 0,
                            "skipped_rows": 5,
                            "message": "x",
                        },
                    )
                ),
            )
            inject(
                node,
                server_frame(
                    (
                        "SubscriptionEnded",
                        {"subscription": handle(name, generation), "reason": 0, "message": "x"},
                    )
                ),
            )
        publish(node, 1)
        assert read_ids(subscription, 1) == [1]
        inject(node, rows_frame("s", current, [valid_row(2)]))
        assert read_ids(subscription, 1) == [2]
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("S-3", "S-4")
def test_stale_end_is_ignored(node: LoopbackNode) -> None:
    with connect(node) as session:
        first = session.subscribe("readings", name="s")
        first.close()
        with session.subscribe("readings", name="s") as second:
            assert second.generation != first.generation
            end = {"subscription": handle("s", first.generation), "reason": 1, "message": "late"}
            inject(node, server_frame(("SubscriptionEnded", end)))
            inject(node, rows_frame("s", first.generation, [valid_row(9)]))
            publish(node, 1)
            assert read_ids(second, 1) == [1]


@pytest.mark.rule("S-4")
def test_rows_after_end_are_ignored(node: LoopbackNode) -> None:
    with connect(node) as session:
        subscription = session.subscribe("readings", name="s")
        other = session.subscribe("sites", name="other")
        end = {
            "subscription": handle("s", subscription.generation),
            "reason": 1,
            "message": "changed",
        }
        inject(node, server_frame(("SubscriptionEnded", end)))
        inject(node, rows_frame("s", subscription.generation, [valid_row(1)]))
        inject(
            node,
            rows_frame("s", subscription.generation, [[cell("StringCell", value="of no schema")]]),
        )
        assert isinstance(next_event(subscription), nervix_ffi.SubscriptionEnded)
        node.publish("sites", [{"id": 7, "site": "a", "secret": "b"}], domain=DOMAIN)
        assert read_ids(other, 1) == [7]
        with pytest.raises(nervix_ffi.DeadlineError):
            session.next_event(timeout=0.05)
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("S-5", "B-7", "N-1")
def test_gap_counts(node: LoopbackNode) -> None:
    with connect(node) as session, session.subscribe("readings", name="s") as subscription:
        mine = handle("s", subscription.generation)
        inject(node, rows_frame("s", subscription.generation, [valid_row(1)]))
        inject(
            node,
            server_frame(
                ("SubscriptionDeliveryLost", {"subscription": mine, "dropped_rows": (1 << 64) - 1})
            ),
        )
        for cause in range(3):
            skipped = {
                "subscription": mine,
                "cause": cause,
                "skipped_rows": cause + 1,
                "message": f"because {cause}",
            }
            inject(node, server_frame(("SubscriptionRowsSkipped", skipped)))
        inject(node, rows_frame("s", subscription.generation, [valid_row(2)]))
        events = [next_event(subscription) for _ in range(6)]
    assert row_ids(events[0]) == [1]
    assert is_gap(events[1], EventKind.DELIVERY_LOST)
    assert events[1].count == (1 << 64) - 1
    for cause, event in zip(nervix_ffi.enums.SkipCause, events[2:5]):
        assert is_gap(event, EventKind.ROWS_SKIPPED)
        assert (event.cause, event.count, event.message) == (
            cause,
            int(cause),
            f"because {int(cause) - 1}",
        )
    assert row_ids(events[5]) == [2]


@pytest.mark.rule("C-3")
def test_reply_to_abandoned_request_is_dropped(node: LoopbackNode) -> None:
    with connect(node) as session:
        node.control("drop_reply", kind="SuggestRequest")
        with pytest.raises(nervix_ffi.DeadlineError):
            session.suggest("SHOW ", timeout=0.2)
        outcome = (
            "CommandOutcome",
            {
                "execution_reference": "r",
                "origin": 0,
                "disposition": ("CommandCompleted", {}),
                "message": "not for you",
                "diagnostics": [],
                "statements": [],
            },
        )
        # Request 1 was the abandoned suggestion.
        inject(node, server_frame(("Reply", {"request_id": 1, "body": outcome})))
        done = session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S)
        assert "not for you" not in done.message
        assert done.completed


@pytest.mark.rule("Q-1", "Q-2", "CF-1", "C-3", "F-8")
@pytest.mark.parametrize("status", ["Ready", "MissingContext", "StaleContext", "LookupFailed"])
def test_unsolicited_choice_reply_is_dropped(node: LoopbackNode, status: str) -> None:
    choice = (
        "ChoiceOutcome",
        {"status": getattr(reader.get_class("ChoiceStatus"), status), "choices": []},
    )
    with connect(node) as session:
        node.control("delay", kind="SuggestRequest", when="before")
        suggesting = BackgroundCall(lambda: session.suggest("SHOW ", timeout=TIMEOUT_S))
        wait(node, held=1)
        inject(node, server_frame(("Reply", {"request_id": 77, "body": choice})))
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
        assert counts(node)["sessions"]["opened"] == 1
        # Request 1 is the completion, and a reply of another type must not resolve it.
        inject(node, server_frame(("Reply", {"request_id": 1, "body": choice})))
        with pytest.raises(nervix_ffi.errors.ProtocolError):
            suggesting.result()
        assert session.suggest("SHOW ", timeout=TIMEOUT_S) is not None
    assert counts(node)["sessions"]["opened"] == 2


@pytest.mark.rule("C-7", "C-3")
def test_notices_do_not_affect_other_calls(node: LoopbackNode) -> None:
    with connect(node) as session, session.subscribe("readings") as subscription:
        for number in range(300):
            node.control(
                "notice", message="n" * number, level=["Info", "Warning", "Error"][number % 3]
            )
        publish(node, 1)
        assert read_ids(subscription, 1) == [1]
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed


U32 = cell("U32Cell", value=1)
NULL = cell("NullCell")
NOTE = cell("StringCell", value="note")

#: Invalid for the unbranched schema (id U32, value I64 OPTIONAL, note STRING).
MISMATCHES: dict[str, tuple[list[Cells], Cells | None]] = {
    "too few cells": ([[U32, NULL]], None),
    "too many cells": ([[U32, NULL, NOTE, NULL]], None),
    "no cells": ([[]], None),
    "too few cells in the second row": ([[U32, NULL, NOTE], [U32]], None),
    "null where a value is required": ([[NULL, NULL, NOTE]], None),
    "a redacted value in a public field": ([[cell("RedactedCell"), NULL, NOTE]], None),
    "a redacted value in a nullable field": ([[U32, cell("RedactedCell"), NOTE]], None),
    "another width": ([[cell("U64Cell", value=1), NULL, NOTE]], None),
    "another sign": ([[cell("I32Cell", value=1), NULL, NOTE]], None),
    "a timestamp for an integer": ([[U32, cell("DatetimeCell", unix_nanos=1), NOTE]], None),
    "bytes for text": ([[U32, NULL, cell("BytesCell", value=b"x")]], None),
    "a list for a scalar": ([[U32, NULL, cell("ListCell", elements=[NOTE])]], None),
    "a key without a branch": ([[U32, NULL, NOTE]], [NOTE]),
    "cells in another order": ([[NOTE, NULL, U32]], None),
    "no rows": ([], None),
}


@pytest.mark.rule("R-2", "F-8", "F-4")
@pytest.mark.parametrize("what", MISMATCHES)
def test_schema_mismatch_ends_session(node: LoopbackNode, what: str) -> None:
    rows, key = MISMATCHES[what]
    with connect(node) as session, session.subscribe("readings", name="s") as subscription:
        waiting = BackgroundCall(lambda: next_event(subscription))
        inject(node, rows_frame("s", subscription.generation, rows, key))
        assert is_gap(waiting.result(), EventKind.INTERRUPTED)
        wait_for_restore(node)
        publish(node, 5)
        assert read_ids(subscription, 1) == [5]


SITE = cell("StringCell", value="a")
SECRET = cell("RedactedCell")

#: Invalid for (id U32, site STRING, secret STRING SENSITIVE) branched by (site STRING).
BRANCHED_MISMATCHES: dict[str, tuple[list[Cells], Cells | None]] = {
    "no key": ([[U32, SITE, SECRET]], None),
    "an empty key": ([[U32, SITE, SECRET]], []),
    "a key with two cells": ([[U32, SITE, SECRET]], [SITE, SITE]),
    "a key of another type": ([[U32, SITE, SECRET]], [U32]),
    "a null key": ([[U32, SITE, SECRET]], [NULL]),
    "a sensitive value": ([[U32, SITE, cell("StringCell", value="s3cret")]], [SITE]),
    "no value in a sensitive field": ([[U32, SITE, NULL]], [SITE]),
    "a sensitive value in the last row": (
        [[U32, SITE, SECRET], [U32, SITE, cell("StringCell", value="s3cret")]],
        [SITE],
    ),
}


@pytest.mark.rule("R-2", "R-4", "F-8")
@pytest.mark.parametrize("what", BRANCHED_MISMATCHES)
def test_branched_schema_mismatch_ends_session(node: LoopbackNode, what: str) -> None:
    rows, key = BRANCHED_MISMATCHES[what]
    with connect(node) as session, session.subscribe("sites", name="s") as subscription:
        waiting = BackgroundCall(lambda: next_event(subscription))
        inject(node, rows_frame("s", subscription.generation, rows, key))
        gap = waiting.result()
        assert is_gap(gap, EventKind.INTERRUPTED)
        assert "s3cret" not in (gap.message or "")


@pytest.mark.rule("R-2", "R-3")
def test_valid_injected_rows_are_read(node: LoopbackNode) -> None:
    with connect(node) as session, session.subscribe("sites", name="s") as subscription:
        inject(node, rows_frame("s", subscription.generation, [[U32, SITE, SECRET]], [SITE]))
        event = next_event(subscription)
        assert isinstance(event, Rows)
        assert event.rows() == [{"id": 1, "site": "a", "secret": nervix_ffi.REDACTED}]
        assert event.key == {"site": "a"}
