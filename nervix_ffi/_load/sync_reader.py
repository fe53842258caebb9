"""Reading the source of a load in the calling thread. ``aio_reader.py`` is the asyncio form."""

from __future__ import annotations

from collections.abc import AsyncIterable, Iterable

from nervix_ffi._data.batch import Batch
from nervix_ffi._load.batches import Splitter
from nervix_ffi._native.deadline import Deadline


class BatchReader:
    def __init__(self, source: object, splitter: Splitter, deadline: Deadline) -> None:
        if isinstance(source, AsyncIterable) and not isinstance(source, Iterable):
            raise TypeError("a blocking producer cannot load an async iterable; use nervix_ffi.aio")
        #: The deadline for the load's waits.
        self.deadline = splitter.deadline = deadline
        self._splitter = splitter
        self._batches = splitter.split(source)
        #: The number of the first row that is not known to have been taken from the source.
        self.position = 0

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        """Do nothing. The source runs only inside ``read``."""

    def read(self) -> tuple[int, Batch] | None:
        """Return the next batch and the number of its first row, or None at the end."""
        self._splitter.check_deadline()
        item = next(self._batches, None)
        if item is not None:
            self.position = item[0] + len(item[1])
        return item

    def close(self) -> None:
        """Count the rows that were taken, and release the source, which a traceback would keep."""
        self.position = max(self.position, self._splitter.taken)
        self._batches = iter(())
