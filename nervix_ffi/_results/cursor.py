"""A subscription's place in the core's queue of events.

With another library, ``_adapter/subscriptions.py`` implements ``Cursor`` instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from nervix_ffi._capi import new_row_iterator
from nervix_ffi._data.batch import Batch
from nervix_ffi._data.schema import Schema
from nervix_ffi._native.atomic import call_atomically
from nervix_ffi._native.handle import Handle
from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.marshal import check, encode
from nervix_ffi._native.owner import Owner, address_of
from nervix_ffi._results.events import Event, Rows, SchemaCache, read_event


class DecodedRows(NamedTuple):
    """Consecutive rows. They are only a cache: the core gives each position to one caller.

    Attributes:
        start: The position of the first row.
        rows: The rows. An iterator replaces each by None as it takes it.
        to_model: Converts a row to a model. None returns dicts.
    """

    start: int
    rows: list[dict[str, Any]]
    to_model: Callable[[dict[str, Any]], Any] | None

    def has_row(self, position: int) -> bool:
        """Return whether an iterator would find a row for this position."""
        index = position - self.start
        return 0 <= index < len(self.rows) and self.rows[index] is not None


class Cursor:
    """Reads in two steps: peek, then advance. Each row has a position, and so has each gap."""

    def __init__(self, session: Handle, name: str, generation: int, schema: Schema) -> None:
        self._schema = schema
        self.schemas = SchemaCache()
        self.pointer = self._open(session, name, generation)

    def _open(self, session: Handle, name: str, generation: int) -> CData:
        data = encode(name, "the name")
        out = Owner("nxx_subscription", lib.nxx_subscription_free)
        check(
            lib.nxx_session_subscription(session.pointer, data, len(data), generation, out.address)
        )
        return out.pointer

    def position(self) -> int:
        """Return the first unread position."""
        return lib.nxx_subscription_position(self.pointer)

    def peek(self, position: int) -> Event | None:
        """Return the event at a position if it has arrived, and log it unless it has rows."""
        native = Owner("nx_event", lib.nx_event_release)
        check(lib.nxx_subscription_peek(self.pointer, position, native.address))
        return read_event(native.pointer, self.schemas, self._schema) if native else None

    def peek_rows(self, position: int, count: int) -> Batch | Rows | None:
        """Return the rows at a position, joining whole events until there are ``count``."""
        native = Owner("nx_batch", lib.nx_batch_release)
        check(lib.nxx_subscription_peek_rows(self.pointer, position, count, native.address))
        if not native:
            return None
        return Batch(self.schemas.read(lib.nx_batch_schema, native.pointer), native.pointer)

    def advance(self, position: int, count: int) -> bool:
        """Mark positions as read, unless another reader came first. No signal handler follows."""
        return call_atomically(lib.nxx_subscription_advance, self.pointer, position, count)

    def wait(self, session: CData, position: int, token: CData, arrived: CData) -> CData:
        """Wait for a position. Call it through ``wait``, so that closing the session ends it."""
        return lib.nxx_subscription_wait(self.pointer, position, token, arrived)

    def close(self) -> None:
        """Discard the unread events, and end the waits."""
        lib.nxx_subscription_close(self.pointer)

    def iterate(self, decode: Callable[[], DecodedRows | None]) -> Iterator[Any]:
        """Iterate over the unread rows, calling ``decode`` for more until it returns None.

        Unlike a generator, it survives an exception, and it mixes freely with other reads.
        """
        return new_row_iterator(address_of(self.pointer), self.pointer, decode)
