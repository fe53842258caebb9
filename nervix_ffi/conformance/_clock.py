"""The ``clock`` probe: a paced clock across STOP, START and a lost connection."""

from __future__ import annotations

import struct

from nervix_ffi import CancelToken, ClockChanged, ClockGap, ClockReading, ClockTick, Session
from nervix_ffi.conformance._checks import (
    TIMEOUT_S,
    ProbeFailed,
    ProbeSettings,
    Report,
    check,
    expect_cancelled,
    expect_deadline,
)
from nervix_ffi.records import Pacing


def probe_clock(settings: ProbeSettings) -> Report:
    with settings.connect() as session:
        expect_cancelled(session.next_clock_event)
        expect_deadline(session.next_clock_event)
        session.execute("ATTACH DOMAIN CLOCK;", timeout=TIMEOUT_S)
        yield "ATTACHED completed"
        clock = session.domain_clock()
        if clock is None or clock.pacing is None:
            raise ProbeFailed("the attached clock is not paced")
        yield f"CLOCK {_format_clock(clock, clock.pacing)}"
        yield _report_projection(clock, clock.pacing)
        yield _next_tick(session)
        yield _next_state(session)
        yield _next_tick(session)
        yield _next_interruption(session)
        yield _next_state(session)
        yield _next_tick(session)
        session.execute("DETACH DOMAIN CLOCK;", timeout=TIMEOUT_S)
        check(session.domain_clock() is None, "a detached clock can still be read")
        yield "DETACHED completed"
    yield "CHECKS ok"
    yield "PASS"


def _format_clock(clock: ClockReading | ClockChanged, pacing: Pacing) -> str:
    return (
        f"domain={clock.domain} generation={clock.generation} state=paced "
        f"period={pacing.period} skew={pacing.skew} origin={pacing.logical_origin} "
        f"rate=f64:{struct.pack('>d', pacing.time_rate).hex()}"
    )


def _report_projection(clock: ClockReading, pacing: Pacing) -> str:
    """Report the clock's projections at its own UTC anchor."""
    origin = pacing.logical_origin
    utc = pacing.utc_anchor

    def timestamp(value: int) -> str:
        return "origin" if value == origin else str(value)

    def verdict(event: int) -> str:
        return "admitted" if clock.admits(event, utc=utc) else "refused"

    window = clock.admission_window(utc)
    if window is None:
        raise ProbeFailed("a paced clock has no admission window")
    return (
        f"PROJECTION domain={clock.domain} generation={clock.generation} "
        f"anchor={timestamp(clock.logical_time_at(utc))} "
        f"wait={clock.wall_duration_until(origin + pacing.period, utc=utc)} "
        f"window={timestamp(window[0])}..{timestamp(window[1])} "
        f"skew={verdict(origin + pacing.skew)} beyond={verdict(origin + pacing.skew + 1)}"
    )


def _next_state(session: Session) -> str:
    """Report the next paced state, skipping the ticks of the previous one."""
    deadline = CancelToken(TIMEOUT_S)  # Ticks would renew a timeout for ever.
    while True:
        event = session.next_clock_event(cancel=deadline)
        if isinstance(event, ClockChanged) and event.pacing is not None:
            return f"STATE {_format_clock(event, event.pacing)}"
        is_skipped = isinstance(event, ClockChanged | ClockTick | ClockGap)
        check(is_skipped, f"expected a state, got {event!r}")


def _next_tick(session: Session) -> str:
    """Report the next tick after checking it against the current clock."""
    tick = session.next_clock_event(timeout=TIMEOUT_S)
    if not isinstance(tick, ClockTick):
        raise ProbeFailed(f"expected a tick, got {tick!r}")
    clock = session.domain_clock(tick.domain)
    if clock is None or clock.pacing is None:
        raise ProbeFailed("received a tick from a clock that is not paced")
    origin = clock.pacing.logical_origin
    boundary = origin + (tick.id - 1) * clock.pacing.period
    check(tick.generation == clock.generation, "the tick and the clock differ in generation")
    check(tick.logical_boundary == boundary, "the tick's boundary does not match its id")
    check(tick.serving_logical >= origin, "the serving node read a time before the origin")
    return f"TICK domain={tick.domain} generation={tick.generation} boundary=origin+(id-1)*period"


def _next_interruption(session: Session) -> str:
    deadline = CancelToken(TIMEOUT_S)  # Ticks would renew a timeout for ever.
    while True:
        event = session.next_clock_event(cancel=deadline)
        if isinstance(event, ClockGap):
            return f"INTERRUPTED domain={event.domain}"
        check(isinstance(event, ClockTick), f"expected an interruption, got {event!r}")
