"""Scheduling for the blocking API. ``aio/_concurrency.py`` has the same names for asyncio."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from nervix_ffi._data.batch import Batch
from nervix_ffi._results.cursor import Cursor, DecodedRows
from nervix_ffi._util.callbacks import call_back as call_back
from nervix_ffi._util.callbacks import call_handler as call_handler
from nervix_ffi._util.callbacks import check_callback as check_callback

#: The exceptions with which Python itself interrupts a call.
INTERRUPTIONS = KeyboardInterrupt, SystemExit


def iterate(cursor: Cursor, decode: Callable[[], DecodedRows | None]) -> Iterator[Any]:
    """Iterate over the unread rows of a subscription."""
    return cursor.iterate(decode)


def to_thread(function: Callable[..., Any], *arguments: object) -> Any:
    """Call a blocking function in the calling thread."""
    return function(*arguments)


def convert(to_batch: Callable[[Any], Batch], data: object) -> Batch:
    """Convert data in the calling thread."""
    return to_batch(data)
