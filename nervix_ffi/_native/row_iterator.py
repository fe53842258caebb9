"""Iterators that hand out a subscription's decoded rows, implemented in ``row_iterator.c``.

Decoded rows are only a cache. The core knows which row is next, and gives each to one caller, so
the iterators need no lock and mix freely with other ways of reading.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from nervix_ffi._capi import new_row_iterator
from nervix_ffi._native.library import CData
from nervix_ffi._native.owner import address_of


class DecodedRows(NamedTuple):
    """Consecutive rows of a subscription.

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


def iterate_rows(subscription: CData, decode: Callable[[], DecodedRows | None]) -> Iterator[Any]:
    """Iterate over unread rows, calling ``decode`` for more until it returns None.

    Unlike a generator, the iterator survives an exception.
    """
    return new_row_iterator(address_of(subscription), subscription, decode)


class AsyncRowIterator(AsyncIterator[Any]):
    """The asyncio form of ``iterate_rows``."""

    def __init__(
        self, subscription: CData, decode: Callable[[], Awaitable[DecodedRows | None]]
    ) -> None:
        self._subscription = subscription
        self._decode = decode
        self._rows: Iterator[Any] = iter(())

    async def __anext__(self) -> Any:
        while True:
            for row in self._rows:
                return row
            decoded = await self._decode()
            if decoded is None:
                raise StopAsyncIteration
            self._rows = iterate_rows(self._subscription, partial(next, iter([decoded]), None))
