"""Clocks without a server, over the functions that every library of the interface has."""

from __future__ import annotations

import subprocess
from collections.abc import Callable

import pytest

Run = Callable[[str], subprocess.CompletedProcess[str]]

CLOCK = """
session = connect("http://fake", domain="lab")
session.execute("ATTACH DOMAIN CLOCK;")

"""


@pytest.mark.rule("B-9", "B-11")
def test_an_attached_clock_is_read_before_any_event(with_fake: Run) -> None:
    with_fake(
        CLOCK
        + """
now = session.domain_clock()
assert (now.domain, now.generation, now.state, now.tick) == ("lab", 1, ClockState.PACED, None)
assert now.pacing == Pacing(100_000_000, 10_000_000, 0, 0, 1.0)
assert now.logical_time_at(7) == 7 and now.wall_duration_until(9, utc=7) == 2 and now.wall_duration_until(0) == 0
assert now.admission_window(250_000_000) == (200_000_000 - 255 * 100_000_000, 200_000_000)
assert now.admits(1, utc=2) and not now.admits(3, utc=2)
session.execute("clock-tick 1 5")
assert session.next_clock_event() == ClockTick("lab", 1, 5, 400_000_000, 400_000_001, 400_000_001)
assert session.domain_clock().tick == ClockTick("lab", 1, 5, 400_000_000, 400_000_001, 400_000_001)
assert now.tick is None, "a clock that was read never changes"
session.execute("DETACH DOMAIN CLOCK;")
assert session.domain_clock() is None
del now
session.close()
nothing_is_left()
"""
    )


@pytest.mark.rule("B-9")
def test_each_clock_event_is_released_once_and_has_what_its_kind_has(with_fake: Run) -> None:
    with_fake(
        CLOCK
        + """
for command in ("clock-state 2 1", "clock-interrupted", "clock-failed", "clock-state 3 4", "clock-tick 3 1", "clock-ended"):
    session.execute(command)
seen = [session.next_clock_event() for _ in range(6)]
assert seen == [
    ClockChanged("lab", 2, ClockState.STOPPED, None),
    ClockGap("lab", ClockEventKind.INTERRUPTED), ClockGap("lab", ClockEventKind.RESTORATION_FAILED),
    ClockChanged("lab", 3, ClockState.PACED, Pacing(100_000_000, 10_000_000, 0, 0, 1.0)),
    ClockTick("lab", 3, 1, 0, 1, 1), ClockEnded("lab", ClockEndReason.DOMAIN_REMOVED),
], seen
session.close()
nothing_is_left()
"""
    )


def test_a_clock_needs_a_domain(with_fake: Run) -> None:
    with_fake(
        """
        session = connect("http://fake")
        for call in (session.attach_clock, session.domain_clock, lambda: session.open_producer("i", "id U32")):
            try:
                call()
            except InvalidArgumentError as failure:
                assert "use()" in str(failure)
            else:
                raise AssertionError
        """
    )
