"""Command outcomes and their diagnostics."""

from __future__ import annotations

import unicodedata
from collections.abc import Callable
from dataclasses import dataclass, fields
from itertools import chain, islice, pairwise
from typing import TypeAlias

from nervix_ffi._data.arrow import ArrowRows
from nervix_ffi._data.html import outcome_to_html
from nervix_ffi._data.schema import Schema
from nervix_ffi._native.lexer import redact, tokenize
from nervix_ffi._native.partial import replace_fields, reported
from nervix_ffi._results.archives import Backup, Restore, Upload
from nervix_ffi._results.graph import Domain
from nervix_ffi._util.text import ELLIPSIS, one_line, printable, printable_text, truncate
from nervix_ffi.enums import Disposition, Origin, TransactionState, UploadFailure
from nervix_ffi.errors import (
    CommandFailed,
    Error,
    ReferenceExpired,
    TransactionError,
    UncertainError,
)

#: Called with the bytes of an archive transferred so far, and their total.
Progress: TypeAlias = Callable[[int, int], object]

#: The most diagnostics that a printed outcome includes.
MAX_DIAGNOSTICS = 20
#: The most characters shown before, inside and after a diagnostic's span.
MAX_EXCERPT_CHARS = 60


@dataclass(frozen=True)
class Diagnostic:
    """A server message about part of a command.

    Attributes:
        message: The problem.
        span: Its start and end as UTF-8 byte offsets, if known. An empty span marks where
            something is missing.
    """

    message: str
    span: tuple[int, int] | None = None

    def render(self, query: str, first_line: int = 1) -> str:
        """Format the offending line with carets under the span.

        Args:
            query: The command that the diagnostic refers to.
            first_line: The number of the command's first line.

        Returns:
            Two lines, or an empty string if there is no span.
        """
        if self.span is None:
            return ""
        data = query.encode("utf-8", "surrogatepass")
        start, end = self.span
        line_start = data.rfind(b"\n", 0, start) + 1
        line = data[line_start:].partition(b"\n")[0]
        start, end = start - line_start, max(start, end) - line_start
        parts = (
            part.decode("utf-8", "replace").replace("\t", "    ")
            for part in (line[:start], line[start:end], line[end:])
        )
        before, marked, after = parts
        if len(before) > MAX_EXCERPT_CHARS:
            before = ELLIPSIS + before[-MAX_EXCERPT_CHARS:]
        before = printable(before)
        marked = printable(truncate(marked, MAX_EXCERPT_CHARS))
        after = printable(truncate(after, MAX_EXCERPT_CHARS))
        number = str(data.count(b"\n", 0, line_start) + first_line)
        mark = " " * _width(before) + "^" * max(1, _width(marked))
        return f"{number} | {before}{marked}{after}\n{' ' * len(number)} | {mark}"


def _width(text: str) -> int:
    """Return the display width in terminal columns."""
    return len(text) + sum(unicodedata.east_asian_width(character) in "WF" for character in text)


@dataclass(frozen=True)
class StatementOutcome:
    """The outcome of one statement in a multi-statement command. The fields match Outcome's."""

    disposition: Disposition | int
    already_existed: bool
    message: str
    diagnostics: tuple[Diagnostic, ...]


@dataclass(frozen=True)
class OpenedSubscription:
    """The subscription that a command opened. The attributes match Subscription's."""

    name: str
    generation: int
    schema: Schema


@dataclass(frozen=True)
class PreviewId:
    """The identifier of a transaction's preview (Client manual, X-4).

    Attributes:
        transaction: The transaction's id.
        position: The number of operations that the preview covers.
        digest: An opaque fingerprint, which the server compares at COMMIT.
    """

    transaction: str
    position: int
    digest: bytes


@dataclass(frozen=True)
class ImpactReport:
    """The typed reply to DESCRIBE TRANSACTION (Client manual, X-4).

    Attributes:
        preview: The preview that the report describes.
        problems: Why the resulting graph would not build. Empty if the report is complete.
    """

    preview: PreviewId
    problems: tuple[str, ...]


@dataclass(frozen=True)
class TransactionStatus:
    """The status of a transaction at the time of a reply.

    Attributes:
        id: The transaction's id.
        domain: The domain that it changes.
        state: Whether it is open, or how it ended.
        accepted: The number of operations appended.
        applied: The number of operations that took effect.
        failing_operation: If FAILED, the operation that failed, counted from 1.
        error: If FAILED, the server's explanation.
    """

    id: str
    domain: str
    state: TransactionState | int
    accepted: int
    applied: int
    failing_operation: int | None = None
    error: str | None = None


@dataclass(frozen=True)
class StatePage:
    """One page of a relay's materialized state. ``Session.relay_state`` reads all pages.

    Attributes:
        batches: The rows, as Arrow data.
        continuation: The token for the next page, or an empty string on the last one.
    """

    batches: tuple[ArrowRows, ...]
    continuation: str


@dataclass(frozen=True, repr=False)
class Outcome:
    """The server's reply to a command (guide: "Errors and recovery").

    >>> outcome = session.execute("SHOW CREATE RELAY sales;")
    >>> print(outcome.disposition, outcome.message)
    COMPLETED CREATE RELAY sales SCHEMA sale UNBRANCHED CAPACITY 1;

    Printing an outcome shows its message and diagnostics.

    Attributes:
        disposition: Whether the command completed, or why it did not.
        message: The result as text, or the error message.
        reference: The execution's reference.
        query: The command with its secrets redacted. ``Execution.query`` is the original.
        diagnostics: Messages about parts of the command.
        statements: The outcome of each statement in a multi-statement command.
        origin: Whether the outcome is new or recovered. None for a client-side statement.
        already_existed: Whether IF NOT EXISTS left an existing object unchanged.
        subscription: Set for CREATE SUBSCRIPTION.
        transaction: The status of the command's transaction, if it has one.
        preview: The transaction's preview after the command was appended.
        impact: Set for DESCRIBE TRANSACTION.
        upload: Set for a completed UPLOAD.
        upload_failure: Why an upload did not complete.
        backup: Set for a completed BACKUP.
        restore: Set for RESTORE.
        state: Set for a command that reads a relay's materialized state.
        domains: Set for LIST DOMAINS.
        line: The command's first line in its script, counted from 1.
    """

    disposition: Disposition | int
    message: str
    reference: str | None = None
    query: str = ""
    diagnostics: tuple[Diagnostic, ...] = ()
    statements: tuple[StatementOutcome, ...] = ()
    origin: Origin | int | None = None
    already_existed: bool = False
    subscription: OpenedSubscription | None = None
    transaction: TransactionStatus | None = None
    preview: PreviewId | None = None
    impact: ImpactReport | None = None
    upload: Upload | None = None
    upload_failure: UploadFailure | int | None = None
    backup: Backup | None = None
    restore: Restore | None = None
    state: StatePage | None = None
    domains: tuple[Domain, ...] = ()
    line: int = 1

    @property
    def completed(self) -> bool:
        """Whether the command succeeded."""
        return self.disposition == Disposition.COMPLETED

    def __repr__(self) -> str:
        values = {**vars(self), "message": redact(self.message)}
        attributes = (
            f"{field.name}={values[field.name]!r}"
            for field in fields(self)
            if values.get(field.name, field.default) != field.default
        )
        return f"Outcome({', '.join(attributes)})"

    def __str__(self) -> str:
        lines = [printable_text(redact(self.message))]
        if not self.completed:
            lines[0] = f"the command ended {self.disposition}" + (
                f": {lines[0]}" if self.message else ""
            )
        diagnostics = dict.fromkeys(
            chain(
                self.diagnostics,
                *(statement.diagnostics for statement in reported(self, "statements") or ()),
            )
        )
        for diagnostic in islice(diagnostics, MAX_DIAGNOSTICS):
            if diagnostic.message != self.message:
                lines.append(printable_text(diagnostic.message))
            if diagnostic.span is not None:
                lines.append(diagnostic.render(self.query, self.line))
        if len(diagnostics) > MAX_DIAGNOSTICS:
            lines.append(f"{ELLIPSIS} and {len(diagnostics) - MAX_DIAGNOSTICS} more")
        return "\n".join(lines)

    def _repr_html_(self) -> str:
        return outcome_to_html(self)


def quote_filter(outcome: Outcome) -> Outcome:
    """Return the outcome of a generated subscription, quoting only the user's WHERE condition."""
    tokens = tokenize(outcome.query)
    starts = (after.start for word, after in pairwise(tokens) if word.text == "WHERE")
    start = next(starts, len(outcome.query))
    offset = len(outcome.query[:start].encode())
    diagnostics = tuple(
        Diagnostic(
            each.message,
            (each.span[0] - offset, each.span[1] - offset)
            if each.span and each.span[0] >= offset and start < len(outcome.query)
            else None,
        )
        for each in outcome.diagnostics
    )
    query = outcome.query[start:].removesuffix(";")
    return replace_fields(outcome, query=query, diagnostics=diagnostics)


_UNCERTAIN: dict[int, type[UncertainError]] = {
    Disposition.OUTCOME_UNKNOWN: UncertainError,
    Disposition.EXECUTION_REFERENCE_EXPIRED: ReferenceExpired,
}


def command_error(outcome: Outcome, *, recovered: bool = False) -> Error:
    """Build the exception for a command that did not complete.

    A ``recovered`` command has the reference of an earlier one. A conflict then refuses only the
    attempt at recovery, and leaves the earlier command's outcome unknown (Client manual, E-3).
    """
    kind = _UNCERTAIN.get(outcome.disposition)
    message = outcome.message
    if recovered and outcome.disposition == Disposition.EXECUTION_REFERENCE_CONFLICT:
        kind = UncertainError
        message = (
            f"the command may have happened, but it was not repeated exactly ({message}): "
            "prepare it again with its original query, domain and position, as the same user"
        )
    if reported(outcome, "upload_failure") == UploadFailure.INSTALLATION_FAILED:
        kind = UncertainError  # Another library reports it as FAILED (Client manual, U-4).
        message = (
            f"the upload failed or was not confirmed ({message}): "
            "run the same execution again, or look for its version with DESCRIBE RESOURCE"
        )
    if kind is not None:
        uncertain = kind(one_line(message))
        uncertain.outcome = outcome
        return uncertain
    status = reported(outcome, "transaction")
    ended = status is not None and status.state not in (
        TransactionState.OPEN,
        TransactionState.COMMITTING,
    )
    if ended or outcome.disposition in (
        Disposition.PREVIEW_STALE,
        Disposition.TRANSACTION_TAKEN_OVER,
    ):
        return TransactionError(outcome)
    return CommandFailed(outcome)
