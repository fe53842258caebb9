"""Dispatch of a writer's failures on the event loop, in the context that created the writer."""

from __future__ import annotations

import asyncio
import inspect
import weakref
from contextvars import Context, copy_context
from functools import partial
from typing import Any

from nervix_ffi._native import shutdown
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import lib
from nervix_ffi._writer import sync_reporter as blocking
from nervix_ffi._writer.sync_reporter import FailureReport
from nervix_ffi.aio._wait import watch
from nervix_ffi.errors import Error


class Reporter(blocking.Reporter):
    """Runs one async callback at a time, so that a slow one causes backpressure."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._context = copy_context()
        self._watching_loop: weakref.ref[asyncio.AbstractEventLoop] | None = None
        self._running: tuple[asyncio.Future[object], FailureReport] | None = None

    def watch(self) -> None:
        """Have the core wake the running loop for the next failure."""
        loop = weakref.ref(asyncio.get_running_loop())
        if self._watching_loop != loop and not self._is_busy():
            self._watching_loop = loop
            handle = Handle("writer", self.group)
            arguments = handle, lib.nxx_group_wait, TOKEN
            self._new_context().run(watch, *arguments, on_done=self._on_wake)

    def _on_wake(self, error: Error | None) -> None:
        self._watching_loop = None
        if error is not None:  # The writer has ended.
            return
        try:
            self.dispatch()
        finally:
            self.watch()

    def _is_busy(self) -> bool:
        if self._running is not None and self._running[0].get_loop().is_closed():
            self._running[1].settle(handled=False)
            self._running = None
        return self._running is not None

    def _new_context(self) -> Context:
        return self._context.copy()

    def _dispatch_next(self) -> None:
        if not self._is_busy() and (_has_running_loop() or shutdown.exit_flush.started):
            super()._dispatch_next()

    def _finish(self, report: FailureReport, result: object) -> None:
        if not inspect.isawaitable(result):
            super()._finish(report, result)
        elif not _has_running_loop():  # At exit.
            if inspect.iscoroutine(result):
                result.close()
            self._leave_unhandled(report, None)
        else:
            task = asyncio.ensure_future(result)
            self._running = task, report
            task.add_done_callback(partial(self._on_task_done, report))

    def _on_task_done(self, report: FailureReport, task: asyncio.Future[object]) -> None:
        try:
            super()._finish(report, task.result())
        except asyncio.CancelledError:
            self._leave_unhandled(report, None)
        except Exception as error:
            self._leave_unhandled(report, error)
        finally:
            report.settle(handled=False)
            self._running = None
            self.watch()


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
