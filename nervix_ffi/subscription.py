# Made by `python tools/make_sync.py` from aio/subscription.py. Do not edit.
"""Subscriptions: reading the rows of a relay as they pass."""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from nervix_ffi._handle import Handle
from nervix_ffi._library import lib
from nervix_ffi._native import NULL, Out, check, encode
from nervix_ffi._stream import Source, Stream, of_session
from nervix_ffi._text import printable_name
from nervix_ffi.arrow import frame_of, import_pyarrow
from nervix_ffi.batch import Batch, arrow_schema
from nervix_ffi.cancel import SHORTEST_WAIT, Cancel, Limit
from nervix_ffi.enums import EventKind
from nervix_ffi.errors import DeadlineError, InvalidArgumentError
from nervix_ffi.events import Event, SchemaCache, join, read_event
from nervix_ffi.schema import Schema
from nervix_ffi.values import Value

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

    from nervix_ffi._ffi import CData


#: ``rows`` joins small events, at most until they have this many rows.
ENOUGH_ROWS = 1000


class Subscription(Stream[Event]):
    """The rows of a relay as they pass. ``Session.subscribe`` returns it.

    >>> with session.subscribe("sales") as sales:
    ...     for row in sales.rows():
    ...         print(row["item"])
    ...         break
    lamp

    Iterate the subscription itself to get events. An event has rows, or says why there are none:

    >>> with session.subscribe("sales") as sales:
    ...     for event in sales:
    ...         if isinstance(event, nervix_ffi.Gap):
    ...             print("rows may be missing:", event)
    ...             continue
    ...         frame = event.to_pandas()
    ...         break

    After a Gap the subscription goes on, and some rows may come twice. Ended is the last event.

    ``schema`` is that of the relay when the subscription was opened. The relay can change later: each Rows event has a schema of its
    own. A subscription ends with ``close``, with a ``with`` block, or when your program has no reference to it any more.
    """

    _over = "the subscription is over: it ended, was deleted or was closed; subscribe again"

    def __init__(self, session: Handle, name: str, generation: int, schema: Schema) -> None:
        self._session = session
        self.name = name
        self.generation = generation
        self.schema = schema
        data = encode(name, "the name")
        out = Out("nxx_subscription", lib.nxx_subscription_free)
        check(lib.nxx_session_subscription(session.pointer, data, len(data), generation, out.place))
        self._pointer = out.take()
        self._events = Source("nx_event", lib.nx_event_release)
        self._schemas = SchemaCache()
        #: Events that a call took, and that the next one gets, because the call was cancelled.
        self._unread: deque[CData] = deque()
        #: Rows that were being read when ``rows`` was interrupted.
        self._batches: list[Out] = []
        #: Rows that were read, and that ``rows`` has not handed out.
        self._rest: deque[dict[str, Value]] = deque()
        #: Closes the subscription once, at the latest when nobody has the object any more.
        self._close = weakref.finalize(self, lib.nxx_subscription_close, self._pointer)
        self._close.atexit = False

    def __repr__(self) -> str:
        return f"<Subscription {printable_name(self.name)} generation={self.generation}>"

    def __enter__(self) -> Subscription:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends the subscription, here and on the server. Never waits; closing again does nothing.

        Threads that wait for its events come back. While a transaction is open, the server is told after the transaction.
        """
        self._close()
        self._rest.clear()
        self._batches.clear()

    def rows(self, *, datetimes: bool = False) -> Iterator[dict[str, Value]]:
        """Every row as a dict, one after the other: see ``Rows.rows``. A gap is only logged.

        Several rows are read at once. If you leave the loop between them, the next ``rows()`` goes on there. Other methods do not
        return these rows.
        """
        enough = 1
        while True:
            try:
                row = self._rest.popleft()
            except IndexError:
                row = None
            if row is not None:
                yield row
                continue
            if self._read_arrived(enough, datetimes):
                enough = min(2 * enough, ENOUGH_ROWS)  # A loop that ends soon reads little ahead.
                continue
            event = self._wait(Limit(None, None))
            if event is None:
                return
            self._rest.extend(event.rows(datetimes=datetimes))

    def to_arrow(
        self, rows: int | None = None, *, timeout: float | None = None, cancel: Cancel | None = None
    ) -> pyarrow.Table:
        """Collects rows into a pyarrow.Table: as soon as there are ``rows`` of them, or after ``timeout`` seconds.

        All rows of an event are taken, so there may be a few more. A gap is only logged.
        """
        if rows is None and timeout is None:
            raise InvalidArgumentError("say when to stop: pass rows, timeout, or both")
        taken: list[CData] = []
        count, limit = 0, Limit(timeout, cancel, SHORTEST_WAIT)
        try:
            with suppress(DeadlineError):
                while (rows is None or count < rows) and (event := self._next(limit)) is not None:
                    if lib.nx_event_kind_of(event) == EventKind.ROWS:
                        taken.append(event)
                        count += lib.nx_event_row_count(event)
                    else:
                        read_event(event, self._schemas)  # Logs a gap.
            return (
                import_pyarrow().Table.from_batches(join(taken))
                if taken
                else arrow_schema(self.schema).empty_table()
            )
        except BaseException:
            self._unread.extendleft(reversed(taken))  # The next call gets them.
            raise

    def to_pandas(
        self, rows: int | None = None, *, timeout: float | None = None, cancel: Cancel | None = None
    ) -> pandas.DataFrame:
        """Collects rows into a pandas DataFrame: see ``to_arrow``."""
        return frame_of(self.to_arrow(rows, timeout=timeout, cancel=cancel))

    def to_polars(
        self, rows: int | None = None, *, timeout: float | None = None, cancel: Cancel | None = None
    ) -> polars.DataFrame:
        """Collects rows into a polars DataFrame: see ``to_arrow``. Needs pyarrow, too."""
        import polars

        return polars.DataFrame(self.to_arrow(rows, timeout=timeout, cancel=cancel))

    def _read_arrived(self, enough: int, datetimes: bool) -> bool:
        """Reads rows that have arrived, until there are ``enough``. Many small events are read much quicker together than alone."""
        if (
            self._session.closed or self._unread or self._events.missed
        ):  # What an interrupted call left is older.
            return False
        out = self._batches.pop() if self._batches else Out("nx_batch", lib.nx_batch_release)
        try:
            if out.pointer == NULL:
                check(lib.nxx_subscription_rows(self._pointer, enough, out.place))
            if out.pointer == NULL:
                return False
            rows = Batch(self._schemas.read(lib.nx_batch_schema, out.pointer), out.pointer).rows(
                datetimes=datetimes
            )
            out.take()
            self._rest.extend(rows)
            self._session.read_log()
            return True
        except BaseException:  # Ctrl-C, for example. The next call reads them.
            self._batches.append(out)
            raise

    def _wait(self, limit: Limit) -> Event | None:
        event = self._next(limit)
        return None if event is None else read_event(event, self._schemas)

    def _next(self, limit: Limit) -> CData | None:
        if self._unread:
            return self._unread.popleft()
        event: CData | None = self._events.next(
            of_session(self._session, lib.nxx_subscription_next, self._pointer),
            limit,
            self._arrived,
        )
        return event

    def _poll(self) -> Event | None:
        """Return an event that the library has queued, without waiting for one."""
        out = Out("nx_event", lib.nx_event_release)
        if not self._arrived(out.place) or out.pointer == NULL:
            return None
        return read_event(out.take(), self._schemas)

    def _arrived(self, place: CData) -> bool:
        if self._session.closed or not lib.nxx_subscription_arrived(self._pointer, place):
            return False
        self._session.read_log()
        return True
