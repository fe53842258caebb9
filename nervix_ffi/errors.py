"""Exceptions, which all derive from ``Error``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from nervix_ffi._util.text import describe_partial, printable_text
from nervix_ffi.enums import EndReason, OpenRefusal, ProcessingFailure, ReopenReason, Settlement

if TYPE_CHECKING:
    from nervix_ffi import Submission, aio
    from nervix_ffi._load.result import LoadResult
    from nervix_ffi._results.outcome import Outcome, TransactionStatus
    from nervix_ffi._results.submission import FailedRows, SubmissionOutcome


class Error(Exception):
    """The base class of this package's exceptions (guide: "Errors and recovery").

    An attribute that does not apply is None. Executions and submissions belong to the API that
    raised the error, blocking or asyncio.

    Attributes:
        execution: The command that failed. ``execution.run()`` recovers its outcome.
        reference: That command's reference.
        submission: The batch that failed, if it was sent.
        refusal: Why the server refused to open a producer or consumer.
        load_result: The outcomes of the rows that ``Producer.load`` had read.
        hint: A suggestion, such as the names that exist. It is the last line of the message.
    """

    hint: str | None = None
    # No static type fits both APIs: run() returns an outcome in one, and a coroutine in the other.
    execution: Any = None
    reference: str | None = None
    submission: Submission | aio.Submission | None = None
    refusal: OpenRefusal | int | None = None
    load_result: LoadResult | None = None
    #: The problem that ended a command's call, if the library has judged whether the command ran.
    _problem: str | None = None

    def __str__(self) -> str:
        # The message may contain untrusted text from the server.
        return printable_text(super().__str__()) + self._hint_line()

    def _hint_line(self) -> str:
        return "" if self.hint is None else f"\nHint: {self.hint}"

    def __reduce__(self) -> tuple[object, ...]:
        # Native handles cannot be pickled.
        state = {
            name: value
            for name, value in vars(self).items()
            if name not in ("execution", "submission", "submissions")
        }
        return (type(self), self.args, state)


class InvalidArgumentError(Error, ValueError):
    """An argument is invalid, or names a file that cannot be used. The request had no effect."""


class DataError(InvalidArgumentError):
    """Data is malformed or does not fit its field (guide: "Types and conversions").

    The message never contains a value. An attribute that does not apply is None.

    Attributes:
        reason: The problem, without its position.
        file: The path or URL of the file.
        row: The row in that file, or else in the source, counted from 0 without the header.
        line: The line of a text file on which the row starts, counted from 1.
        column: The name of the field, or of the column if it has no field.
        others: The further errors that ``Producer.validate`` found, at most 19.
    """

    others: tuple[DataError, ...] = ()
    #: The row's number in the whole source, if a load can skip it.
    _source_row: int | None = None

    def __init__(
        self,
        reason: str,
        *,
        file: str | None = None,
        row: int | None = None,
        line: int | None = None,
        column: str | None = None,
    ) -> None:
        super().__init__(reason)
        self.reason = reason
        self.file = file
        self.row = row
        self.line = line
        self.column = column

    def __str__(self) -> str:
        location = [] if self.file is None else [self.file]
        if self.line is not None:
            location.append(f"line {self.line}")
        elif self.row is not None:
            location.append(f"row {self.row}")
        if self.column is not None:
            location.append(f'column "{self.column}"')
        message = f"{', '.join(location)}: {self.reason}" if location else self.reason
        return "\n".join([printable_text(message), *map(str, self.others)])


class ConnectError(Error, ConnectionError):
    """No server is reachable, or the credentials were refused."""

    #: Whether ``connect`` failed on wrong or missing credentials. None with the official library.
    unauthenticated: bool | None = None


class TransportError(Error):
    """The connection was lost, or a backup's download failed. The next call reconnects."""


class UncertainError(Error):
    """A command, a batch or a settlement may have taken effect (Client manual, B-1).

    Every error that ends the wait for an outcome is one. After a timeout, a token, a close or a
    violation of the protocol, it is also a DeadlineError, CancelledError, ClosedError or
    ProtocolError. Nothing is run again unless you do so:

    * **A command:** ``error.execution.run()`` returns its outcome. Calling ``execute`` again could
      apply it twice. After a ClosedError, pass ``error.reference`` to ``prepare`` in a new session.
    * **A batch:** unless this is OutcomeUnknown, wait again with ``result`` or ``flush``, or read
      ``error.load_result``. Resend unknown rows only if their effects are idempotent.
    * **A settlement:** expect a redelivery. After a timeout or a token, you can settle again.

    ``execution`` is None for a batch and a settlement. An error of another class can follow effects
    too: see ProcessingFailed. A ``load`` that fails for another reason, such as a bad row, keeps
    that class even if its ``load_result`` has unknown rows.

    Attributes:
        outcome: The reply to a command, if there was one, or the outcome of an OutcomeUnknown.
    """

    outcome: Outcome | SubmissionOutcome | None = None


class ReferenceExpired(UncertainError):
    """The cluster no longer retains the command's outcome, by default after 15 minutes.

    The command may have run. Rerunning the execution cannot recover it; check for its effects.
    """


class MalformedRequest(UncertainError):
    """The server found a request malformed, oversized or invalid (Client manual, T-6 and C-8).

    The command may have run, but sending it again can fail in the same way, and end the connection
    for all other calls too. Do not rerun the execution automatically; check for its effects.
    """


class RejectedError(Error):
    """The server refused the request, which had no effect. Fix the cause before you repeat it.

    If the request was to open a producer or consumer, ``refusal`` is the reason.
    """


class DeadlineError(Error, TimeoutError):
    """The timeout expired. If the call waited for an outcome, this is also an UncertainError."""


class CancelledError(Error):
    """A ``CancelToken`` ended the call. This is not ``asyncio.CancelledError``.

    If the call waited for an outcome, this is also an UncertainError.
    """


class EventOverflowError(Error):
    """Events were dropped because they were read too slowly.

    Read them in a dedicated thread, or narrow the subscription.
    """


class ProtocolError(Error):
    """The server violated the protocol. If that ended the connection, the next call reconnects.

    If the call waited for an outcome, this is also an UncertainError.
    """


class TypeMismatchError(Error, TypeError):
    """A value was read as the wrong type, or a row class does not match the schema."""

    #: The name of the row class's attribute that does not match.
    field: str | None = None


class ClosedError(Error):
    """The object was closed, or its session has ended. Open a new one.

    If the call waited for an outcome, this is also an UncertainError.

    Attributes:
        unauthenticated: Whether the session ended because a reconnect's credentials were refused.
    """

    unauthenticated: bool = False


class SubscriptionEndedError(ClosedError):
    """The server ended a subscription because its relay was dropped or changed. Subscribe again.

    With another library, too many unread rows or an error in reading them also end a subscription.

    Attributes:
        reason: The server's reason, or None if the library does not report it.
    """

    reason: EndReason | int | None = None


class InterruptedReadError(Error):
    """A consumer lost its connection, or the server ended it, as on STOP (Client manual, B-16).

    Keep reading: unsettled batches are redelivered.
    """


class ReopenRequiredError(Error):
    """The producer or consumer has ended. Open a new one (Client manual, B-16).

    Attributes:
        reason: Why it ended.
    """

    reason: ReopenReason | int | None = None


class UnsupportedError(Error, NotImplementedError):
    """The loaded library lacks this feature. Use the bundled one (guide: "Other libraries")."""


class CommandFailed(Error):
    """The server did not complete a command.

    Attributes:
        outcome: The server's reply, including its diagnostics.
        preceding: In a script, the first words of each earlier statement that stays in effect.
        file: The script's path, if it was read from a file.
        domain_status: After ``Plan.apply``, the status of each domain, such as "stopped".
    """

    preceding: tuple[str, ...] = ()
    file: str | None = None
    domain_status: dict[str, str] | None = None

    def __init__(self, outcome: Outcome) -> None:
        super().__init__(outcome)
        self.outcome = outcome

    def __str__(self) -> str:
        text = str(self.outcome) if self.file is None else f"{self.file}: {self.outcome}"
        return text + describe_partial(self.preceding, self.domain_status) + self._hint_line()


class TransactionError(CommandFailed):
    """The transaction failed, expired or was taken over, or its preview is stale."""

    @property
    def status(self) -> TransactionStatus | None:
        """The transaction's status, or None if the server did not report it."""
        return self.outcome.transaction


class IncompletePlanError(TransactionError):
    """The statements of a plan would leave a graph that does not build."""

    @property
    def problems(self) -> tuple[str, ...]:
        """The diagnostics of the server's impact report, such as a missing schema."""
        return self.outcome.impact.problems if self.outcome.impact else ()


class BatchFailed(Error):
    """A batch was refused, failed, or has an unknown outcome (guide: "Sending rows").

    Flushing or closing a producer raises this once for the failures that it waited for, and for
    earlier ones that were not reported. ``Producer.load`` raises it with ``load_result``.
    The subclass is that of the least certain batch, so NotAdmitted means that none had an effect.

    Attributes:
        outcome: The least certain outcome: unknown, or else failed, or else not admitted.
        count: The number of failed batches.
        submissions: The first 100 of them.
        failed_rows: Their rows and outcomes, which a writer sets instead of ``submissions``.
    """

    submissions: tuple[Submission | aio.Submission, ...]
    failed_rows: tuple[FailedRows, ...] = ()

    def __init__(
        self,
        outcome: SubmissionOutcome,
        submissions: Sequence[Submission | aio.Submission] = (),
        count: int = 1,
    ) -> None:
        super().__init__(outcome)
        self.outcome = outcome
        self.submissions = tuple(submissions)
        self.count = count

    def __str__(self) -> str:
        if self.count == 1:
            return str(self.outcome)
        return f"{self.count} batches failed. The least certain: {self.outcome}"


class NotAdmitted(BatchFailed):
    """The ingestor refused the batch. It had no effect."""


class ProcessingFailed(BatchFailed):
    """The graph failed to process the batch. It may have had partial effects.

    This is not an UncertainError, because the outcome is known. Resending it can repeat effects.
    """

    def __str__(self) -> str:
        if self.outcome.failure != ProcessingFailure.ACK_TIMED_OUT:
            return super().__str__()
        cause = "an unread emitter, attached or DETACHED; check that each has a consumer"
        return f"{super().__str__()}\nHint: the likely cause is {cause}"


class OutcomeUnknown(BatchFailed, UncertainError):
    """The batch may have had effects. Resend it only if its effects are idempotent."""

    outcome: SubmissionOutcome


class SettlementFailed(Error):
    """The server did not confirm a settlement (guide: "Consumers").

    The batch is redelivered unless it was already settled.

    Attributes:
        settlement: The server's reply.
    """

    def __init__(self, message: str, settlement: Settlement | int) -> None:
        super().__init__(message, settlement)
        self.settlement = settlement

    def __str__(self) -> str:
        return str(self.args[0])
