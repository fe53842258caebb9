"""The exceptions. Every one of them is an ``Error``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from nervix_ffi._text import describe_partial, printable_text
from nervix_ffi.enums import EndReason, ErrorKind, OpenRefusal, ReopenReason, Settlement

if TYPE_CHECKING:
    from nervix_ffi._results.load import LoadResult
    from nervix_ffi._results.outcome import Outcome, TransactionStatus
    from nervix_ffi._results.submission import SubmissionOutcome
    from nervix_ffi._runtime.write_buffer import FailedRows


class Error(Exception):
    """Any failure that this package reports.

    ``execution`` is the command that failed, and ``reference`` its reference. The command may have happened: ``execution.run()``
    finds out. ``submission`` is the batch that failed. It is None when nothing was sent.
    """

    #: An Execution, or that of ``nervix_ffi.aio``.
    execution: Any = None
    reference: str | None = None
    #: A Submission, or that of ``nervix_ffi.aio``.
    submission: Any = None
    #: Why the server refused to open a producer or a consumer.
    refusal: OpenRefusal | int | None = None
    #: The outcomes of the rows that ``Producer.load`` had read when it raised this error.
    load_result: LoadResult | None = None

    def __str__(self) -> str:
        # The message may quote a server.
        return printable_text(super().__str__())

    def __reduce__(self) -> tuple[object, ...]:
        # These hold memory of this process, and cannot be pickled.
        state = {
            name: value
            for name, value in vars(self).items()
            if name not in ("execution", "submission", "submissions")
        }
        return (type(self), self.args, state)


class InvalidArgumentError(Error, ValueError):
    """An argument is wrong. Nothing was sent."""


class DataError(InvalidArgumentError):
    """Data is malformed or does not fit its field (guide: "Files and types").

    The message never contains a value. An attribute that does not apply is None.

    Attributes:
        reason: The problem, without its position.
        file: The path or URL of the file.
        row: The row in that file, or else in the source, counted from 0 without the header.
        line: The line of a text file on which the row starts, counted from 1.
        column: The name of the field, or of the column if it has no field.
    """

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
        place = [] if self.file is None else [self.file]
        if self.line is not None:
            place.append(f"line {self.line}")
        elif self.row is not None:
            place.append(f"row {self.row}")
        if self.column is not None:
            place.append(f'column "{self.column}"')
        return printable_text(f"{', '.join(place)}: {self.reason}" if place else self.reason)


class ConnectError(Error, ConnectionError):
    """No session could be opened. No server answered, or the credentials were refused."""

    #: Whether ``connect`` failed on wrong or missing credentials. None with the official library.
    unauthenticated: bool | None = None


class TransportError(Error):
    """The connection was lost. The next call opens another one."""


class UncertainError(Error):
    """The command may have happened. Run the same ``execution`` again to find out. A new one could do it twice."""

    outcome: Outcome | None = None


class ReferenceExpired(UncertainError):
    """The command may have happened, and the cluster has forgotten it: it does so after 15 minutes by default.

    Look for what the command would have changed. Running it again does not help.
    """


class RejectedError(Error):
    """The server refused the request. This attempt changed nothing. ``refusal`` says why no producer or consumer was opened."""


class DeadlineError(Error, TimeoutError):
    """The timeout passed. A command may have happened all the same: run its ``execution`` again to find out."""


class CancelledError(Error):
    """A ``CancelToken`` ended the call. This is not asyncio's CancelledError.

    A command may have happened all the same: run its ``execution`` again to find out.
    """


class EventOverflowError(Error):
    """Events came faster than they were read, and some are lost. Read them in a thread of its own, or subscribe to fewer."""


class ProtocolError(Error):
    """The server broke the protocol, and the session ended. The next call opens another one."""


class TypeMismatchError(Error, TypeError):
    """A value was read as the wrong type, or a model does not match the schema."""

    #: The name of the model's field that does not match.
    field: str | None = None


class ClosedError(Error):
    """The object was closed. Open a new one.

    A command that was waited for may have happened. Another session can find out: see ``Session.prepare``.
    """

    def __str__(self) -> str:
        if self.reference is None:
            return super().__str__()
        recovery = f"in another session, run prepare(query, reference={self.reference!r})"
        return f"{super().__str__()}. The command may have happened; {recovery}"


class SubscriptionEndedError(ClosedError):
    """The server ended a subscription because its relay was dropped or changed. Subscribe again.

    Attributes:
        reason: The server's reason, or None if the library does not report it.
    """

    reason: EndReason | int | None = None


class InterruptedReadError(Error):
    """The connection of a consumer was lost. Read on: what was not acknowledged is delivered again."""


class ReopenRequiredError(Error):
    """The producer or the consumer has ended. Open a new one. ``reason`` says why."""

    reason: ReopenReason | int | None = None


class UnsupportedError(Error, NotImplementedError):
    """The loaded library cannot do this. Use the one that comes with the package."""


#: The class for each kind of error of the library.
ERROR_CLASSES: dict[int, type[Error]] = {
    ErrorKind.INVALID_ARGUMENT: InvalidArgumentError,
    ErrorKind.CONNECT: ConnectError,
    ErrorKind.TRANSPORT: TransportError,
    ErrorKind.UNCERTAIN: UncertainError,
    ErrorKind.REJECTED: RejectedError,
    ErrorKind.DEADLINE: DeadlineError,
    ErrorKind.CANCELLED: CancelledError,
    ErrorKind.OVERFLOW: EventOverflowError,
    ErrorKind.PROTOCOL: ProtocolError,
    ErrorKind.TYPE: TypeMismatchError,
    ErrorKind.CLOSED: ClosedError,
    ErrorKind.INTERRUPTED: InterruptedReadError,
    ErrorKind.REOPEN_REQUIRED: ReopenRequiredError,
}


class CommandFailed(Error):
    """The server did not complete a command. The message marks what is wrong in it, and ``outcome`` is the server's answer."""

    #: The first words of the statements that took effect before, if the command is part of a script.
    preceding: tuple[str, ...] = ()
    #: The file of that script, if it was read from one.
    file: str | None = None
    #: After ``Plan.apply``, the status of each domain of the script, such as "stopped".
    domain_status: dict[str, str] | None = None

    def __init__(self, outcome: Outcome) -> None:
        super().__init__(outcome)
        self.outcome = outcome

    def __str__(self) -> str:
        text = str(self.outcome) if self.file is None else f"{self.file}: {self.outcome}"
        return text + describe_partial(self.preceding, self.domain_status)


class TransactionError(CommandFailed):
    """The transaction does not take the command: it failed, expired, was taken over, or is not what ``commit`` expected.

    ``status`` says how the transaction stands.
    """

    @property
    def status(self) -> TransactionStatus | None:
        """How the transaction stands. None when the server does not say."""
        return self.outcome.transaction


class IncompletePlanError(TransactionError):
    """The statements of a plan would leave a graph that does not build."""

    @property
    def problems(self) -> tuple[str, ...]:
        """The diagnostics of the server's impact report, such as a missing schema."""
        return self.outcome.impact.problems if self.outcome.impact else ()


class BatchFailed(Error):
    """A batch was not processed. ``outcome`` says what became of it.

    ``Producer.flush``, ``close`` and the end of a producer's block raise it once for all batches whose ``result`` nobody called.
    ``count`` says how many there are, and ``submissions`` has the first 100.
    """

    #: From a writer, instead of ``submissions``: the rows and outcomes of the first 100 batches.
    failed_rows: tuple[FailedRows, ...] = ()

    def __init__(
        self, outcome: SubmissionOutcome, submissions: Sequence[Any] = (), count: int = 1
    ) -> None:
        super().__init__(outcome)
        self.outcome = outcome
        self.submissions = tuple(submissions)
        self.count = count

    def __str__(self) -> str:
        return (
            str(self.outcome)
            if self.count == 1
            else f"{self.count} batches failed. The first: {self.outcome}"
        )


class NotAdmitted(BatchFailed):
    """The ingestor did not take the batch. Nothing happened."""


class ProcessingFailed(BatchFailed):
    """The graph could not process the batch. A part of its effects may have happened."""


class OutcomeUnknown(BatchFailed):
    """Nobody knows whether the batch was processed. Send it again only if doing it twice is harmless."""


class SettlementFailed(Error):
    """A delivery was not settled as asked. ``settlement`` says why. The delivery comes again, unless it was settled before."""

    def __init__(self, message: str, settlement: Settlement | int) -> None:
        super().__init__(message, settlement)
        self.settlement = settlement

    def __str__(self) -> str:
        return str(self.args[0])
