"""Domain clocks: reading the time of a domain, hearing of its changes, and sleeping by it."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING

from nervix_ffi._handle import TOKEN, Handle
from nervix_ffi._library import ffi, lib
from nervix_ffi._native import NULL, Out, check, encode, results
from nervix_ffi._text import printable_name
from nervix_ffi.aio._stream import Source, Stream, of_session
from nervix_ffi.aio._wait import wait
from nervix_ffi.cancel import Cancel, Limit
from nervix_ffi.clock_events import PACING, TICK, ClockEvent, ClockTick, Pacing, read_clock_event
from nervix_ffi.enums import ClockState, read
from nervix_ffi.errors import ClosedError, Error, InvalidArgumentError
from nervix_ffi.values import from_datetime, to_datetime

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData
    from nervix_ffi.aio.session import Session


_INSTANT = "an instant is a datetime with a zone, or an int of nanoseconds since 1970, as from time.time_ns()"

#: Instants below it are more likely seconds or milliseconds: it is 11 days after 1970.
_EARLY = 10**15


def _nanoseconds(instant: int | datetime) -> int:
    """An instant as the library takes it."""
    if isinstance(instant, datetime):
        return from_datetime(instant)
    if not hasattr(instant, "__index__"):
        raise TypeError(f"{_INSTANT}, not {type(instant).__name__}")
    return instant


def _or_now(utc: int | datetime | None) -> int:
    return time.time_ns() if utc is None else _nanoseconds(utc)


class ClockReading:
    """What a clock was when it was read. It never changes: read the clock again after a ClockChanged or a ClockGap.

    >>> async with session.attach_clock("simulation") as clock:
    ...     reading = clock.read()
    >>> reading.state.name, reading.pacing.time_rate
    ('PACED', 1.0)
    >>> reading.wall_duration_until(reading.logical_time_at())
    0

    An instant is a datetime with a zone, or nanoseconds since the Unix epoch. Methods return nanoseconds. ``utc`` is a time of the
    system, and now by default; all other instants are domain time. Methods raise TypeMismatchError while the clock has no time: it
    is stopped, or not installed.

    ``pacing`` is None unless the clock is paced. ``tick`` is the newest tick, None before the first one.
    """

    def __init__(self, session: Handle, pointer: CData) -> None:
        self._session = session
        self._pointer = pointer
        self._read_at = time.time_ns()
        self.domain: str = results(lib.nx_domain_clock_domain, pointer, out="text")[0]
        self.generation = int(lib.nx_domain_clock_generation(pointer))
        self.state = read(ClockState, lib.nx_domain_clock_state(pointer))
        self.pacing: Pacing | None = None
        if self.state == ClockState.PACED:
            self.pacing = Pacing(*results(lib.nx_domain_clock_paced, pointer, out=PACING))
        tick = results(lib.nx_domain_clock_tick, pointer, out=TICK)
        self.tick = ClockTick(self.domain, self.generation, *tick) if tick else None

    def __repr__(self) -> str:
        when = ""
        with suppress(Error):  # A stopped clock has no time.
            when = f" {to_datetime(self.logical_time_at(self._read_at))}"
        return f"<ClockReading {printable_name(self.domain)} generation={self.generation} {self.state}{when}>"

    def logical_time_at(self, utc: int | datetime | None = None) -> int:
        """Domain time at a UTC instant."""
        (logical,) = results(
            lib.nx_domain_clock_logical_time_at, self._pointer, _or_now(utc), out="int64_t"
        )
        return int(logical)

    def wall_duration_until(
        self, target: int | datetime, *, utc: int | datetime | None = None
    ) -> int:
        """How long it takes from ``utc`` until domain time ``target``; 0 when that time has come."""
        instants = _or_now(utc), _nanoseconds(target)
        (duration,) = results(
            lib.nx_domain_clock_wall_duration_until, self._pointer, *instants, out="uint64_t"
        )
        return int(duration)

    def admission_window(self, utc: int | datetime | None = None) -> tuple[int, int] | None:
        """The earliest and the latest tick that take events at ``utc``. None for an unpaced clock, which takes every event."""
        now, out = _or_now(utc), "bool int64_t int64_t"
        has_window, earliest, latest = results(
            lib.nx_domain_clock_admission_window, self._pointer, now, out=out
        )
        return (earliest, latest) if has_window else None

    def admits(self, event: int | datetime, *, utc: int | datetime | None = None) -> bool:
        """Whether the domain takes an event of domain time ``event`` at ``utc``."""
        instants = _or_now(utc), _nanoseconds(event)
        (admitted,) = results(lib.nx_domain_clock_admits, self._pointer, *instants, out="bool")
        return bool(admitted)

    async def sleep_until(
        self, target: int | datetime, *, timeout: float | None = None, cancel: Cancel | None = None
    ) -> bool:
        """Sleeps until domain time ``target``. Returns True when that time has come.

        Returns False as soon as the clock changed, or the connection was lost: then read the clock again, and plan anew. Raises
        DeadlineError after ``timeout`` seconds.
        """
        came = ffi.new("bool *")
        instant = _nanoseconds(target)
        if 0 < instant < _EARLY < self.logical_time_at():
            raise InvalidArgumentError(f"{instant} is a moment after 1970 began: {_INSTANT}")
        call = self._pointer, instant, TOKEN, came
        await wait(self._session, lib.nxx_session_sleep_until, Limit(timeout, cancel), *call)
        return bool(came[0])


def read_clock(session: Handle, domain: str) -> ClockReading | None:
    """The clock of a domain as the session knows it now, None when it follows none."""
    name = encode(domain, "the domain")
    out = Out("nx_domain_clock", lib.nx_domain_clock_release)
    check(lib.nx_session_domain_clock(session.pointer, name, len(name), out.place))
    return None if out.pointer == NULL else ClockReading(session, out.take())


class Clock(Stream[ClockEvent]):
    """The clock of a domain, which a session follows. ``Session.attach_clock`` returns it.

    >>> async with session.attach_clock("simulation") as clock:
    ...     now = clock.read().logical_time_at()
    ...     await clock.sleep_until(now + 200_000_000)
    True

    Iterate it to hear of its changes: it yields ClockTick, ClockChanged, ClockGap, and ClockEnded at the end.
    """

    _over = "the session follows the clock no longer; attach it again"

    def __init__(self, session: Session, domain: str, pointer: CData) -> None:
        self._session = session
        self._pointer = pointer
        self._events = Source("nx_clock_event", lib.nx_clock_event_release)
        # Prepared now, because another library can only address the selected domain.
        self._detach = session._prepare("DETACH DOMAIN CLOCK;", domain)
        self.domain = domain

    def __repr__(self) -> str:
        return f"<Clock of {printable_name(self.domain)}>"

    async def __aenter__(self) -> Clock:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        if kind is None:  # Closing asks the server, which may be what failed.
            await self.close()

    def read(self) -> ClockReading:
        """The clock as the session knows it now. Never waits. Raises ClosedError when the session follows it no longer."""
        reading = read_clock(self._session._handle, self.domain)
        if reading is None:
            raise ClosedError(self._over)
        return reading

    async def sleep_until(
        self, target: int | datetime, *, timeout: float | None = None, cancel: Cancel | None = None
    ) -> bool:
        """Sleeps until domain time ``target`` by the clock as it is now: see ``ClockReading.sleep_until``."""
        return await self.read().sleep_until(target, timeout=timeout, cancel=cancel)

    async def close(self, *, timeout: float | None = None, cancel: Cancel | None = None) -> None:
        """Stops following the clock, which ends every Clock of the domain in this session. Closing again does nothing."""
        if not self._session.closed and read_clock(self._session._handle, self.domain) is not None:
            await self._detach.run(timeout=timeout, cancel=cancel)

    async def _wait(self, limit: Limit) -> ClockEvent | None:
        event = await self._events.next(
            of_session(self._session._handle, lib.nxx_clock_next, self._pointer), limit
        )
        return None if event is None else read_clock_event(event)
