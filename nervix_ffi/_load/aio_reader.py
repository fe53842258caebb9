"""Reading the source of a load off the event loop. ``sync_reader.py`` is the blocking form."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import AsyncIterable, Awaitable, Callable, Sized
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow, is_arrow
from nervix_ffi._data.batch import Batch
from nervix_ffi._load.batches import Batches, Splitter
from nervix_ffi._load.tables import read_table
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.waker import Waiters
from nervix_ffi.aio._wait import pause

#: Rows that are taken from an async iterable ahead of the conversion.
MAX_BUFFERED_ROWS = 4096
#: How long an interrupted load waits for its source to return control.
CLOSE_TIMEOUT_S = 1.0


class BatchReader:
    """Reads the source of a load.

    A blocking source is read in one worker thread. An async iterable is read by one task, and
    whatever it has yielded is converted in that thread, so a slow source's rows are not held back.
    """

    def __init__(self, source: object, splitter: Splitter) -> None:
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

    async def read(self, deadline: Deadline) -> tuple[int, Batch] | None:
        """Return the next batch and the number of its first row, or None at the end."""
        deadline.check("the load did not finish")
        reading = self._reading = asyncio.create_task(self._catch_exit(self._read))
        waiters = Waiters()
        reading.add_done_callback(lambda _: waiters.wake())
        await pause(None, deadline, until=reading.done, waiters=waiters)
        if not reading.done():
            deadline.check("the load did not finish")
        item: tuple[int, Batch] | None = reading.result()
        if item is None and self._exit is not None:
            raise self._exit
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
            self.position += sum(
                len(item) if is_arrow(item) and isinstance(item, Sized) else 1
                for item in self._items
            )

    async def _catch_exit(self, function: Callable[..., Awaitable[Any]], *arguments: object) -> Any:
        """Keep an exit for ``read`` to raise. From a helper task it would bypass the load."""
        try:
            return await function(*arguments)
        except (KeyboardInterrupt, SystemExit) as error:
            self._exit = error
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
        if table is not None and not isinstance(table, Sized):
            # An interrupted load accounts for all its rows, so it needs a length.
            batches = list(read_table(table, self.position + len(items)))
            table = import_pyarrow().Table.from_batches(batches) if batches else None
        self.position += len(items) + (0 if table is None else len(table))
        yield from self._splitter.split_rows(items)
        if table is not None:
            yield from self._splitter.split(table)

    async def _fill(self, source: AsyncIterable[object]) -> None:
        try:
            async for item in source:
                row = self._splitter.packer.pack(item)
                is_table = row is None
                if is_table and not is_arrow(item):  # Its rows could not be numbered.
                    raise TypeError(f"yield rows or tables, not {type(item).__name__}")
                self._items.append(item if is_table else row)
                self._filled.set()
                if is_table or len(self._items) >= MAX_BUFFERED_ROWS:
                    self._emptied.clear()
                    await self._emptied.wait()
        finally:
            self._filled.set()
