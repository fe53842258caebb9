"""Waiting for several producers and commands in one thread."""

from __future__ import annotations

import math
from typing import Any

from nervix_ffi._native.call import Call, Pause
from nervix_ffi._native.deadline import NO_DEADLINE, CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN
from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import require
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.uncertainty import mark_uncertain
from nervix_ffi._native.waker import Waker
from nervix_ffi._results.outcome import Outcome
from nervix_ffi._sync.execution import Execution
from nervix_ffi._sync.in_flight import InFlight
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi.errors import Error, InvalidArgumentError


class _Command:
    """A command that runs while nothing blocks on it."""

    def __init__(self, execution: Execution, waker: Waker) -> None:
        self.outcome = Owner("nx_outcome", lib.nx_outcome_free)
        self.error: Error | None = None
        self.call = Call(waker)
        arguments = execution._pointer, TOKEN, self.outcome.address
        try:
            execution._begin_run()
            self.call.start(execution._session, lib.nx_session_execute, NO_DEADLINE, arguments)
        except Error as error:
            execution._attach_to(error)
            raise

    def poll(self) -> bool:
        """Return whether it has ended."""
        try:
            has_ended = bool(self.outcome) or self.error is not None or self.call.poll()
        except Error as error:
            self.error = error
            has_ended = True
        if has_ended:
            self.call.end()
        return has_ended


class Selector(Uncopyable):
    """Waits for several ``InFlight`` objects and commands at once, in one thread.

    >>> batches = nervix_ffi.InFlight(session.open_producer("till"))
    >>> batches.submit([{"item": "lamp", "cents": 4200}], "order 7")
    >>> execution = session.prepare("SHOW CREATE RELAY sales;")
    >>> with nervix_ffi.Selector() as selector:
    ...     selector.add(batches)
    ...     selector.wait(timeout=10) == [batches]
    ...     [(tag, outcome)] = batches.poll()
    ...     selector.add(execution)
    ...     selector.wait(timeout=10) == [execution]
    ...     selector.outcome(execution).completed
    True
    True
    True

    It is not thread-safe: another thread can end a wait through ``cancel``. In asyncio, use tasks
    instead.
    """

    def __init__(self) -> None:
        self._waker = Waker()
        self._sources: dict[InFlight[Any] | Execution, _Command | None] = {}

    def __enter__(self) -> Selector:
        return self

    def __exit__(self, *_: object) -> None:
        for source in list(self._sources):
            self.remove(source)

    def add(self, source: InFlight[Any] | Execution) -> None:
        """Watch batches in flight, or start a command. Adding it again does nothing.

        Args:
            source: A blocking InFlight or Execution.

        Raises:
            ClosedError: The command's session was closed.
            UnsupportedError: The library is not the bundled one.
        """
        require("nxx_cancel_with_waker", "Selector")
        if source in self._sources:
            return
        if isinstance(source, InFlight):
            self._sources[source] = None
        elif isinstance(source, Execution):
            self._sources[source] = command = _Command(source, self._waker)
            command.poll()
        else:
            raise TypeError(f"expected a blocking InFlight or Execution, not {source!r}")

    def remove(self, source: InFlight[Any] | Execution) -> None:
        """Stop watching. A command that was sent keeps running, and ``run`` recovers its outcome.

        Args:
            source: An object that was added. Any other is ignored.
        """
        if (command := self._sources.pop(source, None)) is not None:
            command.call.end()

    def wait(
        self, *, timeout: float | None = None, cancel: CancelToken | None = None
    ) -> list[InFlight[Any] | Execution]:
        """Wait until a batch has finished or a command has ended.

        Args:
            timeout: Seconds to wait. None waits forever.
            cancel: A token that ends the wait.

        Returns:
            The ready objects. An InFlight is ready while ``poll`` would return something, and once
            it is closed. A command stays ready until it is removed.

        Raises:
            DeadlineError: Nothing became ready in time. If batches or commands are in flight, they
                stay so, and it is also an UncertainError.
        """
        deadline = Deadline(timeout, cancel)
        pause = Pause(self._waker)
        watches: dict[InFlight[Any] | Execution, Call] = {}
        try:
            pause.start(None, deadline, math.inf, None, None)
            for source in self._sources:
                if isinstance(source, InFlight):
                    watches[source] = call = Call(self._waker)
                    handle = source._ledger.handle(source._group)
                    call.start(handle, source._group.wait_function, NO_DEADLINE, (TOKEN,))
            while not (ready := self._poll(watches)):
                deadline.check("no batch or command has finished")
                running = [command.call for command in self._sources.values() if command]
                waits = [pause, *watches.values(), *running]
                self._waker.sleep(min(each.remaining() for each in waits))
            return ready
        except Error as error:
            if any(isinstance(source, Execution) or len(source) for source in self._sources):
                mark_uncertain(error)
            raise
        finally:
            for each in (pause, *watches.values()):
                each.end()

    def outcome(self, execution: Execution) -> Outcome:
        """Return the outcome of a ready command, as ``execution.run(check=False)`` would.

        Args:
            execution: A command that ``wait`` has returned.

        Returns:
            The outcome.

        Raises:
            InvalidArgumentError: The command is not ready.
            UncertainError: The command may have run. To recover its outcome, remove it and add it
                again.
        """
        command = self._sources.get(execution)
        if command is None or not command.poll():
            raise InvalidArgumentError("the command is not ready; add it, and wait for it first")
        if command.error is not None:
            execution._attach_to(command.error)
            raise command.error
        return execution._read_outcome(command.outcome.pointer)

    def _poll(
        self, watches: dict[InFlight[Any] | Execution, Call]
    ) -> list[InFlight[Any] | Execution]:
        return [
            source
            for source, command in list(self._sources.items())
            if (isinstance(source, InFlight) and source._peek(every=False))
            or (command or watches[source]).poll()
        ]
