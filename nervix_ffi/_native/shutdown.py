"""Flushing and reporting unfinished batches and rows when their owner or the process ends."""

from __future__ import annotations

import atexit
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, Protocol

from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.log import read_logs
from nervix_ffi._util.platform import register_at_fork
from nervix_ffi.errors import Error

#: How long to wait for batches in flight after an exception, a cancellation or the program's end.
EXIT_FLUSH_TIMEOUT_S = 2.0


class Unfinished(Protocol):
    """The native state of a producer or a writer. It must not refer to its owner."""

    def start_flush(self) -> object:
        """Start sending whatever is buffered. Never waits."""

    def wait(self, deadline: Deadline) -> None:
        """Block until everything has an outcome, also if the owner belongs to an event loop."""

    def report(self, event: str) -> None:
        """Warn about whatever is not known to be completed. Never waits."""


def exit_flush_timeout(error: BaseException) -> float:
    """Return how long to keep flushing after the error has interrupted ``close``."""
    # A timeout, a token or Ctrl-C asks to end this very flush.
    return 0 if isinstance(error, (Error, KeyboardInterrupt)) else EXIT_FLUSH_TIMEOUT_S


def limit(deadline: Deadline) -> Deadline:
    """Shorten a wait for batches if a finalizer makes it while the interpreter shuts down."""
    if not sys.is_finalizing():
        return deadline
    limited = Deadline(min(deadline.remaining(), EXIT_FLUSH_TIMEOUT_S), deadline.cancel)
    limited.deferred_timeout = deadline.deferred_timeout
    return limited


class ExitFlush:
    """Flushes and reports whatever is unfinished when the process ends.

    Attributes:
        started: Whether it has begun. A call that adds work after that must pass it to ``finish``.
    """

    def __init__(self) -> None:
        self._tracked: weakref.WeakKeyDictionary[Unfinished, weakref.finalize[Any, Any]] = (
            weakref.WeakKeyDictionary()
        )
        #: Reported at exit, so that the collection of their owners need not repeat it.
        self._finished: weakref.WeakSet[Unfinished] = weakref.WeakSet()
        self._atexit_hook: weakref.ref[Callable[[], None]] | None = None
        self._has_multiprocessing_hook = False
        self._reset()

    def _reset(self) -> None:
        self.started = False
        self._waited_s = 0.0
        #: The deadline of the flush that is running. A callback's own writes share it.
        self._running: Deadline | None = None
        self._tracked.clear()

    def install(self) -> None:
        """Register the hooks for this process and its children."""
        self._hook_atexit()
        # Not at the first producer: a thread may open that after the child's finalizers have run.
        self._hook_multiprocessing()
        register_at_fork(after_in_child=self._reset)
        register_at_fork(after_in_child=self._hook_multiprocessing)

    def track(self, owner: object, state: Unfinished) -> weakref.finalize[Any, Any]:
        """Flush ``state`` at exit, or report it if ``owner`` is collected first.

        Returns:
            The finalizer. Detach it once everything has been reported.
        """
        self._hook_atexit()
        finalizer = weakref.finalize(owner, self._discard, state)
        finalizer.atexit = False
        self._tracked[state] = finalizer
        return finalizer

    def finish(self, *states: Unfinished) -> None:
        """Flush within what is left of the exit's time limit, then report the rest."""
        seconds = max(0.0, EXIT_FLUSH_TIMEOUT_S - self._waited_s)
        outer = self._running
        deadline = outer or Deadline(seconds, None)
        with ExitStack() as reports:  # Neither Ctrl-C nor a failing callback skips a report.
            for state in states:
                reports.callback(state.report, "was still open at exit")
                self._finished.add(state)
            try:
                self._running = deadline
                for state in states:
                    state.start_flush()
                for state in states:
                    with suppress(Error):
                        state.wait(deadline)
            finally:
                if outer is None:
                    self._running = None
                    self._waited_s += seconds - deadline.remaining()

    def _discard(self, state: Unfinished) -> None:
        # One that is not tracked belongs to the parent process.
        if state in self._tracked and state not in self._finished:
            state.report("was discarded")

    def _finish_all(self) -> None:
        if not self.started:
            self.started = True
            states = [reference() for reference in self._tracked.keyrefs()]
            self.finish(*(s for s in states if s is not None and self._tracked[s].alive))
            read_logs()

    def _hook_atexit(self) -> None:
        """Register the hook, again if a task runner has cleared the hooks after its fork."""
        if self._atexit_hook is None or self._atexit_hook() is None:
            # Only atexit holds this bound method, so the reference dies with the registration.
            self._atexit_hook = weakref.ref(atexit.register(self._finish_all))

    def _hook_multiprocessing(self) -> None:
        """Run in a child of ``multiprocessing`` too, which may leave without calling atexit hooks.

        A child has loaded ``multiprocessing.util`` by the time that it is forked or imports this.
        """
        util = sys.modules.get("multiprocessing.util")
        if util is None or self._has_multiprocessing_hook:
            return

        def is_child() -> bool:
            return sys.modules["multiprocessing"].parent_process() is not None

        def run_unless_threads_remain() -> None:
            others = set(threading.enumerate()) - {threading.current_thread()}
            if is_child() and all(thread.daemon for thread in others):
                self._finish_all()

        def run_after_threads() -> None:
            if is_child():
                try:
                    self._join_threads()
                finally:
                    self._finish_all()

        def add_finalizers(_: object) -> None:
            # Queues close at priority 10, and a callback or a log handler may report through one.
            util.Finalize(None, run_unless_threads_remain, exitpriority=20)
            util.Finalize(None, run_after_threads, exitpriority=-1)

        add_finalizers(None)
        util.register_after_fork(self, add_finalizers)  # A new child starts with no finalizers.
        self._has_multiprocessing_hook = True

    def _join_threads(self) -> None:
        """Wait for a child's other threads, which may still write. Since 3.13, Python has."""
        if sys.version_info < (3, 13):
            # The child prints its traceback after this, so wait then only if rows are at stake.
            has_crashed = isinstance(sys.exc_info()[1], Exception)
            if self._tracked or not has_crashed:
                # The child is about to call this, and has no hook after it. Joining the threads
                # instead would wait forever for those of an executor.
                threading._shutdown()  # type: ignore[attr-defined]


exit_flush = ExitFlush()
exit_flush.install()
