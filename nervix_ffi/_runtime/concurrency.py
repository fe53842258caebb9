"""Scheduling for the blocking API. ``aio/_concurrency.py`` has the same names for asyncio."""

from __future__ import annotations

import inspect
import threading
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from concurrent.futures import Future
from time import sleep
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from nervix_ffi._data.batch import Batch
    from nervix_ffi._native.deadline import Deadline

__all__ = [
    "BatchReader",
    "Wakeup",
    "Worker",
    "call_back",
    "call_handler",
    "check_callback",
    "convert",
    "sleep",
    "to_thread",
]

Wakeup = threading.Event


class Worker:
    """A daemon thread that is started on demand. The caller serializes ``start`` and ``retire``."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._thread: threading.Thread | None = None

    def start(self, function: Callable[[], None]) -> None:
        """Run the function, unless the worker is running."""

        def run() -> None:
            if self.is_current():  # A thread whose start was interrupted may have been replaced.
                function()

        if self._thread is None or not self._thread.is_alive():
            self._thread = threading.Thread(target=run, name=self._name, daemon=True)
            self._thread.start()

    def retire(self) -> None:
        """Record that the function is about to return."""
        self._thread = None

    def is_current(self) -> bool:
        """Return whether the caller runs in this worker."""
        return self._thread is threading.current_thread()


class CallbackKindError(TypeError):
    """A callback is of a kind that this API cannot run, as opposed to a TypeError inside it."""


def check_callback(callback: object, name: str, *, allow_async: bool = False) -> None:
    """Refuse a callback whose body would never run, as far as that shows before calling it."""
    if not callable(callback):
        raise CallbackKindError(f"{name} must be callable, not {type(callback).__name__}")
    for function in (callback, type(callback).__call__):
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise CallbackKindError(f"{name} is a generator function; remove its yield")
        if inspect.iscoroutinefunction(function) and not allow_async:
            raise CallbackKindError(f"{name} is async, but this call needs a plain function")


def check_finished(result: object) -> None:
    """Refuse a callback's result if it stands for work that has not been done."""
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()
        raise CallbackKindError(
            f"the callback returned an unfinished {type(result).__name__}; "
            "it must complete its work before it returns"
        )


def call_back(callback: Callable[..., object], *arguments: object) -> None:
    """Run a callback to completion."""
    check_finished(callback(*arguments))


def check_handled(result: object) -> None:
    """Like ``check_finished``, but also refuse work that was passed to another thread or loop."""
    if isinstance(result, Future):
        raise CallbackKindError("the handler returned a Future; wait for its result() instead")
    check_finished(result)


def call_handler(handler: Callable[..., object], *arguments: object) -> None:
    """Run a callback whose return is taken as proof that its work is done."""
    check_handled(handler(*arguments))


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
