"""Domain clocks: readings, events and sleeping in domain time."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import datetime, timedelta

from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.marshal import call_with_outputs, check
from nervix_ffi._native.owner import Owner
from nervix_ffi._results.clock_events import (
    TICK,
    ClockEvent,
    Pacing,
    make_tick,
    read_clock_event,
    read_pacing,
)
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.text import printable_name
from nervix_ffi._util.times import Duration, Timestamp
from nervix_ffi.aio._execution import Execution
from nervix_ffi.aio._stream import Stream, receive
from nervix_ffi.aio._wait import wait
from nervix_ffi.enums import ClockState
from nervix_ffi.errors import (
    CancelledError,
    ClosedError,
    CommandFailed,
    DeadlineError,
    Error,
    InvalidArgumentError,
)

#: 11 days after the epoch. A smaller timestamp was probably given in seconds or milliseconds.
_MIN_PLAUSIBLE_NS = 10**15


def _or_now(utc: int | datetime | None) -> int:
    return time.time_ns() if utc is None else Timestamp(utc)


class ClockReading:
    """An immutable snapshot of a domain's clock (Client manual, B-11).

    >>> async with session.attach_clock("simulation") as clock:
    ...     reading = clock.read()
    >>> reading.state.name, reading.pacing.time_rate
    ('PACED', 1.0)
    >>> reading.wall_duration_until(reading.logical_time_at())
    <Duration 0:00:00>

    Timestamp arguments are timezone-aware datetimes or nanoseconds since the Unix epoch. Take a new
    reading after a ClockChanged or a ClockGap.

    Attributes:
        domain: The domain's name.
        generation: Increases each time the domain starts.
        state: Whether the clock is stopped, uninstalled, unpaced or paced.
        pacing: The parameters of a paced clock, otherwise None.
        tick: The newest tick, or None before the first one.
    """

    def __init__(self, session: Handle, pointer: CData) -> None:
        self._session = session
        self._pointer = pointer
        self._read_at = time.time_ns()
        self.domain: str = call_with_outputs(lib.nx_domain_clock_domain, pointer, out="text")[0]
        self.generation = int(lib.nx_domain_clock_generation(pointer))
        self.state = enum_or_int(ClockState, lib.nx_domain_clock_state(pointer))
        self.pacing: Pacing | None = None
        if self.state == ClockState.PACED:
            self.pacing = read_pacing(lib.nx_domain_clock_paced, pointer)
        tick = call_with_outputs(lib.nx_domain_clock_tick, pointer, out=TICK)
        self.tick = make_tick(self.domain, self.generation, *tick) if tick else None

    def __repr__(self) -> str:
        when = ""
        with suppress(Error):  # A stopped clock has no time.
            when = f" {self.logical_time_at(self._read_at).to_datetime()}"
        domain = printable_name(self.domain)
        return f"<ClockReading {domain} generation={self.generation} {self.state}{when}>"

    def logical_time_at(self, utc: int | datetime | None = None) -> Timestamp:
        """Convert wall-clock time to domain time.

        Args:
            utc: A wall-clock timestamp. Defaults to now.

        Returns:
            The domain time.

        Raises:
            TypeMismatchError: The clock is stopped or not installed.
        """
        (logical,) = call_with_outputs(
            lib.nx_domain_clock_logical_time_at, self._pointer, _or_now(utc), out="int64_t"
        )
        return Timestamp(logical)

    def wall_duration_until(
        self, target: int | datetime, *, utc: int | datetime | None = None
    ) -> Duration:
        """Compute the wall-clock time from `utc` until a domain time.

        Args:
            target: The domain time.
            utc: A wall-clock timestamp. Defaults to now.

        Returns:
            The time to wait, or 0 if `target` has passed.

        Raises:
            TypeMismatchError: The clock is stopped or not installed.
        """
        timestamps = _or_now(utc), Timestamp(target)
        (duration,) = call_with_outputs(
            lib.nx_domain_clock_wall_duration_until, self._pointer, *timestamps, out="uint64_t"
        )
        return Duration(duration)

    def admission_window(
        self, utc: int | datetime | None = None
    ) -> tuple[Timestamp, Timestamp] | None:
        """Compute the range of ticks that admit events.

        Args:
            utc: A wall-clock timestamp. Defaults to now.

        Returns:
            The domain times of the earliest and the latest tick. None for an unpaced clock, which
            admits every event.

        Raises:
            TypeMismatchError: The clock is stopped or not installed.
        """
        now = _or_now(utc)
        out = "bool int64_t int64_t"
        has_window, earliest, latest = call_with_outputs(
            lib.nx_domain_clock_admission_window, self._pointer, now, out=out
        )
        return (Timestamp(earliest), Timestamp(latest)) if has_window else None

    def admits(self, event: int | datetime, *, utc: int | datetime | None = None) -> bool:
        """Check an event's timestamp against the admission window.

        Args:
            event: The event's domain time.
            utc: A wall-clock timestamp. Defaults to now.

        Returns:
            Whether the domain admits the event at `utc`.

        Raises:
            TypeMismatchError: The clock is stopped or not installed.
        """
        timestamps = _or_now(utc), Timestamp(event)
        (admitted,) = call_with_outputs(
            lib.nx_domain_clock_admits, self._pointer, *timestamps, out="bool"
        )
        return bool(admitted)

    async def sleep_until(
        self,
        target: int | datetime,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> bool:
        """Sleep until a domain time, as long as this reading stays valid.

        Args:
            target: The domain time to wake up at.
            timeout: Seconds to wait, or None for no limit.
            cancel: A token that ends the wait.

        Returns:
            True once `target` is reached. False as soon as the clock changes or the connection
            is lost: read the clock again and recompute the target.

        Raises:
            DeadlineError: The timeout expired.
            TypeMismatchError: The clock is stopped or not installed.
        """
        reached = ffi.new("bool *")
        timestamp = Timestamp(target)
        if 0 < timestamp < _MIN_PLAUSIBLE_NS < self.logical_time_at():
            raise InvalidArgumentError(
                f"{timestamp} is in January 1970; pass a datetime or nanoseconds"
            )
        call = self._pointer, timestamp, TOKEN, reached
        await wait(self._session, lib.nxx_session_sleep_until, Deadline(timeout, cancel), *call)
        return bool(reached[0])


class Clock(Stream[ClockEvent]):
    """An attached domain clock, returned by ``Session.attach_clock`` (guide: "Clocks").

    >>> async with session.attach_clock("simulation") as clock:
    ...     await clock.sleep_until(clock.now() + 200_000_000)
    True

    Iterating it yields ClockTick, ClockChanged and ClockGap events, and ClockEnded if the server
    ends the attachment.

    Attributes:
        domain: The name of the domain.
    """

    _closed_message = "the clock is no longer attached; attach it again"

    def __init__(self, session: Handle, domain: str, pointer: CData, detach: Execution) -> None:
        self._session = session
        self._pointer = pointer
        self._detach = detach
        self.domain = domain

    def __repr__(self) -> str:
        return f"<Clock of {printable_name(self.domain)}>"

    async def __aenter__(self) -> Clock:
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        if kind is None:
            await self.close()
        else:  # Do not wait for the server, which may be what failed.
            self._detach_later()

    def read(self) -> ClockReading:
        """Take a snapshot of the clock without waiting.

        Returns:
            The newest state that the session has received.

        Raises:
            ClosedError: The clock is no longer attached.
        """
        _session = self._session.pointer  # Must outlive the call, even if another thread closes it.
        out = Owner("nx_domain_clock", lib.nx_domain_clock_release)
        check(lib.nxx_clock_read(self._pointer, out.address))
        if not out:
            raise ClosedError(self._closed_message)
        return ClockReading(self._session, out.pointer)

    def now(self) -> Timestamp:
        """Return the domain's current time without waiting.

        While the session is disconnected, this extrapolates from the last state that it received.

        Raises:
            ClosedError: The clock is no longer attached.
            TypeMismatchError: The clock is stopped or not installed.
        """
        return self.read().logical_time_at()

    async def sleep(
        self,
        duration: Duration | timedelta,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> bool:
        """Sleep for a span of domain time.

        Args:
            duration: How far the domain's clock must advance. A bare number is refused, because
                `time.sleep` takes seconds and the other methods take nanoseconds.
            timeout: Seconds of wall-clock time to wait, or None for no limit.
            cancel: A token that ends the wait.

        Returns:
            True once the time has passed. False as soon as the clock changes or the connection
            is lost.

        Raises:
            DeadlineError: The timeout expired.
            TypeMismatchError: The clock is stopped or not installed.
        """
        if not isinstance(duration, (Duration, timedelta)):
            raise TypeError(f"pass a timedelta or a Duration, not {type(duration).__name__}")
        reading = self.read()
        target = reading.logical_time_at() + duration
        return await reading.sleep_until(target, timeout=timeout, cancel=cancel)

    async def sleep_until(
        self,
        target: int | datetime,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> bool:
        """Sleep until a domain time, using the current reading.

        Args:
            target: The domain time to wake up at.
            timeout: Seconds to wait, or None for no limit.
            cancel: A token that ends the wait.

        Returns:
            True once `target` is reached. False as soon as the clock changes or the connection
            is lost: read the clock again and recompute the target.

        Raises:
            DeadlineError: The timeout expired.
            TypeMismatchError: The clock is stopped or not installed.
        """
        return await self.read().sleep_until(target, timeout=timeout, cancel=cancel)

    async def close(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> None:
        """Detach the clock, which ends every Clock of this domain in the session. Idempotent.

        Args:
            timeout: Seconds to wait, or None for no limit.
            cancel: A token that ends the wait.

        Raises:
            CommandFailed: A transaction is open (Client manual, L-3).
            DeadlineError: The timeout expired. It is safe to close the clock again.
        """
        try:
            if self._is_attached():
                await self._detach.run(timeout=timeout, cancel=cancel)
        except CommandFailed:
            if self._is_attached():  # Otherwise a concurrent detach came first.
                raise
        except (DeadlineError, CancelledError) as error:
            self._detach_later()
            # Without the execution: running it again could detach a later attachment.
            kind = DeadlineError if isinstance(error, DeadlineError) else CancelledError
            raise kind("the detach is unconfirmed; close again to wait for it") from None
        except BaseException:
            self._detach_later()
            raise

    def _is_attached(self) -> bool:
        try:
            self.read()
        except ClosedError:
            return False
        return True

    def _detach_later(self) -> None:
        """Detach in the background, unless another Clock follows the same domain."""
        if self._is_attached():
            lib.nxx_execution_close_source(self._detach._pointer)

    async def _wait(self, deadline: Deadline) -> ClockEvent | None:
        def read(_session: CData, *arguments: CData) -> CData:
            return lib.nxx_clock_next(self._pointer, *arguments)

        # It waits on the session, whose closing then ends the wait.
        return await receive(self._session, read, "nx_clock_event", deadline, read_clock_event)
