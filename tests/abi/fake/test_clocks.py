"""Clock readings and events."""

from __future__ import annotations

import pytest

from nervix_ffi import ClockChanged, ClockEnded, ClockGap, ClockTick, Session, connect, errors
from nervix_ffi._results.clock_events import Pacing
from nervix_ffi.enums import ClockEndReason, ClockEventKind, ClockState
from tests.abi.fake.support import FIELDS, URI

PERIOD_NS = 100_000_000
PACING = Pacing(PERIOD_NS, 10_000_000, 0, 0, 1.0)


@pytest.mark.rule("B-9", "B-11")
def test_clock_is_readable_before_first_event(session: Session) -> None:
    session.execute("ATTACH DOMAIN CLOCK;")
    clock = session.domain_clock()
    assert (clock.domain, clock.generation, clock.state) == ("lab", 1, ClockState.PACED)
    assert (clock.pacing, clock.tick) == (PACING, None)
    assert clock.logical_time_at(7) == 7
    assert clock.wall_duration_until(9, utc=7) == 2
    assert clock.wall_duration_until(0) == 0
    assert clock.admission_window(250_000_000) == ((2 - 255) * PERIOD_NS, 2 * PERIOD_NS)
    assert clock.admits(1, utc=2)
    assert not clock.admits(3, utc=2)

    session.execute("clock-tick 1 5")
    tick = ClockTick("lab", 1, 5, 400_000_000, 400_000_001, 400_000_001)
    assert session.next_clock_event() == session.domain_clock().tick == tick
    assert clock.tick is None, "a reading is a snapshot"
    session.execute("DETACH DOMAIN CLOCK;")
    assert session.domain_clock() is None


@pytest.mark.rule("B-9")
def test_clock_event_kinds(session: Session) -> None:
    events = {
        "clock-state 2 1": ClockChanged("lab", 2, ClockState.STOPPED, None),
        "clock-interrupted": ClockGap("lab", ClockEventKind.INTERRUPTED),
        "clock-failed": ClockGap("lab", ClockEventKind.RESTORATION_FAILED),
        "clock-state 3 4": ClockChanged("lab", 3, ClockState.PACED, PACING),
        "clock-tick 3 1": ClockTick("lab", 3, 1, 0, 1, 1),
        "clock-ended": ClockEnded("lab", ClockEndReason.DOMAIN_REMOVED),
    }
    session.execute("ATTACH DOMAIN CLOCK;")
    for command in events:
        session.execute(command)
    assert [session.next_clock_event() for _ in events] == list(events.values())


def test_domain_is_required() -> None:
    session = connect(URI)
    for call in (
        session.attach_clock,
        session.domain_clock,
        lambda: session.open_producer("in", FIELDS),
    ):
        with pytest.raises(errors.InvalidArgumentError, match=r"use\(\)"):
            call()
