"""A session's single stream of clock events, sorted by domain."""

from __future__ import annotations

import threading
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

from nervix_ffi._adapter.calls import (
    check_token,
    read_through_outages,
)
from nervix_ffi._native.library import (
    official,
)
from nervix_ffi._native.marshal import call_with_outputs, check
from nervix_ffi._native.owner import Owner, adopt
from nervix_ffi.enums import ClockEventKind
from nervix_ffi.errors import (
    Error,
)

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData


@dataclass(eq=False)
class Attachment:
    """A domain's clock, from ATTACH until it is detached or ends."""

    domain: bytes
    ended: bool = False
    #: Whether a DETACH has no outcome yet. No event reports that it took effect.
    detaching: bool = False
    interrupted: bool = False
    interruptions: int = 0
    #: The keys of its Clock objects. Without any, its events go to ``next_clock_event``.
    readers: set[int] = field(default_factory=set)


class ClockEvents:
    """The unread clock events of a session, and what they imply for each attachment.

    One thread at a time reads the library's stream and stores each event for its recipient. That
    is a caller of ``next_clock_event`` until a Clock or a sleep starts a background thread. Polling
    would not do, because the official library only reconnects while a call waits.
    """

    def __init__(self, session: CData) -> None:
        self._session = session
        self._attachments: dict[bytes, Attachment] = {}
        #: The newest unread event of each kind, in order of arrival.
        self._events: dict[tuple[Attachment, int], CData] = {}
        self._error: Error | None = None
        #: Whether a thread is reading the library's stream.
        self._reading = False
        #: The token of the background thread, once it has started.
        self._token: CData | None = None
        #: Guards this object and its attachments, and is notified when they change.
        self.changed = threading.Condition()

    def read(self, domain: bytes) -> CData | None:
        """Return a reading of a domain's clock, or None if it is not attached."""
        out = Owner("nx_domain_clock", official.nx_domain_clock_release)
        check(official.nx_session_domain_clock(self._session, domain, len(domain), out.address))
        return out.pointer if out else None

    def attachment(self, domain: bytes) -> Attachment:
        """Return a domain's current attachment, creating it if necessary."""
        return self._attachments.setdefault(domain, Attachment(domain))

    def detach(self, domain: bytes) -> None:
        """End a domain's attachment, and discard its events."""
        with self.changed:
            attachment = self._attachments.pop(domain, Attachment(domain))
            attachment.ended = True
            for kind in ClockEventKind:
                self._events.pop((attachment, kind), None)
            self.changed.notify_all()

    def finish_detaching(self) -> None:
        """End the attachments whose interrupted DETACH has taken effect."""
        with self.changed:
            for domain, attachment in list(self._attachments.items()):
                if attachment.detaching and self.read(domain) is None:
                    self.detach(domain)

    def start(self) -> None:
        """Start the background thread, unless the stream has a reader."""
        with self.changed:
            if not self._reading:
                self._token = adopt(official.nx_cancel_new(), official.nx_cancel_free)
                follow = partial(self._follow, self._token)
                threading.Thread(target=follow, name="nervix-clocks", daemon=True).start()
                self._reading = True

    def stop(self) -> None:
        """End the background thread."""
        if self._token is not None:
            official.nx_cancel_trigger(self._token)

    def wait(self, seconds: float) -> None:
        """Wait for an event. The caller holds ``changed``."""
        error, self._error = self._error, None
        if error is not None:
            raise error
        self.start()
        self.changed.wait(seconds)

    def next(self, wanted: Attachment | None, token: CData) -> CData | None:
        """Take the next event of one attachment, or of any that has no Clock object.

        Returns None once ``wanted`` has ended.
        """
        while True:
            with self.changed:
                seconds = check_token(token)
                self.finish_detaching()
                if (event := self._take(wanted)) is not None or (wanted and wanted.ended):
                    return event
                if wanted or self._reading:
                    self.wait(seconds)
                    continue
                self._reading = True
            try:
                self._receive(token)
            finally:
                self._stop_reading()

    def _take(self, wanted: Attachment | None) -> CData | None:
        for attachment, kind in self._events:
            if attachment is wanted or (wanted is None and not attachment.readers):
                return self._events.pop((attachment, kind))
        return None

    def _follow(self, token: CData) -> None:
        try:
            while True:
                self._receive(token)
        except Error as error:
            # The traceback would keep the session alive.
            self._stop_reading(error.with_traceback(None))

    def _stop_reading(self, error: Error | None = None) -> None:
        with self.changed:
            self._reading, self._error = False, error
            self.changed.notify_all()

    def _receive(self, token: CData) -> None:
        out = Owner("nx_clock_event", official.nx_clock_event_release)
        read = official.nx_session_next_clock_event
        check(read_through_outages(read, self._session, token, out.address))
        with self.changed:
            self._store(out.pointer)
            self.changed.notify_all()

    def _store(self, event: CData) -> None:
        (domain,) = call_with_outputs(official.nx_clock_event_domain, event, out="bytes")
        kind = official.nx_clock_event_kind_of(event)
        detached = domain not in self._attachments and self.read(domain) is None
        if detached and kind == ClockEventKind.TICK:
            return
        attachment = self.attachment(domain)
        if kind == ClockEventKind.ENDED:
            self._attachments.pop(domain).ended = True
        elif kind == ClockEventKind.INTERRUPTED:
            attachment.interrupted = True
            attachment.interruptions += 1
        elif kind == ClockEventKind.STATE:
            attachment.interrupted = False
        for superseded in (kind, ClockEventKind.TICK):
            self._events.pop((attachment, superseded), None)
        self._events[attachment, kind] = event
