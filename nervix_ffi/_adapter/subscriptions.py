"""A session's one Subscription, on top of the session's events.

A thread reads them, because the official library holds few events and reconnects only in a call.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from nervix_ffi._adapter.calls import Sleeper, start_reader, trigger_on_release, wait
from nervix_ffi._adapter.executions import Execution
from nervix_ffi._adapter.routing import check_process, is_inherited
from nervix_ffi._adapter.sessions import (
    Feed,
    SessionState,
    is_open,
    session_state,
    sharing_error,
    trigger_at_close,
)
from nervix_ffi._data.column import Column
from nervix_ffi._native.deadline import NO_DEADLINE
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import CData, ffi, official
from nervix_ffi._native.marshal import NULL, call_with_outputs
from nervix_ffi._native.owner import Owner
from nervix_ffi._results import events
from nervix_ffi._results.cursor import Cursor, DecodedRows
from nervix_ffi.enums import EventKind, Part
from nervix_ffi.errors import (
    ClosedError,
    ConnectError,
    Error,
    SubscriptionEndedError,
    TransportError,
    UncertainError,
)

#: As in the bundled library. Beyond it the subscription ends: pausing could lose the overflow.
MAX_UNREAD_BYTES = 32 << 20
EVENT_OVERHEAD_BYTES = 512

#: How often the thread tries to subscribe again after an overflow.
POLL_INTERVAL_S = 0.05

#: A BEGIN whose outcome has not arrived yet can cause a few refusals of that attempt.
MAX_REFUSALS = 20


@dataclass(eq=False, repr=False)
class _Link:
    """An event in a linked list, which needs no lock: only the thread appends."""

    #: The positions that it covers, and the bytes of all events up to it.
    start: int = 0
    end: int = 0
    total_bytes: int = 0
    event: CData = NULL
    next: _Link | None = None


@dataclass(eq=False)
class _Queue:
    #: Not after the first unread event.
    first: _Link
    last: _Link
    #: The message of the error that ended the thread.
    error: str | None = None


class EmulatedCursor(Cursor):
    """Only the first unread position can be peeked."""

    def _open(self, session: Handle, name: str, generation: int) -> CData:
        self._session = ffi.cast("nx_session *", session.pointer)
        self._position = 0
        #: Holds the position. The reader that removes it is the one that advances.
        self._turn = {0: None}
        self._is_closed = False
        self._feed = Feed(name, weakref.ref(self))
        self._trigger = trigger_on_release(self._feed.token)
        self._queue = _Queue(start := _Link(), start)
        wait(session, self._start, NO_DEADLINE, TOKEN)
        return NULL

    def _start(self, session: CData, token: CData) -> CData:
        state = session_state(session)
        with state.exclusively(token):
            command = state.subscriptions.get(self._feed.name)
            if command is None:
                raise ClosedError("the subscription has ended; subscribe again")
            is_taken = state.feed is not None and not state.feed.has_stopped
            if is_taken or state.event_readers or len(state.subscriptions) > 1:
                raise sharing_error("other subscriptions and next_event()")
            create = state.prepare(command.query, command.domain)  # For after an overflow.
            trigger_at_close(session, "feed", self._feed.token)
            start_reader("nervix-events", _follow, state, create, self._feed, self._queue)
            state.feed = self._feed
        return NULL

    def position(self) -> int:
        check_process(self._session)
        return self._position

    def _find(self, position: int) -> _Link | None:
        link = self._queue.first
        while link.end <= position and link.next is not None:
            link = self._queue.first = link.next
        return link if link.start <= position < link.end and not self._is_closed else None

    def peek(self, position: int) -> events.Event | None:
        if (link := self._find(position)) is None:
            return None
        event = events.read_event(link.event, self.schemas, self._schema)
        if isinstance(event, events.Rows) and position > link.start:
            return _LaterRows(event, position - link.start)
        return event

    def peek_rows(self, position: int, count: int) -> events.Rows | None:
        link = self._find(position)
        if link is None or official.nx_event_kind_of(link.event) != EventKind.ROWS:
            return None
        rows = self.peek(position)
        return rows if isinstance(rows, events.Rows) else None

    def advance(self, position: int, count: int) -> bool:
        if self._is_closed:
            return False
        # No call separates these lines, so neither can a signal handler.
        try:
            del self._turn[position]
        except KeyError:
            return False
        self._position = position + count
        self._turn[position + count] = None
        return True

    def wait(self, session: CData, position: int, token: CData, arrived: CData) -> CData:
        check_process(session)
        queue = self._queue
        with Sleeper(token, self._feed.waiters) as sleeper:
            while not (self._is_closed or self._feed.has_stopped or position < queue.last.end):
                sleeper.sleep()
        if not self._is_closed:
            arrived[0] = position < queue.last.end
            if not arrived[0] and queue.error is not None:
                raise SubscriptionEndedError(f"the subscription ended: {queue.error}")
        return NULL

    def close(self) -> None:
        self._is_closed = True
        if not is_inherited(self._session):
            self._feed.close()
            self._feed.waiters.wake()
            self._queue.first = self._queue.last

    def iterate(self, decode: Callable[[], DecodedRows | None]) -> Iterator[Any]:
        return _RowIterator(self, decode)


class _RowIterator(Iterator[Any]):
    """Follows ``row_iterator.c``, which can only call the bundled library."""

    def __init__(self, cursor: Cursor, decode: Callable[[], DecodedRows | None]) -> None:
        self._cursor = cursor
        self._decode = decode
        self._decoded: DecodedRows | None = None

    def __next__(self) -> Any:
        decoded = self._decoded
        while True:
            position = self._cursor.position()
            if decoded is not None and decoded.has_row(position):
                row = decoded.rows[position - decoded.start]
                try:
                    row = row if decoded.to_model is None else decoded.to_model(row.copy())
                except Exception:  # A row that the model refuses must not block the others.
                    self._cursor.advance(position, 1)
                    raise
                if self._cursor.advance(position, 1):
                    return row
            if (decoded := self._decode()) is None:
                raise StopIteration
            self._decoded = decoded


class _LaterRows(events.Rows):
    """An event without the rows that ``rows()`` has already returned."""

    def __init__(self, whole: events.Rows, skipped: int) -> None:
        count = len(whole) - skipped
        super().__init__(whole.subscription, whole.generation, count, whole._event, whole._schemas)
        self._whole = whole
        self._skipped = skipped

    def _column(self, index: int, part: Part) -> Column:
        column = self._whole._column(index, part)
        if part != Part.ROWS:
            return column
        states = column.states[self._skipped :]
        if not column.offsets:
            return replace(column, states=states, values=column.values[self._skipped :])
        ends = column.offsets[0][self._skipped :]
        rebased = ffi.buffer(ffi.new("uint64_t[]", [end - ends[0] for end in ends]))[:]
        offsets = {0: memoryview(rebased).cast("Q")}
        return replace(column, states=states, values=column.values[ends[0] :], offsets=offsets)


def _follow(state: SessionState, create: Execution, feed: Feed, queue: _Queue) -> None:
    try:
        while feed.is_open and is_open(state.pointer):
            if queue.last.total_bytes - queue.first.total_bytes > MAX_UNREAD_BYTES:
                raise Error(f"over {MAX_UNREAD_BYTES >> 20} MiB were unread; subscribe again")
            if (kind := _receive(state, feed, queue)) == EventKind.CONSUMER_OVERFLOW:
                _resubscribe(state, create, feed)
            elif kind == EventKind.ENDED:
                break
    except Error as error:
        if feed.is_open:
            queue.error = str(error)
    finally:
        state.abandon_subscription(feed.name)
        feed.has_stopped = True
        feed.waiters.wake()
        state.clean_up_later()


def _receive(state: SessionState, feed: Feed, queue: _Queue) -> int | None:
    """Queue the next event, and return its kind."""
    out = Owner("nx_event", official.nx_event_release)
    if state.read_event(feed.token, out.address) != feed.name:
        return None
    event = out.pointer
    kind: int = official.nx_event_kind_of(event)
    count = 1
    size = 0
    if kind == EventKind.ROWS:
        count = official.nx_event_row_count(event)
        _, size = call_with_outputs(official.nx_event_frame, event, out="uint8_t* size_t")
    last = queue.last
    link = _Link(last.end, last.end + count, last.total_bytes + size + EVENT_OVERHEAD_BYTES, event)
    last.next = queue.last = link
    feed.waiters.wake()
    return kind


def _resubscribe(state: SessionState, create: Execution, feed: Feed) -> None:
    """Restart the delivery that an overflow has ended."""
    refusals = 0
    while feed.is_open and is_open(state.pointer):
        with suppress(ConnectError, TransportError, UncertainError):
            if not state.transaction.is_open(feed.token):  # It would refuse both statements (L-3).
                Execution(state.pointer, f"DELETE SUBSCRIPTION {create.name};").run(feed.token)
                if create.run(feed.token):
                    return
                refusals += 1
        if refusals == MAX_REFUSALS:
            raise Error("it overflowed, and cannot reopen")
        time.sleep(POLL_INTERVAL_S)
