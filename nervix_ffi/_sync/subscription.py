# Made by `python tools/codegen/make_sync.py` from aio/_subscription.py. Do not edit.
"""Subscriptions, which observe the rows that pass through a relay."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, overload

from nervix_ffi._data.arrow import import_pyarrow, to_dataframe
from nervix_ffi._data.batch import arrow_schema
from nervix_ffi._data.model_reader import model_reader
from nervix_ffi._data.models import Model
from nervix_ffi._data.schema import Schema
from nervix_ffi._native.deadline import MIN_WAIT_S, CancelToken, Deadline
from nervix_ffi._native.handle import Handle
from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import check, encode
from nervix_ffi._native.owner import Owner
from nervix_ffi._results.events import (
    Event,
    SchemaCache,
    SubscriptionEnded,
    events_to_table,
    read_event,
)
from nervix_ffi._runtime.concurrency import to_thread
from nervix_ffi._runtime.event_queue import EventQueue
from nervix_ffi._sync.stream import CallIterator, Source, Stream, bind_wait
from nervix_ffi._text import printable_name
from nervix_ffi.enums import EventKind
from nervix_ffi.errors import (
    ClosedError,
    DeadlineError,
    InvalidArgumentError,
    SubscriptionEndedError,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    import pandas
    import polars
    import pyarrow

    from nervix_ffi._ffi import CData

#: How often a waiting reader looks for rows that another reader received but left unread.
RECHECK_INTERVAL_S = 1.0


class Subscription(Stream[Event]):
    """The rows that pass through a relay, from ``Session.subscribe`` (guide: "Subscriptions").

    >>> with session.subscribe("sales") as sales:
    ...     for row in sales.rows():
    ...         print(row["item"])
    ...         break
    lamp

    Iterate the subscription itself for events, which include gaps. The ways of reading can be
    mixed freely: each continues at the first unread row. If the server ends the subscription,
    all of them raise SubscriptionEndedError after the last row.

    The subscription is closed by ``close``, at the end of its block, or on garbage collection.

    Attributes:
        name: Its name on the server.
        generation: The number that the server first gave it.
        schema: The relay's schema when it was opened. Each Rows event has the current one.
    """

    _closed_message = "the subscription was closed; subscribe again"

    def __init__(self, session: Handle, name: str, generation: int, schema: Schema) -> None:
        self._session = session
        self.name = name
        self.generation = generation
        self.schema = schema
        data = encode(name, "the name")
        out = Owner("nxx_subscription", lib.nxx_subscription_free)
        check(
            lib.nxx_session_subscription(session.pointer, data, len(data), generation, out.address)
        )
        self._pointer = out.pointer
        self._source = Source("nx_event", lib.nx_event_release)
        self._schemas = SchemaCache()
        self._queue = EventQueue(self._pointer, self._schemas)
        self._ended: SubscriptionEnded | None = None
        self._close = weakref.finalize(self, lib.nxx_subscription_close, self._pointer)
        self._close.atexit = False

    def __repr__(self) -> str:
        return f"<Subscription {printable_name(self.name)} generation={self.generation}>"

    def __enter__(self) -> Subscription:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the subscription and discard its unread rows. Idempotent, and never waits.

        Loops over it end normally. The server is notified once no transaction is open.
        """
        self._close()
        self._queue.clear()
        self._source.missed.clear()

    @overload
    def rows(self, *, datetimes: bool = False) -> Iterator[dict[str, Any]]: ...

    @overload
    def rows(self, model: type[Model]) -> Iterator[Model]: ...

    def rows(self, model: Any = None, *, datetimes: bool = False) -> Iterator[Any]:
        """Iterate over the rows. Gaps are only logged.

        Args:
            model: A dataclass, NamedTuple, TypedDict or pydantic model class (guide: "Typed rows").
            datetimes: In dicts, return timestamps as datetimes, truncated to microseconds, instead
                of as integer nanoseconds.

        Returns:
            An iterator of one dict or model per row. It stays usable after an interrupted wait.

        Raises:
            TypeMismatchError: The model does not match the schema. No row is consumed.
            DataError: The model's own validation refuses a row. Only that row is consumed.
            SubscriptionEndedError: The server ended the subscription.
        """
        if model is not None:
            model_reader(model, (self._queue.schema or self.schema).fields, True)
        return CallIterator(partial(self._next_row, model, datetimes and model is None))

    def to_arrow(
        self,
        rows: int | None = None,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> pyarrow.Table:
        """Collect rows into an Arrow table. Gaps are only logged.

        Args:
            rows: Stop once there are this many. Whole events are taken, so there may be more.
            timeout: Stop after this many seconds, even with no rows.
            cancel: A token that ends the wait. The next read gets the rows collected so far.

        Returns:
            The rows. There are fewer than requested if the subscription ended or changed schema.

        Raises:
            SubscriptionEndedError: The server ended the subscription, and no rows are left.
        """
        result: pyarrow.Table = self._collect(lambda table: table, rows, timeout, cancel)
        return result

    def to_pandas(
        self,
        rows: int | None = None,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> pandas.DataFrame:
        """Collect rows into a pandas DataFrame. Gaps are only logged.

        Args:
            rows: Stop once there are this many. Whole events are taken, so there may be more.
            timeout: Stop after this many seconds, even with no rows.
            cancel: A token that ends the wait. The next read gets the rows collected so far.

        Returns:
            The rows. There are fewer than requested if the subscription ended or changed schema.

        Raises:
            SubscriptionEndedError: The server ended the subscription, and no rows are left.
        """
        result: pandas.DataFrame = self._collect(to_dataframe, rows, timeout, cancel)
        return result

    def to_polars(
        self,
        rows: int | None = None,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> polars.DataFrame:
        """Collect rows into a polars DataFrame. Gaps are only logged.

        Args:
            rows: Stop once there are this many. Whole events are taken, so there may be more.
            timeout: Stop after this many seconds, even with no rows.
            cancel: A token that ends the wait. The next read gets the rows collected so far.

        Returns:
            The rows. There are fewer than requested if the subscription ended or changed schema.

        Raises:
            SubscriptionEndedError: The server ended the subscription, and no rows are left.
        """
        import polars

        result: polars.DataFrame = self._collect(polars.DataFrame, rows, timeout, cancel)
        return result

    def _next_row(self, model: Any, datetimes: bool) -> Any:
        while (row := self._queue.pop_row(model, datetimes)) is None:
            if self._can_fetch() and self._queue.decode(model, datetimes):
                continue
            if (event := self._next(Deadline(None, None))) is None:
                self._raise_if_ended()
                break
            if lib.nx_event_kind_of(event) == EventKind.ROWS:
                self._queue.put_back([event], lib.nx_event_row_count(event))
            else:
                self._read(event)
        return row

    def _collect(
        self,
        convert: Callable[[Any], Any],
        rows: int | None,
        timeout: float | None,
        cancel: CancelToken | None,
    ) -> Any:
        if rows is None and timeout is None:
            raise InvalidArgumentError("pass rows, timeout, or both, so that collecting can stop")
        import_pyarrow()
        events: list[CData] = []
        unread, deadline = 0, Deadline(timeout, cancel, MIN_WAIT_S)
        try:
            with suppress(DeadlineError):
                while rows is None or unread < rows:
                    if (event := self._next(deadline)) is None:
                        if events:
                            break
                        self._raise_if_ended()
                        raise ClosedError(self._closed_message)
                    if lib.nx_event_kind_of(event) == EventKind.ROWS:
                        events.append(event)
                        unread += lib.nx_event_row_count(event)
                    else:
                        self._read(event)
            if not events:
                return convert(arrow_schema(self.schema).empty_table())
            result = to_thread(lambda: convert(events_to_table(events)))
            unread -= len(result)
            return result
        finally:
            self._queue.put_back(events, unread)

    def _wait(self, deadline: Deadline) -> Event | None:
        if (event := self._next(deadline)) is None:
            self._raise_if_ended()
            return None
        return self._read(event)

    def _next(self, deadline: Deadline) -> CData | None:
        while True:
            event = self._queue.pop_event(fetch=self._can_fetch() and not deadline.expired)
            if event is not None and not self._session.closed:
                return event
            call = bind_wait(self._session, lib.nxx_subscription_next, self._pointer)
            is_last = deadline.remaining() <= RECHECK_INTERVAL_S
            try:
                step = deadline if is_last else Deadline(RECHECK_INTERVAL_S, deadline.cancel)
                received: CData | None = self._source.next(call, step)
            except DeadlineError:
                if is_last:
                    raise
            else:
                return received

    def _can_fetch(self) -> bool:
        """Catch up on interrupted calls and on the log. Return False if the session is closed."""
        with suppress(IndexError):
            while self._source.missed:
                self._queue.push(self._source.missed.pop(0).pointer)
        self._session.read_log()
        return not self._session.closed

    def _poll(self) -> Event | None:
        """Return the next event if it has arrived."""
        event = self._queue.pop_event(fetch=self._can_fetch())
        return None if event is None else self._read(event)

    def _read(self, pointer: CData) -> Event:
        event = read_event(pointer, self._schemas, self.schema)
        if isinstance(event, SubscriptionEnded):
            self._ended = event
        return event

    def _raise_if_ended(self) -> None:
        if self._ended is not None:
            raise self._ended._to_error()
        if self._close.alive:  # A concurrent reader has the final event, or a statement deleted it.
            raise SubscriptionEndedError("the subscription ended or was deleted; subscribe again")
