"""Events of attached domain clocks (Client manual, B-9)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.marshal import call_with_outputs, read_restoration
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.times import Duration, Timestamp
from nervix_ffi.enums import ClockEndReason, ClockEventKind, ClockState, RestorationCause


@dataclass(frozen=True)
class Pacing:
    """The parameters of a paced clock.

    Attributes:
        period: The domain time between ticks.
        skew: How far an event's timestamp may be from its tick.
        logical_origin: The domain time at `utc_anchor`.
        utc_anchor: The wall-clock time at `logical_origin`.
        time_rate: Seconds of domain time per wall-clock second.
    """

    period: Duration
    skew: Duration
    logical_origin: Timestamp
    utc_anchor: Timestamp
    time_rate: float


@dataclass(frozen=True)
class ClockEvent:
    """An event of a domain's clock. A slow reader gets only the newest tick and change."""

    domain: str


@dataclass(frozen=True)
class ClockChanged(ClockEvent):
    """The clock was started, stopped or restored.

    >>> clock = session.attach_clock("simulation")
    >>> event = clock.next()
    >>> if isinstance(event, nervix_ffi.ClockChanged):
    ...     print(event.state, event.pacing)

    Attributes:
        generation: The generation of the ticks that follow.
        state: The new state.
        pacing: The parameters of a paced clock, otherwise None.
    """

    generation: int
    state: ClockState | int
    pacing: Pacing | None


@dataclass(frozen=True)
class ClockTick(ClockEvent):
    """A paced clock reached a boundary.

    >>> clock = session.attach_clock("simulation")
    >>> clock.next()
    ClockTick(domain='simulation', generation=1, id=..., logical_boundary=...)

    Attributes:
        generation: The clock's generation.
        id: The tick's number, from 1. Numbers may be skipped.
        logical_boundary: The domain time of the boundary.
        authority_utc: When the server that owns the clock announced the tick.
        serving_logical: The domain time that this session's server read then.
    """

    generation: int
    id: int
    logical_boundary: Timestamp
    authority_utc: Timestamp
    serving_logical: Timestamp


@dataclass(frozen=True)
class ClockGap(ClockEvent):
    """The connection was lost. The next ClockChanged reports the current state.

    >>> clock = session.attach_clock("simulation")
    >>> event = clock.next()
    >>> if isinstance(event, nervix_ffi.ClockGap):
    ...     print(f"events of {event.domain} are missing: {event.kind}")

    Attributes:
        kind: INTERRUPTED, or RESTORATION_FAILED if the server refused to reattach the clock.
            The session retries.
        cause: Why the restoration failed. This and the following are None for INTERRUPTED, and
            with an official library that does not report them.
        message: The server's explanation.
        retry_after: The time until the next attempt.
    """

    kind: ClockEventKind | int
    cause: RestorationCause | int | None = None
    message: str | None = None
    retry_after: Duration | None = None


@dataclass(frozen=True)
class ClockEnded(ClockEvent):
    """The server ended the attachment. This is its last event.

    >>> clock = session.attach_clock("simulation")
    >>> event = clock.next()
    >>> if isinstance(event, nervix_ffi.ClockEnded):
    ...     print(event.reason)

    Attributes:
        reason: Why it ended.
    """

    reason: ClockEndReason | int


#: The out-parameters for a clock's pacing and for a tick.
PACING = "uint64_t uint64_t int64_t int64_t double"
TICK = "uint64_t int64_t int64_t int64_t"


def make_tick(domain: str, generation: int, number: int, *times: int) -> ClockTick:
    """Build a tick from the out-parameters of a native one."""
    return ClockTick(domain, generation, number, *map(Timestamp, times))


def read_pacing(function: Callable[..., CData], source: CData) -> Pacing:
    """Read the pacing of a native clock or event with the accessor `function`."""
    period, skew, origin, anchor, rate = call_with_outputs(function, source, out=PACING)
    return Pacing(Duration(period), Duration(skew), Timestamp(origin), Timestamp(anchor), rate)


def read_clock_event(event: CData) -> ClockEvent:
    """Copy a native clock event. An interruption becomes a ClockGap (B-9)."""
    (domain,) = call_with_outputs(lib.nx_clock_event_domain, event, out="text")
    kind = enum_or_int(ClockEventKind, lib.nx_clock_event_kind_of(event))
    if kind == ClockEventKind.ENDED:
        reason = call_with_outputs(lib.nx_clock_event_end_reason, event, out="nx_clock_end_reason")
        return ClockEnded(domain, enum_or_int(ClockEndReason, *reason))
    if kind == ClockEventKind.RESTORATION_FAILED:
        return ClockGap(domain, kind, *read_restoration(lib.nxx_clock_event_restoration, event))
    if kind not in (ClockEventKind.STATE, ClockEventKind.TICK):
        return ClockGap(domain, kind)
    (generation,) = call_with_outputs(lib.nx_clock_event_generation, event, out="uint64_t")
    if kind == ClockEventKind.TICK:
        tick = call_with_outputs(lib.nx_clock_event_tick, event, out=TICK)
        return make_tick(domain, generation, *tick)
    (state,) = call_with_outputs(lib.nx_clock_event_state, event, out="nx_clock_state")
    pacing = read_pacing(lib.nx_clock_event_paced, event) if state == ClockState.PACED else None
    return ClockChanged(domain, generation, enum_or_int(ClockState, state), pacing)
