"""A session's single stream of clock events, which its one Clock and its sleeps share."""

from __future__ import annotations

import math
import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from nervix_ffi._adapter.calls import Sleeper, check_token, read_through_outages, start_reader
from nervix_ffi._native.library import CData, official
from nervix_ffi._native.marshal import NULL, call_with_outputs, check
from nervix_ffi._native.owner import Owner, adopt
from nervix_ffi._native.waker import Waiters
from nervix_ffi.enums import ClockEventKind
from nervix_ffi.errors import Error

#: How often to check whether an interrupted DETACH has taken effect, which no event reports.
DETACH_POLL_S = 0.05


@dataclass(eq=False)
class Reader:
    """A Clock object."""

    domain: bytes
    #: Whether its domain's clock was detached, or ended by the server.
    ended: bool = False
    #: The event that ended it, until it is read.
    last_event: CData | None = None
    released: bool = False


class ClockEvents:
    """The unread clock events of a session, and what they imply.

    One thread at a time reads the library's stream. That is a caller of ``next_clock_event``, until
    a Clock or a sleep starts a background thread. Polling would not do, because the official
    library only reconnects while a call waits.
    """

    def __init__(self, session: CData, trigger_at_close: Callable[[CData], None]) -> None:
        self._session = session
        self._trigger_at_close = trigger_at_close
        #: The newest unread event of each domain and kind, in order of arrival.
        self._events: dict[tuple[bytes, int], CData] = {}
        #: The domains that have had an event since they were last detached.
        self._seen: set[bytes] = set()
        self._error: Error | None = None
        self._is_reading = False
        #: The open Clock. The events of other domains go to ``next_clock_event``.
        self.reader: Reader | None = None
        #: The Clock that last took the event that ended it.
        self._ended_reader: Reader | None = None
        #: The domains whose DETACH has no outcome yet.
        self.detaching: set[bytes] = set()
        self.interrupted: set[bytes] = set()
        self.interruptions: Counter[bytes] = Counter()
        #: Never taken on the main thread, where a signal handler's call would wait for it.
        self.lock = threading.RLock()
        self.waiters = Waiters()

    def read(self, domain: bytes) -> CData | None:
        """Return a reading of a domain's clock, or None if it is not attached."""
        out = Owner("nx_domain_clock", official.nx_domain_clock_release)
        check(official.nx_session_domain_clock(self._session, domain, len(domain), out.address))
        return out.pointer if out else None

    def detach(self, domain: bytes, run: Callable[[], bool]) -> bool:
        """Run a DETACH. If that is interrupted, readers watch for its effect."""
        self.detaching.add(domain)
        self.waiters.wake()
        completed = run()
        self.finish_detaching()
        self.detaching.discard(domain)
        return completed

    def finish_detaching(self) -> None:
        """Forget the clocks whose DETACH has taken effect."""
        with self.lock:
            for domain in list(self.detaching):
                if self.read(domain) is None:
                    self.detaching.discard(domain)
                    self._forget(domain)

    def start(self) -> None:
        """Make sure that the stream has a reader. Raises the error that ended the last one."""
        with self.lock:
            error = self._error
            self._error = None
            if error is not None:
                raise error
            if not self._is_reading:
                token = adopt(official.nx_cancel_new(), official.nx_cancel_free)
                self._trigger_at_close(token)
                start_reader("nervix-clocks", self._follow, token)
                self._is_reading = True

    def next(self, reader: Reader | None, token: CData, out: CData) -> None:
        """Take the next event of a Clock, or else of any other domain. NULL ends a Clock."""
        with Sleeper(token, self.waiters) as sleeper:
            while True:
                check_token(token)
                with self.lock:
                    self.finish_detaching()
                    if (event := self._take(reader)) is not None:
                        out[0] = official.nx_clock_event_retain(event)
                    if event is not None or (reader and reader.ended):
                        return
                    reads_itself = not (reader or self._is_reading or self._error)
                    if reads_itself:
                        self._is_reading = True
                    else:
                        self.start()
                if not reads_itself:
                    self.sleep(sleeper)
                    continue
                try:
                    self._receive(token)
                finally:
                    self._stop_reading(None)

    def unread(self, event: CData) -> CData:
        """Put an event that was taken first in line, unless a newer one has replaced it."""
        domain, kind = key = _key_of(event)
        with self.lock:
            if domain in self._seen:
                if key not in self._events:
                    self._events = {key: event, **self._events}
            elif kind == ClockEventKind.ENDED and self._ended_reader is not None:
                self._ended_reader.last_event = event
        self.waiters.wake()
        return NULL

    def sleep(self, sleeper: Sleeper, seconds: float = math.inf) -> None:
        """Wait for an event, or for a DETACH to take effect."""
        sleeper.sleep(min(seconds, DETACH_POLL_S) if self.detaching else seconds)

    def _take(self, reader: Reader | None) -> CData | None:
        if reader is not None and reader.ended:
            event = reader.last_event
            reader.last_event = None
            self._ended_reader = reader
            return event
        for domain, kind in self._events:
            if self._reader_of(domain) is reader:
                return self._events.pop((domain, kind))
        return None

    def _reader_of(self, domain: bytes) -> Reader | None:
        reader = self.reader
        return reader if reader and reader.domain == domain and not reader.released else None

    def _forget(self, domain: bytes) -> None:
        for kind in ClockEventKind:
            self._events.pop((domain, kind), None)
        self._seen.discard(domain)
        self.interrupted.discard(domain)
        if reader := self._reader_of(domain):
            reader.ended = True
            self.reader = None
        self.waiters.wake()

    def _follow(self, token: CData) -> None:
        try:
            while True:
                self._receive(token)
        except Error as error:
            # The traceback would keep the session alive.
            self._stop_reading(error.with_traceback(None))

    def _stop_reading(self, error: Error | None) -> None:
        with self.lock:
            self._is_reading = False
            self._error = error
        self.waiters.wake()

    def _receive(self, token: CData) -> None:
        out = Owner("nx_clock_event", official.nx_clock_event_release)
        read = official.nx_session_next_clock_event
        read_through_outages(read, self._session, token, out.address)
        with self.lock:
            self._store(out.pointer)
        self.waiters.wake()

    def _store(self, event: CData) -> None:
        domain, kind = _key_of(event)
        if kind == ClockEventKind.TICK and domain not in self._seen and self.read(domain) is None:
            return  # It was on its way when the clock was detached.
        self._seen.add(domain)
        if kind == ClockEventKind.ENDED and (reader := self._reader_of(domain)):
            reader.last_event = event
            self._forget(domain)
            return
        if kind == ClockEventKind.INTERRUPTED:
            self.interrupted.add(domain)
            self.interruptions[domain] += 1
        elif kind in (ClockEventKind.STATE, ClockEventKind.ENDED):
            self.interrupted.discard(domain)
        for superseded in (kind, ClockEventKind.TICK):
            self._events.pop((domain, superseded), None)
        self._events[domain, kind] = event


def _key_of(event: CData) -> tuple[bytes, int]:
    (domain,) = call_with_outputs(official.nx_clock_event_domain, event, out="bytes")
    return domain, official.nx_clock_event_kind_of(event)
