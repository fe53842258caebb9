"""Domain clocks: attaching, projections, sleeping and gaps."""

from __future__ import annotations

import contextlib
import itertools
import math
import time
from collections.abc import Callable, Iterator
from datetime import datetime, timezone
from typing import Any

import numpy
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

import nervix_ffi
from nervix_ffi import ClockChanged, ClockEnded, ClockGap, ClockTick
from nervix_ffi._results.clock_events import ClockEvent, Pacing
from nervix_ffi.enums import ClockEndReason, ClockEventKind, ClockState, EventKind, SkipCause
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_requests,
    counts,
    eventually,
    is_gap,
    next_event,
    publish,
    read_ids,
    wait,
)
from tests.support.endpoints import execute, override_reply

pytestmark = pytest.mark.usefixtures("each_api")

SECOND = 1_000_000_000
PERIOD = SECOND // 10
SKEW = SECOND // 100
ORIGIN = 1_893_456_000 * SECOND  # 2030-01-01
FIRST = -(2**63)
LAST = 2**63 - 1

#: A paced domain that runs at twice the speed, and one that never started.
GRAPH = """
CREATE PACED DOMAIN lab WITH PERIOD 100ms SKEW 10ms;
CREATE PACED DOMAIN idle WITH PERIOD 1s SKEW 1s;
USE lab;
START AT '2030-01-01T00:00:00Z' TIME RATE 2.0;
"""


@pytest.fixture
def node() -> Iterator[LoopbackNode]:
    """A node with frozen time."""
    with LoopbackNode(load=GRAPH, options=["--frozen-time"]) as running:
        yield running


@pytest.fixture
def clock(session: nervix_ffi.Session) -> nervix_ffi.Clock:
    """The domain's attached clock, with its first tick unread."""
    return session.attach_clock(timeout=TIMEOUT_S)


def advance(node: LoopbackNode, by: str) -> int:
    """Advance the node's time and return the new value."""
    now: int = node.control("clock", advance=by)["now_unix_nanos"]
    return now


def expect_event(source: nervix_ffi.Clock, kind: type[ClockEvent]) -> Any:
    """The next event, which must be of this kind."""
    event = source.next(timeout=TIMEOUT_S)
    assert isinstance(event, kind), event
    return event


def until_changed(source: nervix_ffi.Clock) -> ClockChanged:
    """Return the next state change, skipping ticks."""
    while True:
        event = source.next(timeout=TIMEOUT_S)
        if isinstance(event, ClockChanged):
            return event
        assert isinstance(event, ClockTick), event


def disconnect(node: LoopbackNode) -> None:
    """Drop the session and prevent reconnecting."""
    node.control("accept", mode="refuse")
    node.control("cut", how="abort")
    wait(node, sessions=0)


# ---- following


@pytest.mark.rule("K-1", "K-2", "K-4", "B-11")
def test_clock_is_readable_before_first_event(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    assert session.domain_clock() is None
    clock = session.attach_clock(timeout=TIMEOUT_S)
    now = clock.read()
    anchor = now.pacing.utc_anchor if now.pacing else 0
    assert (now.domain, now.generation, now.state) == (DOMAIN, 1, ClockState.PACED)
    assert now.pacing == Pacing(PERIOD, SKEW, ORIGIN, anchor, 2.0)
    assert now.logical_time_at(anchor + SECOND) == ORIGIN + 2 * SECOND
    # The first event of a running clock is its newest tick.
    assert expect_event(clock, ClockTick).id == 1
    assert (count_requests(node, "AttachDomainClockRequest"), counts(node)["clocks"]) == (1, 1)


@pytest.mark.rule("K-1")
def test_clocks_of_several_domains(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    execute(node, "CREATE UNPACED DOMAIN free;", domain="free")
    execute(node, "START;", domain="free")
    lab, idle, shared_clock = (
        session.attach_clock(name, timeout=TIMEOUT_S) for name in (DOMAIN, "idle", "free")
    )
    assert (idle.read().state, idle.read().generation) == (ClockState.STOPPED, 0)
    unpaced = shared_clock.read()
    assert (unpaced.state, unpaced.pacing, unpaced.tick) == (ClockState.UNPACED, None, None)
    assert unpaced.logical_time_at(7) == 7
    assert (unpaced.admission_window(), unpaced.admits(FIRST)) == (None, True)
    assert (unpaced.wall_duration_until(9, utc=2), unpaced.wall_duration_until(2, utc=9)) == (7, 0)
    execute(node, "START;", domain="idle")
    changed = until_changed(idle)
    assert (changed.domain, changed.generation, changed.state) == ("idle", 1, ClockState.PACED)
    assert expect_event(lab, ClockTick).domain == DOMAIN
    assert session.domain == DOMAIN
    assert counts(node)["clocks"] == 3


@pytest.mark.rule("K-1")
def test_attach_and_detach_once(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    session.execute("ATTACH DOMAIN CLOCK;", timeout=TIMEOUT_S)
    with pytest.raises(nervix_ffi.CommandFailed):
        session.execute("ATTACH DOMAIN CLOCK;", timeout=TIMEOUT_S)
    assert session.domain_clock() is not None
    assert counts(node)["clocks"] == 1
    session.execute("DETACH DOMAIN CLOCK;", timeout=TIMEOUT_S)
    assert session.domain_clock() is None
    with pytest.raises(nervix_ffi.CommandFailed):
        session.execute("DETACH DOMAIN CLOCK;", timeout=TIMEOUT_S)
    assert counts(node)["clocks"] == 0
    with pytest.raises(nervix_ffi.DeadlineError):
        session.next_clock_event(timeout=0.05)


@pytest.mark.parametrize("ended_by", ["close", "another clock", "a statement", "an exception"])
def test_ended_clock_leaves_a_later_attachment_alone(
    session: nervix_ffi.Session, clock: nervix_ffi.Clock, ended_by: str
) -> None:
    if ended_by == "close":
        clock.close(timeout=TIMEOUT_S)
    elif ended_by == "another clock":
        session.attach_clock(timeout=TIMEOUT_S).close(timeout=TIMEOUT_S)
    elif ended_by == "a statement":
        session.execute("DETACH DOMAIN CLOCK;", timeout=TIMEOUT_S)
    else:
        with contextlib.suppress(KeyError), clock:
            raise KeyError
    list(clock)
    with session.attach_clock(timeout=TIMEOUT_S) as later:
        clock.close(timeout=TIMEOUT_S)
        assert later.read().domain == DOMAIN
        with pytest.raises(nervix_ffi.ClosedError):
            clock.now()


def test_timed_out_close_can_be_repeated(node: LoopbackNode, clock: nervix_ffi.Clock) -> None:
    node.control("delay", kind="DetachDomainClockRequest", when="after")
    with pytest.raises(nervix_ffi.DeadlineError, match="close again") as caught:
        clock.close(timeout=0.05)
    assert caught.value.execution is None
    wait(node, held=1)
    node.control("release")
    clock.close(timeout=TIMEOUT_S)
    with pytest.raises(nervix_ffi.ClosedError):
        clock.now()


@pytest.mark.rule("K-1")
@pytest.mark.parametrize("with_", ["RequestFailed", "DomainNotFound"])
def test_refused_attach(node: LoopbackNode, session: nervix_ffi.Session, with_: str) -> None:
    override_reply(
        node,
        "AttachDomainClockRequest",
        with_,
        message="injected failure",
        **({"domain": DOMAIN} if with_ == "DomainNotFound" else {}),
    )
    with pytest.raises(nervix_ffi.CommandFailed, match="injected failure"):
        session.execute("ATTACH DOMAIN CLOCK;", timeout=TIMEOUT_S)
    assert session.domain_clock() is None
    assert session.attach_clock(timeout=TIMEOUT_S).read().generation == 1


@pytest.mark.rule("K-1")
def test_attach_to_missing_domain(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with pytest.raises(nervix_ffi.RejectedError, match="nowhere"):
        session.attach_clock("nowhere", timeout=TIMEOUT_S)
    assert session.domain == DOMAIN
    for name in ("", "no name", "\0"):
        with pytest.raises(nervix_ffi.Error):
            session.domain_clock(name)


@pytest.mark.rule("K-1")
@pytest.mark.parametrize("with_", ["DomainClockNotAttached", "DomainClockDetached"])
def test_not_attached_reply_detaches_clock(
    node: LoopbackNode, session: nervix_ffi.Session, clock: nervix_ffi.Clock, with_: str
) -> None:
    override_reply(node, "DetachDomainClockRequest", with_, domain=DOMAIN)
    session.execute("DETACH DOMAIN CLOCK;", timeout=TIMEOUT_S, check=False)
    assert session.domain_clock() is None
    with pytest.raises(nervix_ffi.ClosedError):
        clock.read()
    node.control("clock_frame", what="state", domain=DOMAIN, generation=2, state="stopped")
    session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
    assert session.domain_clock() is None, "frames of a clock that is not followed are ignored"


@pytest.mark.rule("K-1")
def test_failed_detach_keeps_clock_attached(
    node: LoopbackNode, session: nervix_ffi.Session, clock: nervix_ffi.Clock
) -> None:
    override_reply(node, "DetachDomainClockRequest", "RequestFailed")
    with pytest.raises(nervix_ffi.CommandFailed):
        clock.close(timeout=TIMEOUT_S)
    assert clock.read().generation == 1
    clock.close(timeout=TIMEOUT_S)
    assert session.domain_clock() is None


@pytest.mark.rule("K-2")
def test_domain_removal_ends_clock(
    node: LoopbackNode, session: nervix_ffi.Session, clock: nervix_ffi.Clock
) -> None:
    execute(node, "STOP;")
    node.control("remove_domain", domain="lab")
    events = list(clock)
    assert events[-1] == ClockEnded(DOMAIN, ClockEndReason.DOMAIN_REMOVED)
    assert session.domain_clock() is None
    with pytest.raises(nervix_ffi.ClosedError):
        clock.read()
    clock.close(timeout=TIMEOUT_S)
    assert count_requests(node, "DetachDomainClockRequest") == 0


# ---- changes and ticks


@pytest.mark.rule("K-2", "K-3", "K-4", "B-9", "B-11")
def test_ticks_and_generations(node: LoopbackNode, clock: nervix_ffi.Clock) -> None:
    anchor = clock.read().pacing.utc_anchor  # type: ignore[union-attr]
    assert expect_event(clock, ClockTick).id == 1
    now = advance(node, "50ms")
    tick = expect_event(clock, ClockTick)
    assert tick == ClockTick(
        DOMAIN, 1, 2, ORIGIN + PERIOD, tick.authority_utc, tick.serving_logical
    )
    assert tick.authority_utc == now == anchor + PERIOD // 2
    assert tick.serving_logical >= tick.logical_boundary
    assert clock.read().tick == tick
    # Unread ticks are coalesced into the newest.
    for _ in range(5):
        advance(node, "1s")
    eventually(lambda: clock.read().tick.id >= 102)
    newest = expect_event(clock, ClockTick)
    assert (newest.id, newest.logical_boundary) == (102, ORIGIN + 101 * PERIOD)
    execute(node, "STOP;")
    stopped = until_changed(clock)
    assert (stopped.generation, stopped.state, stopped.pacing) == (1, ClockState.STOPPED, None)
    assert (clock.read().state, clock.read().tick) == (ClockState.STOPPED, None)
    execute(node, "START AT '2031-01-01T00:00:00Z' TIME RATE 4.0;")
    started = until_changed(clock)
    assert (started.generation, started.state) == (2, ClockState.PACED)
    assert started.pacing is not None
    assert (started.pacing.logical_origin, started.pacing.time_rate) == (
        ORIGIN + 365 * 86_400 * SECOND,
        4.0,
    )
    first = expect_event(clock, ClockTick)
    assert (first.generation, first.id) == (2, 1)
    assert (clock.read().generation, clock.read().pacing) == (2, started.pacing)


@pytest.mark.rule("K-3", "K-4")
def test_uninstalled_clock_has_no_time(node: LoopbackNode, clock: nervix_ffi.Clock) -> None:
    node.control("clock_installed", domain=DOMAIN, installed=False)
    assert until_changed(clock).state is ClockState.UNINSTALLED
    now = clock.read()
    assert (now.state, now.tick) == (ClockState.UNINSTALLED, None)
    calls: list[Callable[[], object]] = [
        now.logical_time_at,
        now.admission_window,
        lambda: now.admits(0),
        lambda: now.wall_duration_until(0),
        lambda: now.sleep_until(0, timeout=TIMEOUT_S),
    ]
    for call in calls:
        with pytest.raises(nervix_ffi.errors.TypeMismatchError):
            call()
    node.control("clock_installed", domain=DOMAIN, installed=True)
    assert until_changed(clock).state is ClockState.PACED


# ---- gaps


@pytest.mark.rule("K-3", "K-5", "B-9", "B-11")
def test_reconnect_reports_gap_then_state(
    node: LoopbackNode, session: nervix_ffi.Session, clock: nervix_ffi.Clock
) -> None:
    expect_event(clock, ClockTick)
    disconnect(node)
    assert expect_event(clock, ClockGap) == ClockGap(DOMAIN, ClockEventKind.INTERRUPTED)
    last = clock.read()
    assert (last.generation, last.tick) == (1, None)
    execute(node, "STOP;", "START;", "STOP;", "START AT '2031-01-01T00:00:00Z';")
    node.control("accept", mode="accept")
    restored = expect_event(clock, ClockChanged)
    assert (restored.generation, restored.state) == (3, ClockState.PACED)
    assert clock.read().generation == 3
    assert expect_event(clock, ClockTick).generation == 3
    assert counts(node)["clocks"] == 1


@pytest.mark.rule("K-5", "B-9")
def test_refused_restoration_is_reported_and_retried(
    node: LoopbackNode, clock: nervix_ffi.Clock
) -> None:
    expect_event(clock, ClockTick)
    override_reply(node, "AttachDomainClockRequest", "RequestFailed", count=2)
    node.control("cut")
    expect_event(clock, ClockGap)
    failed = expect_event(clock, ClockGap)
    assert (failed.domain, failed.kind) == (DOMAIN, ClockEventKind.RESTORATION_FAILED)
    assert None not in (failed.cause, failed.message, failed.retry_after)
    event: ClockEvent = failed
    while is_gap(event, ClockEventKind.RESTORATION_FAILED):
        event = clock.next(timeout=TIMEOUT_S)
    assert isinstance(event, ClockChanged)
    assert count_requests(node, "AttachDomainClockRequest") == 4


# ---- projections, checked against a reference model


class OutOfRange(Exception):
    """The result does not fit in 64 bits."""


def within(value: int, low: int = FIRST, high: int = LAST) -> int:
    if not low <= value <= high:
        raise OutOfRange
    return value


def to_integer(value: float, rounded: Callable[[float], int]) -> int:
    try:
        return rounded(value)
    except OverflowError:  # Infinity.
        raise OutOfRange from None


def logical(pacing: Pacing, utc: int) -> int:
    elapsed = max(0, utc - pacing.utc_anchor)
    if pacing.time_rate != 1.0:
        elapsed = to_integer(float(elapsed) * pacing.time_rate, math.floor)
    return within(pacing.logical_origin + elapsed)


def wall(pacing: Pacing, utc: int, target: int) -> int:
    delta = target - logical(pacing, utc)
    if delta <= 0:
        return 0
    if pacing.time_rate != 1.0:
        quotient = float(delta) / pacing.time_rate
        delta = max(1, to_integer(quotient, math.ceil))
    return within(delta, 0, 2**64 - 1)


def kept_centers(pacing: Pacing, utc: int) -> range:
    newest = (logical(pacing, utc) - pacing.logical_origin) // pacing.period
    return range(max(0, newest - 255), newest + 1)


def window(pacing: Pacing, utc: int) -> tuple[int, int]:
    centers = kept_centers(pacing, utc)
    return pacing.logical_origin + centers[0] * pacing.period, pacing.logical_origin + centers[
        -1
    ] * pacing.period


def admits(pacing: Pacing, utc: int, event: int) -> bool:
    return any(
        abs(pacing.logical_origin + index * pacing.period - event) <= pacing.skew
        for index in kept_centers(pacing, utc)
    )


def outcome(call: Callable[..., Any], *arguments: Any, **kwargs: Any) -> Any:
    """Return the call's result, or "out of range" on overflow."""
    try:
        return call(*arguments, **kwargs)
    except (OutOfRange, nervix_ffi.InvalidArgumentError):
        return "out of range"


instants = st.one_of(
    st.sampled_from([FIRST, FIRST + 1, -1, 0, 1, LAST - 1, LAST, ORIGIN]),
    st.integers(FIRST, LAST),
    st.integers(ORIGIN - SECOND, ORIGIN + 1000 * SECOND),
)
spans = st.one_of(
    st.sampled_from([1, 2, 2**31, 2**53 + 1, 2**63, 2**64 - 1]),
    st.integers(1, 2**64 - 1),
    st.integers(1, SECOND),
)
rates = st.one_of(
    st.sampled_from(
        [
            1.0,
            0.3,
            0.1,
            2.0,
            4.0,
            1e-9,
            1e9,
            5e-324,
            1.7976931348623157e308,
            math.nextafter(1, 0),
            math.nextafter(1, 2),
        ]
    ),
    st.floats(min_value=5e-324, max_value=1.7976931348623157e308),
    st.floats(min_value=0.01, max_value=100),
)
pacings = st.builds(Pacing, spans, st.one_of(st.just(0), spans), instants, instants, rates)

SERIAL = itertools.count(2)


@pytest.fixture(scope="module")
def shared_clock() -> Iterator[tuple[LoopbackNode, nervix_ffi.Clock]]:
    """One node and attached clock, shared by all examples."""
    with LoopbackNode(load=GRAPH, options=["--frozen-time"]) as node, connect(node) as session:
        yield node, session.attach_clock(timeout=TIMEOUT_S)


@pytest.mark.blocking_only
@pytest.mark.rule("K-4", "B-11")
@settings(
    max_examples=250,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    pacing=pacings,
    utc=st.lists(instants, min_size=1, max_size=4),
    events=st.lists(instants, max_size=4),
    near=st.data(),
)
@example(Pacing(1, 0, 0, 0, 0.3), [10], [3, 2], None)
@example(Pacing(SECOND, 0, 0, 0, 1.0), [3 * SECOND + SECOND // 2], [3 * SECOND], None)
@example(Pacing(PERIOD, 0, 0, 0, 4.0), [0], [SECOND, 1], None)
@example(Pacing(2**64 - 1, 2**64 - 1, FIRST, FIRST, 1.0), [LAST], [FIRST, LAST], None)
@example(Pacing(1, 0, LAST, FIRST, 1.0), [FIRST, FIRST + 1], [LAST, FIRST], None)
@example(Pacing(1, 0, FIRST, FIRST, 5e-324), [LAST], [LAST], None)
def test_projections_match_model(
    shared_clock: tuple[LoopbackNode, nervix_ffi.Clock],
    pacing: Pacing,
    utc: list[int],
    events: list[int],
    near: Any,
) -> None:
    """The model uses exact integers, and floats only to scale by the rate."""
    node, clock = shared_clock
    generation = next(SERIAL)
    node.control(
        "clock_frame",
        what="state",
        domain=DOMAIN,
        generation=generation,
        state="paced",
        period=pacing.period,
        skew=pacing.skew,
        origin=pacing.logical_origin,
        anchor=pacing.utc_anchor,
        rate=pacing.time_rate,
    )
    while until_changed(clock).generation != generation:
        pass
    now = clock.read()
    assert now.pacing == pacing
    for timestamp in utc:
        assert outcome(now.logical_time_at, timestamp) == outcome(logical, pacing, timestamp)
        centers = outcome(window, pacing, timestamp)
        assert outcome(now.admission_window, timestamp) == centers
        close = []
        if near is not None and centers != "out of range":
            # Probe the boundaries of admission.
            index = near.draw(
                st.integers(kept_centers(pacing, timestamp)[0], kept_centers(pacing, timestamp)[-1])
            )
            for edge in (-pacing.skew - 1, -pacing.skew, 0, pacing.skew, pacing.skew + 1):
                event = pacing.logical_origin + index * pacing.period + edge
                close += [event] if FIRST <= event <= LAST else []
        for event in [*events, *close]:
            waits = outcome(now.wall_duration_until, event, utc=timestamp)
            assert waits == outcome(wall, pacing, timestamp, event), (timestamp, event)
            assert outcome(now.admits, event, utc=timestamp) == outcome(
                admits, pacing, timestamp, event
            ), (timestamp, event)


@pytest.mark.parametrize("value", [FIRST - 1, LAST + 1])
def test_timestamp_out_of_range(clock: nervix_ffi.Clock, value: int) -> None:
    now = clock.read()
    calls: list[Callable[[], object]] = [
        lambda: now.logical_time_at(value),
        lambda: now.wall_duration_until(value),
        lambda: now.wall_duration_until(0, utc=value),
        lambda: now.admits(value),
        lambda: now.admission_window(value),
    ]
    for call in calls:
        with pytest.raises(OverflowError):
            call()


@pytest.mark.parametrize("value", [1.0, "5", None, b"1"])
def test_invalid_timestamp_type(clock: nervix_ffi.Clock, value: Any) -> None:
    now = clock.read()
    calls: list[Callable[[], object]] = [
        lambda: now.wall_duration_until(value),
        lambda: now.admits(value),
        lambda: now.sleep_until(value, timeout=TIMEOUT_S),
        lambda: clock.sleep_until(value, timeout=TIMEOUT_S),
    ]
    if value is not None:
        calls += [
            lambda: now.logical_time_at(value),
            lambda: now.admission_window(value),
            lambda: now.admits(0, utc=value),
        ]
    for call in calls:
        with pytest.raises(TypeError, match="nanoseconds"):
            call()
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="nanoseconds"):
        clock.sleep_until(1_700_000_000)


def test_timestamp_accepts_datetime_and_integers(clock: nervix_ffi.Clock) -> None:
    now = clock.read()
    day = datetime(2030, 1, 1, tzinfo=timezone.utc)
    assert now.logical_time_at(day) == now.logical_time_at(int(nervix_ffi.Timestamp(day)))
    assert now.sleep_until(datetime(2000, 1, 1, tzinfo=timezone.utc), timeout=TIMEOUT_S)
    timestamp = numpy.int64(LAST)
    assert now.admits(timestamp) == now.admits(LAST)
    assert now.wall_duration_until(numpy.int32(0), utc=numpy.int64(0)) == now.wall_duration_until(
        0, utc=0
    )


# ---- sleeping


def running_clock(
    session: nervix_ffi.Session, node: LoopbackNode
) -> tuple[nervix_ffi.Clock, nervix_ffi.ClockReading]:
    """Return a clock that runs at 100 times real time."""
    clock = session.attach_clock(timeout=TIMEOUT_S)
    node.control(
        "clock_frame",
        what="state",
        domain=DOMAIN,
        generation=7,
        state="paced",
        period=PERIOD,
        origin=0,
        anchor=time.time_ns(),
        rate=100.0,
    )
    while until_changed(clock).generation != 7:
        pass
    return clock, clock.read()


@pytest.mark.rule("B-11")
def test_sleep_until_target(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    clock, now = running_clock(session, node)
    target = now.logical_time_at() + 20 * SECOND
    assert repr(now).startswith(f"<ClockReading {DOMAIN} generation=7 PACED 1970-01-01 00:")
    assert now.sleep_until(target, timeout=TIMEOUT_S)
    assert now.logical_time_at() >= target
    assert clock.sleep_until(target, timeout=TIMEOUT_S), "a past target returns immediately"
    with pytest.raises(nervix_ffi.DeadlineError):
        now.sleep_until(now.logical_time_at() + 3600 * SECOND, timeout=0.05)
    cancel = nervix_ffi.CancelToken()
    cancel.trigger()
    with pytest.raises(nervix_ffi.CancelledError):
        now.sleep_until(now.logical_time_at() + 3600 * SECOND, cancel=cancel)


FAR = 30 * 86_400 * SECOND

ENDS: dict[str, Callable[[LoopbackNode, nervix_ffi.Session], object]] = {
    "a stop": lambda node, _: node.control(
        "clock_frame", what="state", domain=DOMAIN, generation=7, state="stopped"
    ),
    "another generation": lambda node, _: node.control(
        "clock_frame",
        what="state",
        domain=DOMAIN,
        generation=8,
        state="paced",
        period=PERIOD,
        anchor=0,
        rate=1.0,
    ),
    "another rate": lambda node, _: node.control(
        "clock_frame",
        what="state",
        domain=DOMAIN,
        generation=7,
        state="paced",
        period=PERIOD,
        anchor=0,
        rate=2.0,
    ),
    "the end of the domain": lambda node, _: node.control(
        "clock_frame", what="ended", domain=DOMAIN
    ),
    "a lost session": lambda node, _: node.control("cut", how="abort"),
    "a detach": lambda _, session: session.execute("DETACH DOMAIN CLOCK;", timeout=TIMEOUT_S),
}


@pytest.mark.rule("B-11")
@pytest.mark.parametrize("how", ENDS)
@pytest.mark.parametrize("sleepers", [1, 3])
def test_sleep_ends_with_its_clock(
    node: LoopbackNode, session: nervix_ffi.Session, how: str, sleepers: int
) -> None:
    clock, now = running_clock(session, node)
    target = now.logical_time_at() + FAR
    asleep = [
        BackgroundCall(lambda: now.sleep_until(target, timeout=TIMEOUT_S)) for _ in range(sleepers)
    ]
    ENDS[how](node, session)
    assert [running.result() for running in asleep] == [False] * sleepers
    assert not now.sleep_until(target, timeout=TIMEOUT_S) or how == "a lost session"
    del clock


@pytest.mark.rule("B-9", "B-11")
def test_sleep_does_not_consume_events(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    clock, now = running_clock(session, node)
    asleep = BackgroundCall(lambda: now.sleep_until(now.logical_time_at() + FAR, timeout=TIMEOUT_S))
    node.control("clock_frame", what="tick", domain=DOMAIN, generation=7, tick_id=4)
    node.control("clock_frame", what="state", domain=DOMAIN, generation=9, state="stopped")
    assert not asleep.result()
    event = clock.next(timeout=TIMEOUT_S)
    while isinstance(event, ClockTick):
        event = clock.next(timeout=TIMEOUT_S)
    assert event == ClockChanged(DOMAIN, 9, ClockState.STOPPED, None)


def test_session_close_ends_sleeps_and_reads(node: LoopbackNode) -> None:
    session = connect(node)
    clock, now = running_clock(session, node)
    target = now.logical_time_at() + FAR
    waiting: list[BackgroundCall[Any]] = [
        BackgroundCall(lambda: now.sleep_until(target, timeout=TIMEOUT_S)),
        BackgroundCall(lambda: clock.next(timeout=TIMEOUT_S)),
        BackgroundCall(lambda: session.next_clock_event(timeout=TIMEOUT_S)),
    ]
    session.close()
    for running in waiting:
        with pytest.raises(nervix_ffi.ClosedError):
            running.result()
    assert now.logical_time_at(0) == 0, "a reading outlives its session"


# ---- subscriptions by domain time


@pytest.mark.rule("CL-1", "S-4")
def test_domain_time_filter_opened_before_start() -> None:
    """Rows are skipped until START, then filtered without reopening the subscription."""
    graph = """
        CREATE PACED DOMAIN lab WITH PERIOD 100ms SKEW 100ms;
        USE lab;
        CREATE SCHEMA reading (id U32, value I64 OPTIONAL, note STRING);
        CREATE RELAY readings SCHEMA reading UNBRANCHED;
        CREATE SCHEMA timed (id U32, at DATETIME);
        CREATE RELAY times SCHEMA timed UNBRANCHED;
    """

    def timed(node: LoopbackNode, *times: tuple[int, int]) -> None:
        node.publish(
            "times",
            [{"id": number, "at": nervix_ffi.Timestamp(at)} for number, at in times],
            domain=DOMAIN,
        )

    with LoopbackNode(load=graph, options=["--frozen-time"]) as node, connect(node) as session:
        with session.subscribe("times", where="at <= now()") as subscription:
            timed(node, (1, ORIGIN), (2, ORIGIN + 7 * SECOND))
            skipped = next_event(subscription)
            assert is_gap(skipped, EventKind.ROWS_SKIPPED)
            assert (skipped.count, skipped.cause) == (2, SkipCause.DOMAIN_TIME_UNAVAILABLE)
            generation = skipped.generation
            execute(node, "START AT '2030-01-01T00:00:00Z';")
            timed(node, (3, ORIGIN), (4, ORIGIN + 7 * SECOND))
            assert read_ids(subscription, 1) == [3]
            advance(node, "10s")
            timed(node, (5, ORIGIN + 7 * SECOND), (6, ORIGIN + 70 * SECOND))
            assert read_ids(subscription, 1) == [5]
            execute(node, "STOP;")
            timed(node, (7, ORIGIN))
            again = next_event(subscription)
            assert is_gap(again, EventKind.ROWS_SKIPPED)
            assert (again.cause, again.generation) == (
                SkipCause.DOMAIN_TIME_UNAVAILABLE,
                generation,
            )
        with session.subscribe("readings") as plain:
            publish(node, 9)
            assert read_ids(plain, 1) == [9], "without now() no clock is needed"


# ---- other domains


@pytest.mark.rule("L-1", "K-1")
@pytest.mark.parametrize("timeout", [0, 0.001, 0.01])
def test_abandoned_attach_keeps_selected_domain(
    session: nervix_ffi.Session, timeout: float
) -> None:
    with contextlib.suppress(nervix_ffi.DeadlineError):
        session.attach_clock("idle", timeout=timeout)
    # The library and the session agree on the domain.
    assert session.domain == DOMAIN
    assert f"domain: {DOMAIN}\n" in session.execute("DESCRIBE DOMAIN;", timeout=TIMEOUT_S).message


@pytest.mark.rule("L-1", "K-1")
def test_attach_does_not_change_domain_of_concurrent_commands(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    def attach() -> None:
        for _ in range(30):
            session.attach_clock("idle", timeout=TIMEOUT_S).close(timeout=TIMEOUT_S)

    attaching = BackgroundCall(attach)
    for number in range(60):
        assert session.execute(f"CREATE SCHEMA here{number} (id U32);", timeout=TIMEOUT_S).completed
        execute(node, f"SHOW CREATE SCHEMA here{number};")
    attaching.result()
