"""Subscription events and their columns."""

from __future__ import annotations

import pytest

from nervix_ffi import REDACTED, Gap, Rows, Session, SubscriptionEnded
from nervix_ffi.enums import EventKind, Part
from tests.abi.fake.support import receive_rows


@pytest.mark.rule("S-5", "B-7")
def test_event_kinds(session: Session) -> None:
    session.execute("CREATE SUBSCRIPTION s TO r;")
    kinds = ("rows", "lost", "skipped", "interrupted", "failed", "unknown", "overflow", "ended")
    for count, kind in enumerate(kinds, 1):
        session.execute(f"{kind} s 1 {count}")
    events = [session.next_event() for _ in kinds]
    assert [type(event) for event in events] == [Rows, *[Gap] * 6, SubscriptionEnded]
    assert [event.kind for event in events[1:7]] == [
        EventKind.DELIVERY_LOST,
        EventKind.ROWS_SKIPPED,
        EventKind.INTERRUPTED,
        EventKind.RESTORATION_FAILED,
        99,
        EventKind.CONSUMER_OVERFLOW,
    ]
    assert [len(event.rows()) for event in events[:7]] == [1, 0, 0, 0, 0, 0, 0]
    assert (events[1].count, events[2].count) == (2, 3)
    # These attributes need extensions that the fake library lacks.
    assert (events[2].cause, events[6].count, events[7].reason) == (None, None, None)


@pytest.mark.rule("R-4", "B-6")
def test_null_and_redacted_cells(session: Session) -> None:
    event = receive_rows(session)
    ids, names, secrets = columns = [event.column(name) for name in event.schema.names]
    assert [column.states.tolist() for column in columns] == [[1, 1, 1], [1, 2, 1], [3, 3, 3]]
    assert all(column.states.readonly for column in columns)
    assert ids.values.format == "I"
    assert ids.to_list() == [1, 2, 3]
    assert names.offsets[0].tolist() == [0, 3, 3, 6]
    assert names.values.tobytes() == "héhé".encode()
    assert names.to_list() == ["hé", None, "hé"]
    assert secrets.to_list() == [REDACTED] * 3
    assert event.key == {"tenant": "acme"}
    assert event.column("tenant", Part.BRANCH_KEY).to_list() == ["acme"]
