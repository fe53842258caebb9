"""Subscriptions, which observe the rows that pass through a relay."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, overload

from nervix_ffi._data.arrow import import_pyarrow, to_dataframe
from nervix_ffi._data.batch import Batch, arrow_schema
from nervix_ffi._data.model_reader import model_reader
from nervix_ffi._data.models import Model
from nervix_ffi._data.schema import Schema
from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import ffi, library
from nervix_ffi._native.marshal import require
from nervix_ffi._results.cursor import Cursor, DecodedRows
from nervix_ffi._results.events import Event, Rows, SubscriptionEnded
from nervix_ffi._util.text import printable_name
from nervix_ffi.aio._concurrency import iterate, to_thread
from nervix_ffi.aio._stream import Stream
from nervix_ffi.aio._wait import wait
from nervix_ffi.errors import (
    ClosedError,
    DeadlineError,
    InvalidArgumentError,
    SubscriptionEndedError,
)

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

if not library().bundled and not TYPE_CHECKING:
    from nervix_ffi._adapter.subscriptions import EmulatedCursor as Cursor

Table = TypeVar("Table")

#: Small events are decoded together, which is much faster, up to this many rows.
MAX_DECODED_ROWS = 1000

#: How many rows are converted to Arrow without giving other tasks a turn.
MAX_BATCH_ROWS = 16_384


class Subscription(Stream[Event]):
    """The rows that pass through a relay, from ``Session.subscribe`` (guide: "Subscriptions").

    >>> async with session.subscribe("sales") as sales:
    ...     async for row in sales.rows():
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
        self._cursor = Cursor(session, name, generation, schema)
        #: The rows that were decoded last, after the arguments of ``rows`` that they are for.
        self._decoded: tuple[Any, bool, DecodedRows] | None = None
        self._ended: SubscriptionEnded | None = None
        self._closed = False

    def __repr__(self) -> str:
        return f"<Subscription {printable_name(self.name)} generation={self.generation}>"

    async def __aenter__(self) -> Subscription:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the subscription and discard its unread rows. Idempotent, and never waits.

        Loops over it end normally. The server is notified once no transaction is open.
        """
        self._closed = True
        self._cursor.close()
        self._decoded = None

    @overload
    def rows(
        self, *, datetimes: bool = False, idle_timeout: float | None = None
    ) -> AsyncIterator[dict[str, Any]]: ...

    @overload
    def rows(
        self, model: type[Model], *, idle_timeout: float | None = None
    ) -> AsyncIterator[Model]: ...

    def rows(
        self, model: Any = None, *, datetimes: bool = False, idle_timeout: float | None = None
    ) -> AsyncIterator[Any]:
        """Iterate over the rows. Gaps are only logged.

        Args:
            model: A dataclass, NamedTuple, TypedDict or pydantic model
                (guide: "Row classes and times").
            datetimes: In dicts, return timestamps as datetimes, truncated to microseconds, instead
                of as Timestamps.
            idle_timeout: End after waiting this many seconds for a row. None waits forever.

        Returns:
            An iterator of one dict or instance per row. It stays usable after an interruption.

        Raises:
            TypeMismatchError: The row class does not match the schema. No row is consumed.
            DataError: The class's own validation refuses a row. Only that row is consumed.
            SubscriptionEndedError: The subscription has ended.
        """
        if model is not None:
            model_reader(model, (self._cursor.schemas.latest or self.schema).fields, True)
        Deadline(idle_timeout, None)  # Validates it.
        decode = partial(self._decode_rows, model, datetimes and model is None, idle_timeout)
        return iterate(self._cursor, decode)

    async def to_arrow(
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
            SubscriptionEndedError: The subscription has ended, and no rows are left.
        """
        return await self._collect(lambda table: table, rows, timeout, cancel)

    async def to_pandas(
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
            SubscriptionEndedError: The subscription has ended, and no rows are left.
        """
        return await self._collect(to_dataframe, rows, timeout, cancel)

    async def to_polars(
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
            SubscriptionEndedError: The subscription has ended, and no rows are left.
        """
        import polars

        return await self._collect(polars.DataFrame, rows, timeout, cancel)

    # Every read peeks, builds its result, and only then advances. Until it has advanced, an
    # interruption loses nothing, and if another reader came first it starts again.

    async def _wait(self, deadline: Deadline) -> Event | None:
        await asyncio.sleep(0)  # A backlog must not starve other tasks.
        deadline.check_token("no event was read")
        while (event := self._poll()) is None:
            if not await self._wait_for(self._first_unread(), deadline):
                self._raise_if_ended()
                break
        return event

    def _poll(self) -> Event | None:
        """Return the next event if it has arrived."""
        while (event := self._peek(position := self._first_unread())) is not None:
            if self._cursor.advance(position, len(event) if isinstance(event, Rows) else 1):
                break
        return event

    async def _decode_rows(
        self, model: Any, datetimes: bool, idle_timeout: float | None
    ) -> DecodedRows | None:
        """Wait for rows, and decode them from the first unread one. Return None at the end."""
        deadline = Deadline(idle_timeout, None, deferred=True)
        while True:
            await asyncio.sleep(0)  # A backlog must not starve other tasks.
            position = self._first_unread()
            cached = self._decoded
            if cached and cached[:2] == (model, datetimes) and cached[2].has_row(position):
                return cached[2]
            if (batch := self._cursor.peek_rows(position, MAX_DECODED_ROWS)) is not None:
                if model is None:
                    decoded = DecodedRows(position, batch.rows(datetimes=datetimes), None)
                else:
                    reader = model_reader(model, batch.schema.fields, True)
                    decoded = DecodedRows(position, reader.read_values(batch), reader.build)
                self._decoded = (model, datetimes, decoded)
                return decoded
            event = self._peek(position)
            try:
                if event is None and not await self._wait_for(position, deadline):
                    self._raise_if_ended()
                    return None
            except DeadlineError:
                return None
            if event is not None and not isinstance(event, Rows):
                self._cursor.advance(position, 1)

    async def _collect(
        self,
        convert: Callable[[Any], Table],
        rows: int | None,
        timeout: float | None,
        cancel: CancelToken | None,
    ) -> Table:
        if rows is None and timeout is None:
            raise InvalidArgumentError("pass rows, timeout, or both, so that collecting can stop")
        require("nxx_event_batch", "reading a subscription as Arrow")
        import_pyarrow()
        deadline = Deadline(timeout, cancel, deferred=True)
        while True:
            start = self._first_unread()
            batches, end = await self._peek_batches(start, rows, deadline)
            result: Table = await to_thread(partial(self._to_table, batches, convert))
            if self._cursor.advance(start, end - start):
                return result
            deadline.start()
            if deadline.remaining() == 0:
                return self._to_table([], convert)

    async def _peek_batches(
        self, start: int, rows: int | None, deadline: Deadline
    ) -> tuple[list[Batch | Rows], int]:
        """Wait for rows of one schema. Return them and the position that follows them."""
        batches: list[Batch | Rows] = []
        end = start
        missing = math.inf if rows is None else rows
        with suppress(DeadlineError):
            while missing > 0:
                await asyncio.sleep(0)  # A backlog must not starve other tasks.
                if self._first_unread() != start:
                    return [], start
                turn_end = end + MAX_BATCH_ROWS
                while missing > 0 and end < turn_end:
                    batch = self._cursor.peek_rows(end, math.ceil(min(missing, MAX_BATCH_ROWS)))
                    if batch is not None:
                        if batches and batch.schema.fields != batches[0].schema.fields:
                            return batches, end
                        batches.append(batch)
                        end += len(batch)
                        missing -= len(batch)
                        deadline.start()
                    elif (event := self._peek(end)) is not None:
                        end += 0 if isinstance(event, Rows) else 1
                    else:
                        break
                deadline.check("no rows were read")
                if missing > 0 and not await self._wait_for(end, deadline):
                    if batches:
                        break
                    self._cursor.advance(start, end - start)
                    self._raise_if_ended()
                    raise ClosedError(self._closed_message)
        return batches, end

    def _to_table(self, batches: list[Batch | Rows], convert: Callable[[Any], Table]) -> Table:
        if not batches:
            return convert(arrow_schema(self.schema).empty_table())
        table = import_pyarrow().Table.from_batches([batch.to_arrow() for batch in batches])
        is_fragmented = len(table) < MAX_DECODED_ROWS * len(batches)
        return convert(table.combine_chunks() if is_fragmented else table)

    def _first_unread(self) -> int:
        """Return the first unread position. Raises ClosedError if the session is closed."""
        self._session.read_log()
        self._session.require_open()
        return self._cursor.position()

    def _peek(self, position: int) -> Event | None:
        """Return the event at a position if it has arrived, and log it unless it has rows."""
        event = self._cursor.peek(position)
        if isinstance(event, SubscriptionEnded):
            self._ended = event
        return event

    async def _wait_for(self, position: int, deadline: Deadline) -> bool:
        """Wait for the event at a position. Return False if the subscription ends before it."""
        arrived = ffi.new("bool *")
        await wait(self._session, self._cursor.wait, deadline, position, TOKEN, arrived)
        return bool(arrived[0])

    def _raise_if_ended(self) -> None:
        if self._ended is not None:
            raise self._ended._to_error()
        if not self._closed:  # A statement deleted it.
            raise SubscriptionEndedError("the subscription ended or was deleted; subscribe again")
