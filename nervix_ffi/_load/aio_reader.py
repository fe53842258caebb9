"""Reading the source of a load off the event loop. ``sync_reader.py`` is the blocking form."""

from __future__ import annotations

import asyncio
import contextvars
import math
import threading
from collections.abc import AsyncIterable, Awaitable, Callable, Sized
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow, is_arrow
from nervix_ffi._data.batch import Batch
from nervix_ffi._data.packer import not_a_row
from nervix_ffi._load.batches import Batches, Splitter
from nervix_ffi._load.tables import read_table
from nervix_ffi._native.deadline import CancelToken, Deadline, _clock
from nervix_ffi._native.waker import Waiters
from nervix_ffi.aio._wait import pause

#: Rows that are taken from an async iterable ahead of the conversion.
MAX_BUFFERED_ROWS = 4096
#: How long an interrupted load waits for its source to return control.
CLOSE_TIMEOUT_S = 1.0

#: The loads in progress. Python joins their threads before it runs the atexit hooks, even if their
#: event loop has stopped, so they are ended from the hook that ``concurrent.futures`` uses too.
_running = Waiters()
with suppress(RuntimeError):  # The exit has begun, and no thread can start.
    threading._register_atexit(_running.wake)  # type: ignore[attr-defined]


class BatchReader:
    """Reads the source of a load.

    A blocking source is read in one worker thread. An async iterable is read by one task, and
    whatever it has yielded is converted in that thread, so a slow source's rows are not held back.

    Both run while the load waits for something else, so all three share a token. It is triggered
    by the caller's token, by an exit from the source, and at the end of the ``with`` block.
    """

    def __init__(self, source: object, splitter: Splitter, deadline: Deadline) -> None:
        self._callers_token = deadline.cancel or CancelToken()
        self._token = CancelToken()
        #: The deadline for the load's waits.
        self.deadline = splitter.deadline = Deadline(deadline.remaining(), self._token)
        self._splitter = splitter
        self._thread = ThreadPoolExecutor(1, "nervix-load")
        self._context = contextvars.copy_context()
        self._reading: asyncio.Task[tuple[int, Batch] | None] | None = None
        #: The number of the first row that is not known to have been taken from the source.
        self.position = 0
        self._exit: BaseException | None = None
        self._items: list[Any] = []
        self._filled = asyncio.Event()
        self._emptied = asyncio.Event()
        self._pump: asyncio.Task[None] | None = None
        if isinstance(source, AsyncIterable):
            self._batches: Batches = iter(())
            self._pump = asyncio.create_task(self._catch_exit(self._fill, source))
        else:
            self._batches = splitter.split(source)

    def __enter__(self) -> None:
        _running.add(self)
        self._callers_token._waiters.add(self)
        if self._callers_token.triggered:
            self.wake()

    def __exit__(self, *_: object) -> None:
        self._token.trigger()
        self._callers_token._waiters.discard(self)
        _running.discard(self)
        self._raise_exit()

    def wake(self) -> None:
        """Pass on the caller's token or the exit, from any thread."""
        self._token.trigger()

    async def read(self) -> tuple[int, Batch] | None:
        """Return the next batch and the number of its first row, or None at the end."""
        self._splitter.check_deadline()
        reading = self._reading = asyncio.create_task(self._catch_exit(self._read))
        waiters = Waiters()
        reading.add_done_callback(lambda _: waiters.wake())
        await pause(None, self.deadline, until=reading.done, waiters=waiters)
        self._raise_exit()
        if not reading.done():
            self._splitter.check_deadline()
        item: tuple[int, Batch] | None = reading.result()
        return item

    async def close(self) -> None:
        """Stop reading after an interruption, and count the rows that were taken."""
        tasks = [task for task in (self._pump, self._reading) if task is not None]
        if self._pump is not None:
            self._pump.cancel()
        try:
            if tasks:
                await asyncio.wait(tasks, timeout=CLOSE_TIMEOUT_S)
        finally:
            for task in tasks:
                if not task.cancel() and not task.cancelled():
                    task.exception()  # The load is already raising.
            self._thread.shutdown(wait=False)
            self._batches = iter(())
            self.position = max(self.position, self._splitter.taken) + sum(
                len(item) if is_arrow(item) and isinstance(item, Sized) else 1
                for item in self._items
            )
            self._raise_exit()

    def _raise_exit(self) -> None:
        """Raise the source's KeyboardInterrupt or SystemExit once, in place of any other error."""
        error, self._exit = self._exit, None
        if error is not None:
            raise error from error.__cause__  # Hides the error of the token.

    async def _catch_exit(self, function: Callable[..., Awaitable[Any]], *arguments: object) -> Any:
        """Keep an exit for the load to raise. From a helper task it would bypass the load."""
        try:
            return await function(*arguments)
        except (KeyboardInterrupt, SystemExit) as error:
            self._exit = error
            self._token.trigger()
            return None

    async def _read(self) -> tuple[int, Batch] | None:
        run = asyncio.get_running_loop().run_in_executor
        while (item := await run(self._thread, self._context.run, self._next_batch)) is None:
            if not self._items:
                self._emptied.set()
            while self._pump is not None and not (self._items or self._pump.done()):
                self._filled.clear()
                await self._filled.wait()
            if not self._items:
                self._thread.shutdown(wait=False)
                if self._pump is not None:
                    self._pump.result()  # Raises the source's exception, after its last rows.
                return None
            # Tables are not copied, so the source must not run until they have been sent.
            if not is_arrow(self._items[-1]):
                self._emptied.set()
            self._batches, self._items = self._split_items(self._items), []
        return item

    def _next_batch(self) -> tuple[int, Batch] | None:
        item = next(self._batches, None)
        if item is not None:
            self.position = max(self.position, item[0] + len(item[1]))
        return item

    def _split_items(self, items: list[Any]) -> Batches:
        table = items.pop() if is_arrow(items[-1]) else None
        self.position += len(items) + (len(table) if isinstance(table, Sized) else 0)
        if table is not None and not isinstance(table, Sized):
            # An interrupted load accounts for all its rows, so it needs a length.
            batches = []
            self._splitter.check_deadline()
            for batch in read_table(table, self.position):
                batches.append(batch)
                self.position += len(batch)
                self._splitter.check_deadline()
            table = import_pyarrow().Table.from_batches(batches) if batches else None
        yield from self._splitter.split_rows(items)
        if table is not None:
            yield from self._splitter.split(table)

    async def _fill(self, source: AsyncIterable[object]) -> None:
        token = self._token
        expires_at = self.deadline.expires_at
        is_timed = expires_at < math.inf
        try:
            self._splitter.check_deadline()
            async for item in source:
                row = self._splitter.packer.pack(item)
                is_table = row is None
                if is_table and not is_arrow(item):  # Its rows could not be numbered.
                    raise not_a_row(item, "an item that is not a table")
                self._items.append(item if is_table else row)
                self._filled.set()
                if is_table or len(self._items) >= MAX_BUFFERED_ROWS:
                    self._emptied.clear()
                    await self._emptied.wait()
                if token.triggered or (is_timed and _clock.now() >= expires_at):
                    self._splitter.check_deadline()
        finally:
            self._filled.set()
