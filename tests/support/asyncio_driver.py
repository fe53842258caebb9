"""Run one test on both the blocking and the asyncio API.

Mark a blocking test or module with ``pytest.mark.usefixtures("each_api")``. Under asyncio, a
callback runs on the loop, where the methods return coroutines. Only the handler of ``Consumer.run``
gets a thread. Test anything else that is specific to asyncio with a plain ``asyncio.run``.
"""

from __future__ import annotations

import asyncio
import inspect
import re
import threading
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from queue import SimpleQueue
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import aio
from nervix_ffi.aio._concurrency import AsyncRowIterator
from nervix_ffi.aio._stream import CallIterator
from nervix_ffi.testing import _node
from tests.support import TIMEOUT_S


class AsyncioDriver:
    """Replaces the blocking API with the asyncio API, driven by an event loop in another thread.

    The test gets real asyncio objects. Each call that it makes becomes a task and blocks until the
    task ends, so calls from several threads are concurrent tasks on one loop.
    """

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.loop = asyncio.new_event_loop()
        #: The calls in progress.
        self.tasks: set[asyncio.Task[None]] = set()
        self._thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self._thread.start()
        run = aio.Consumer.run

        def run_in_thread(consumer: Any, handler: Any, **options: Any) -> Any:
            return run(consumer, partial(asyncio.to_thread, handler), **options)

        patch.setattr(aio.Consumer, "run", run_in_thread)
        for module in (nervix_ffi, _node):
            patch.setattr(module, "connect", self._blocking(aio.connect))
        self._patch_class(patch, CallIterator)
        self._patch_class(patch, AsyncRowIterator)
        for name, cls in inspect.getmembers(aio, inspect.isclass):
            self._patch_class(patch, cls)
            patch.setattr(nervix_ffi, name, cls)

    def close(self) -> None:
        """Stop the loop. A task that is still running was leaked, and fails the test."""
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join()
        try:
            if tasks := asyncio.all_tasks(self.loop):
                _, leaked = self.loop.run_until_complete(asyncio.wait(tasks, timeout=TIMEOUT_S))
                assert not leaked
        finally:
            self.loop.close()

    def _patch_class(self, patch: pytest.MonkeyPatch, cls: type) -> None:
        for name, method in inspect.getmembers(cls, inspect.isfunction):
            alias = re.sub(r"^__a(enter|exit|iter|next)__$", r"__\1__", name)
            if alias != name or not name.startswith("_"):
                patch.setattr(cls, alias, self._blocking(method), raising=False)

    def _blocking(self, function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def call(*arguments: Any, **options: Any) -> Any:
            result = function(*arguments, **options)
            if threading.current_thread() is self._thread or not isinstance(result, Coroutine):
                return result
            return self._run(result)

        return call

    def _run(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        # Not a Future, which would replace some exceptions and keep the result alive.
        values = []
        errors = []
        done = SimpleQueue()

        async def capture() -> None:
            try:
                values.append(await coroutine)
            except StopAsyncIteration:
                errors.append(StopIteration())
            except BaseException as error:
                errors.append(error)

        def start() -> None:
            task = self.loop.create_task(capture())
            self.tasks.add(task)
            task.add_done_callback(self.tasks.discard)
            task.add_done_callback(done.put)

        self.loop.call_soon_threadsafe(start)
        done.get()
        if errors:
            raise errors.pop()
        return values.pop()
