"""The events that a subscription has taken from the library but not yet returned."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from nervix_ffi._data.batch import Batch
from nervix_ffi._data.model_reader import model_reader
from nervix_ffi._data.schema import Schema
from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import check
from nervix_ffi._native.owner import Owner
from nervix_ffi._results.events import SchemaCache, join_events
from nervix_ffi.enums import EventKind

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: Small events are decoded together, which is much faster, up to this many rows.
MAX_DECODED_ROWS = 1000


class EventQueue:
    """A thread-safe queue that can be read by event or by row, in any mix. It never waits."""

    def __init__(self, subscription: CData, schemas: SchemaCache) -> None:
        self._subscription, self._schemas = subscription, schemas
        self._lock = threading.RLock()
        self._events: deque[CData] = deque()
        #: Kept between calls, so that an event survives a KeyboardInterrupt during its transfer.
        self._incoming = Owner("nx_event", lib.nx_event_release)
        #: Decoded events, which precede ``_events``, their unread rows, and how they were decoded.
        self._decoded: list[CData] = []
        self._rows: deque[dict[str, Any]] = deque()
        self._datetimes = False
        self._model: Any = None
        self._to_model: Callable[[dict[str, Any]], Any] | None = None
        #: The schema of the rows that ``decode`` saw last.
        self.schema: Schema | None = None
        self._read_ahead = 1

    def clear(self) -> None:
        with self._lock:
            self._events.clear()
            self._decoded, self._rows = [], deque()

    def push(self, event: CData) -> None:
        """Append an event that a waiting call received."""
        with self._lock:
            self._events.append(event)

    def put_back(self, events: list[CData], rows: int) -> None:
        """Return the last ``rows`` rows of some row events to the front."""
        restored = []
        for event in reversed(events):
            if rows <= 0:
                break
            rows -= lib.nx_event_row_count(event)
            if rows < 0:
                rest = Owner("nx_event", lib.nx_event_release)
                check(lib.nxx_event_skip_rows(event, -rows, rest.address))
                event = rest.pointer
            restored.append(event)
        with self._lock:
            if events is self._decoded:
                self._decoded, self._rows = [], deque()
            self._events.extendleft(restored)

    def pop_event(self, *, fetch: bool = True) -> CData | None:
        """Return the next event. Without ``fetch``, only one that was already fetched."""
        with self._lock:
            self._undo_decoding()
            return self._events.popleft() if self._events or (fetch and self._fetch()) else None

    def pop_row(self, model: Any, datetimes: bool) -> Any:
        """Return the next row if ``decode`` has prepared it, or else None."""
        with self._lock:
            if not self._rows or model is not self._model or datetimes != self._datetimes:
                return None
            row, to_model = self._rows.popleft(), self._to_model
        # One row at a time, so that a value which the model refuses does not block the others.
        return row if to_model is None else to_model(row)

    def decode(self, model: Any, datetimes: bool) -> bool:
        """Decode the row events at the front, and return whether there were any."""
        with self._lock:
            self._undo_decoding()
            events: list[CData] = []
            count = 0
            while count < self._read_ahead and (len(events) < len(self._events) or self._fetch()):
                event = self._events[len(events)]
                if lib.nx_event_kind_of(event) != EventKind.ROWS:
                    break
                events.append(event)
                count += lib.nx_event_row_count(event)
            if not events:
                return False
            batch, joined = join_events(events)
            schema = self.schema = self._schemas.read(lib.nx_batch_schema, batch)
            to_model = None if model is None else model_reader(model, schema.fields, True)
            rows = deque(Batch(schema, batch).rows(datetimes=datetimes))
            later = deque(list(self._events)[joined:])
            # No call separates these assignments, so a signal handler cannot run between them.
            self._decoded, self._rows, self._events = events[:joined], rows, later
            self._datetimes, self._model, self._to_model = datetimes, model, to_model
            self._read_ahead = min(2 * self._read_ahead, MAX_DECODED_ROWS)
            return True

    def _undo_decoding(self) -> None:
        if self._rows:
            self.put_back(self._decoded, len(self._rows))
            self._read_ahead = 1

    def _fetch(self) -> bool:
        incoming = self._incoming
        if not incoming and not lib.nxx_subscription_try_next(self._subscription, incoming.address):
            return False
        self._incoming = Owner("nx_event", lib.nx_event_release)
        self._events.append(incoming.pointer)
        return True
