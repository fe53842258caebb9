"""What followed clocks report, and how a paced clock runs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from nervix_ffi._library import lib
from nervix_ffi._native import results
from nervix_ffi.enums import ClockEndReason, ClockEventKind, ClockState, read

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData


@dataclass(frozen=True)
class Pacing:
    """How a paced clock runs.

    Domain time ``logical_origin`` was the UTC instant ``utc_anchor``. Since then ``time_rate`` seconds of domain time pass in a
    second. Ticks are ``period`` nanoseconds apart, and an event may be ``skew`` nanoseconds away from its tick.
    """

    period: int
    skew: int
    logical_origin: int
    utc_anchor: int
    time_rate: float


@dataclass(frozen=True)
class ClockEvent:
    """Something that a clock reports. A slow reader gets the newest tick and the newest change, not every one."""

    domain: str


@dataclass(frozen=True)
class ClockChanged(ClockEvent):
    """The domain has another clock now: it was started, stopped or restored.

    >>> clock = session.attach_clock("simulation")
    >>> event = clock.next()
    >>> if isinstance(event, nervix_ffi.ClockChanged):
    ...     print(event.state, event.pacing)

    ``pacing`` is None unless the clock is paced. Later ticks are of this ``generation``.
    """

    generation: int
    state: ClockState | int
    pacing: Pacing | None


@dataclass(frozen=True)
class ClockTick(ClockEvent):
    """A paced clock reached a boundary.

    >>> clock = session.attach_clock("simulation")
    >>> clock.next()
    ClockTick(domain='simulation', generation=1, id=..., logical_boundary=..., authority_utc=..., serving_logical=...)

    ``logical_boundary`` is the domain time of the boundary. ``authority_utc`` is when the server that keeps the clock announced it,
    and ``serving_logical`` the domain time that the server of this session read then. All are nanoseconds since the Unix epoch.
    """

    generation: int
    id: int
    logical_boundary: int
    authority_utc: int
    serving_logical: int


@dataclass(frozen=True)
class ClockGap(ClockEvent):
    """The connection was lost, and the clock may have changed. The next ClockChanged says what it is now.

    >>> clock = session.attach_clock("simulation")
    >>> event = clock.next()
    >>> if isinstance(event, nervix_ffi.ClockGap):
    ...     print(f"events of {event.domain} are missing: {event.kind}")

    ``kind`` is INTERRUPTED. After it, RESTORATION_FAILED says that the server refused to go on. The session asks it again.
    """

    kind: ClockEventKind | int


@dataclass(frozen=True)
class ClockEnded(ClockEvent):
    """The last event: the session follows the clock no longer. Attach the clock again to follow it again.

    >>> clock = session.attach_clock("simulation")
    >>> event = clock.next()
    >>> if isinstance(event, nervix_ffi.ClockEnded):
    ...     print(event.reason)
    """

    reason: ClockEndReason | int


#: What the library writes about the pacing of a clock, and about a tick.
PACING, TICK = "uint64_t uint64_t int64_t int64_t double", "uint64_t int64_t int64_t int64_t"


def read_clock_event(event: CData) -> ClockEvent:
    """A copy of an event of the library; the caller still owns that one."""
    (domain,) = results(lib.nx_clock_event_domain, event, out="text")
    kind = read(ClockEventKind, lib.nx_clock_event_kind_of(event))
    if kind == ClockEventKind.ENDED:
        return ClockEnded(
            domain,
            read(
                ClockEndReason,
                *results(lib.nx_clock_event_end_reason, event, out="nx_clock_end_reason"),
            ),
        )
    if kind not in (ClockEventKind.STATE, ClockEventKind.TICK):
        return ClockGap(domain, kind)
    (generation,) = results(lib.nx_clock_event_generation, event, out="uint64_t")
    if kind == ClockEventKind.TICK:
        return ClockTick(domain, generation, *results(lib.nx_clock_event_tick, event, out=TICK))
    state = read(ClockState, *results(lib.nx_clock_event_state, event, out="nx_clock_state"))
    pacing = (
        Pacing(*results(lib.nx_clock_event_paced, event, out=PACING))
        if state == ClockState.PACED
        else None
    )
    return ClockChanged(domain, generation, state, pacing)
