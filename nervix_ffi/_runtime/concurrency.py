"""Scheduling for the blocking API. ``aio/_concurrency.py`` has the same names for asyncio."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

from nervix_ffi._callbacks import call_back, call_handler, check_callback

if TYPE_CHECKING:
    from nervix_ffi._data.batch import Batch
    from nervix_ffi._native.deadline import Deadline

__all__ = ["BatchReader", "call_back", "call_handler", "check_callback", "convert", "to_thread"]


def to_thread(function: Callable[..., Any], *arguments: object) -> Any:
    """Call a blocking function in the calling thread."""
    return function(*arguments)


def convert(to_batch: Callable[[Any], Batch], data: object) -> Batch:
    """Convert data in the calling thread."""
    return to_batch(data)


class BatchReader:
    """Reads the source of a load in the calling thread."""

    def __init__(self, source: object, split: Callable[..., Iterator[tuple[int, Batch]]]) -> None:
        if isinstance(source, AsyncIterable) and not isinstance(source, Iterable):
            raise TypeError("a blocking producer cannot load an async iterable; use nervix_ffi.aio")
        self._batches = split(source)
        #: The number of the first row that is not known to have been taken from the source.
        self.position = 0

    def read(self, deadline: Deadline) -> tuple[int, Batch] | None:
        """Return the next batch and the number of its first row, or None at the end."""
        deadline.check("the load did not finish")
        item = next(self._batches, None)
        if item is not None:
            self.position = item[0] + len(item[1])
        return item

    def close(self) -> None:
        """Release the source, which a traceback would otherwise keep open."""
        self._batches = iter(())
