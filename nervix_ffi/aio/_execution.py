"""Executions: commands that are safe to run again."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.lexer import redact
from nervix_ffi._native.library import CData, lib, library
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import call_with_outputs, require
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.uncertainty import mark_uncertain
from nervix_ffi._results.outcome import Outcome, PreviewId, Progress, command_error
from nervix_ffi._results.outcome_reader import read_outcome
from nervix_ffi._util.callbacks import call_back, check_callback
from nervix_ffi._util.pickling import Uncopyable, annotate
from nervix_ffi.aio._concurrency import INTERRUPTIONS
from nervix_ffi.aio._wait import wait
from nervix_ffi.enums import Disposition
from nervix_ffi.errors import (
    ClosedError,
    ConnectError,
    Error,
    ProtocolError,
    TransportError,
    UncertainError,
)


class Execution(Uncopyable):
    """A command that is applied at most once, however often it is run (Client manual, B-1).

    >>> execution = session.prepare("CREATE SCHEMA refund (item STRING, cents I64);")
    >>> first = await execution.run(timeout=10)
    >>> again = await execution.run(timeout=10)
    >>> print(first.disposition, again.reference == first.reference)
    COMPLETED True

    Get one from ``Session.prepare``, or from ``error.execution`` after an interrupted call. Running
    a BACKUP again retries a failed download (B-8), and a RESTORE streams its archive again (B-10).

    Client-side statements (USE, LIST DOMAINS, subscriptions and clocks) take effect again once
    their outcome has been returned.
    """

    def __init__(
        self, session: Handle, query: str, pointer: CData, line: int, *, recovered: bool
    ) -> None:
        self._session = session
        self._pointer = pointer
        #: Whether it repeats a command under an earlier reference.
        self._recovered = recovered
        #: Whether a run has begun on an open session, this one or an earlier one.
        self._has_begun = recovered
        #: Whether a run has left its effect unknown, and no later one has returned an outcome.
        self._is_uncertain = False
        #: Called with each outcome of the command.
        self._on_outcome: Callable[[Outcome], object] | None = None
        self.query = query
        #: The command's first line in its script.
        self.line = line

    def __repr__(self) -> str:
        return f"<Execution {self.reference} of {redact(self.query)!r}>"

    @property
    def reference(self) -> str:
        """The identifier under which the cluster stores the command's outcome."""
        return str(call_with_outputs(lib.nx_execution_reference, self._pointer, out="text")[0])

    @property
    def position(self) -> int | None:
        """The number of earlier operations in its transaction. None if unsent or outside one."""
        values = call_with_outputs(lib.nxx_execution_position, self._pointer, out="uint64_t")
        return values[0] if values else None

    @property
    def preview(self) -> PreviewId | None:
        """The preview that a COMMIT expects, or None for any other command."""
        values = call_with_outputs(
            lib.nxx_execution_preview, self._pointer, out="text uint64_t bytes"
        )
        return PreviewId(*values) if values else None

    async def run(
        self,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
        check: bool = True,
        progress: Progress | None = None,
    ) -> Outcome:
        """Run the command, or recover its outcome if it has already run.

        Args:
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: A token that ends the wait.
            check: If false, return a refusal instead of raising CommandFailed.
            progress: A plain function that UPLOAD, BACKUP and RESTORE call with the bytes
                transferred and their total.

        Returns:
            The outcome.

        Raises:
            CommandFailed: The server did not complete the command.
            UncertainError: The command may have run, as after any timeout or token. Recover its
                outcome with ``error.execution.run()``, which also works after Ctrl-C.
        """
        report = None
        if progress is not None:
            # It runs inside the native wait, where nothing can be awaited.
            check_callback(progress, "progress")
            require("nxx_session_progress", "progress=")
            report = partial(self._report, progress)
        deadline = Deadline(timeout, cancel)
        out = Owner("nx_outcome", lib.nx_outcome_free)
        if debug := logger.isEnabledFor(logging.DEBUG):
            logger.debug("command %s: %r", self.reference, redact(self.query))
        try:
            self._begin_run()
            arguments = self._pointer, TOKEN, out.address
            await wait(self._session, lib.nx_session_execute, deadline, *arguments, between=report)
            if report is not None:
                report()
            outcome = self._read_outcome(out.pointer)
            if debug:
                logger.debug("command %s: %s", self.reference, outcome.disposition)
            if check and not outcome.completed:
                raise command_error(outcome, recovered=self._recovered)
            return outcome
        except BaseException as error:
            is_outage = isinstance(error, (ConnectError, TransportError))
            if is_outage and self._is_uncertain and not library().bundled:
                # The official library judges only the current run.
                raise self._restate_as_uncertain(error) from error
            self._attach_to(error)
            self._is_uncertain |= isinstance(error, UncertainError) or not isinstance(error, Error)
            raise

    def _restate_as_uncertain(self, error: BaseException) -> UncertainError:
        uncertain = UncertainError(f"an earlier run may have taken effect: {error}")
        self._attach_to(uncertain)
        return uncertain

    def _begin_run(self) -> None:
        self._session.require_open()
        self._has_begun = True

    def _attach_to(self, error: BaseException) -> None:
        """Let the caller recover the command, without changing an exception that is theirs."""
        reference = self.reference
        if isinstance(error, Error):
            error.execution = self
            error.reference = reference
            # The library has seen every attempt, so its judgement stands, except for a timeout or a
            # token (D-4).
            is_judged = isinstance(error, (ClosedError, ProtocolError)) and error._problem
            if self._has_begun and not is_judged:
                mark_uncertain(error)
        elif not (isinstance(error, INTERRUPTIONS) and annotate(error, self, reference)):
            logger.warning(
                "%s interrupted a command that may have run; to recover its outcome, run "
                "prepare(query, reference=%r)",
                type(error).__name__,
                reference,
            )

    def _read_outcome(self, pointer: CData) -> Outcome:
        outcome = read_outcome(pointer, self.query, self.line)
        self._is_uncertain = outcome.disposition == Disposition.OUTCOME_UNKNOWN
        if self._on_outcome is not None:
            self._on_outcome(outcome)
        return outcome

    def _report(self, progress: Progress) -> None:
        counts = call_with_outputs(
            lib.nxx_session_progress, self._session.pointer, self._pointer, out="uint64_t uint64_t"
        )
        if counts is not None:
            call_back(progress, *counts)
