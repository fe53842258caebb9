"""Scheduling for the asyncio API: conversion runs off the event loop.

``nervix_ffi/_sync/concurrency.py`` has the same names for the blocking API.
"""

from __future__ import annotations

import asyncio
import concurrent.futures.thread  # noqa: F401 - asyncio's lazy import fails without a descriptor
import inspect
from asyncio import to_thread as to_thread
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sized
from functools import partial
from typing import Any

from nervix_ffi._data.batch import Batch
from nervix_ffi._results.cursor import Cursor, DecodedRows
from nervix_ffi._util.callbacks import CallbackKindError, check_finished, check_handled
from nervix_ffi._util.callbacks import check_callback as check_kind

#: The exceptions with which Python itself interrupts a call.
INTERRUPTIONS = KeyboardInterrupt, SystemExit, asyncio.CancelledError

#: Up to this size, converting takes about as long as handing the work to a thread.
MAX_INLINE_ROWS = 256


class AsyncRowIterator(AsyncIterator[Any]):
    """The asyncio form of ``Cursor.iterate``."""

    def __init__(self, cursor: Cursor, decode: Callable[[], Awaitable[DecodedRows | None]]) -> None:
        self._cursor = cursor
        self._decode = decode
        self._rows: Iterator[Any] = iter(())

    async def __anext__(self) -> Any:
        while True:
            for row in self._rows:
                return row
            decoded = await self._decode()
            if decoded is None:
                raise StopAsyncIteration
            self._rows = self._cursor.iterate(partial(next, iter([decoded]), None))


iterate = AsyncRowIterator


def check_callback(callback: object, name: str) -> None:
    """Refuse a callback whose body would never run, as far as that shows before calling it."""
    check_kind(callback, name, allow_async=True)


async def call_back(callback: Callable[..., object], *arguments: object) -> None:
    """Run a quick callback, such as a progress report. It may be plain or async."""
    result = callback(*arguments)
    check_finished(await result if inspect.isawaitable(result) else result)


async def call_handler(handler: Callable[..., object], *arguments: object) -> None:
    """Run a callback that does real work. It must be async, or it would block the loop."""
    result = handler(*arguments)
    if not inspect.isawaitable(result):
        raise CallbackKindError(
            "the handler is not async; use async def, and asyncio.to_thread for blocking work"
        )
    check_handled(await result)


async def convert(to_batch: Callable[[Any], Batch], data: object) -> Batch:
    """Convert data, in a thread unless it is small. Other tasks always get a turn."""
    if isinstance(data, Batch) or (isinstance(data, Sized) and len(data) <= MAX_INLINE_ROWS):
        batch = to_batch(data)
        await asyncio.sleep(0)
        return batch

    def convert_and_encode() -> Batch:
        batch = to_batch(data)
        batch.ipc.release()  # The batch caches its encoding.
        return batch

    return await to_thread(convert_and_encode)
