"""What became of a command."""

from __future__ import annotations

import json
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass, fields
from itertools import chain, islice
from typing import TYPE_CHECKING, TypeAlias

from nervix_ffi._data.arrow import Exported, Table
from nervix_ffi._data.html import show_outcome
from nervix_ffi._data.schema import Schema, read_schema
from nervix_ffi._native.library import has_extension, lib
from nervix_ffi._native.marshal import Out, call_with_outputs, check, read_text
from nervix_ffi._partial import partial_result, reported
from nervix_ffi._plexus.lexer import redact
from nervix_ffi._results.archives import (
    Backup,
    Restore,
    Upload,
    read_backup,
    read_restore,
    read_upload,
)
from nervix_ffi._results.domain import Domain
from nervix_ffi._text import ELLIPSIS, cut, one_line, printable, printable_text
from nervix_ffi.enums import Disposition, Origin, TransactionState, UploadFailure, enum_or_int
from nervix_ffi.errors import (
    CommandFailed,
    Error,
    ReferenceExpired,
    TransactionError,
    UncertainError,
)

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: Gets the bytes of an archive that were moved, and how many there are.
Progress: TypeAlias = Callable[[int, int], object]

#: How many diagnostics the text of an outcome shows, and how many characters of a line before, in and after the marked part.
REMARKS, SHOWN = 20, 60


@dataclass(frozen=True)
class Diagnostic:
    """A remark of the server on a part of a command.

    ``span`` is where that part begins and ends, in bytes of UTF-8. An empty span is a place where something is missing.
    """

    message: str
    span: tuple[int, int] | None = None

    def render(self, query: str, first_line: int = 1) -> str:
        """The line of ``query`` that the remark is about, with a mark under the part in question.

        ``first_line`` is the number of the first line.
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
        if len(before) > SHOWN:
            before = ELLIPSIS + before[-SHOWN:]
        before, marked, after = (
            printable(before),
            printable(cut(marked, SHOWN)),
            printable(cut(after, SHOWN)),
        )
        number = str(data.count(b"\n", 0, line_start) + first_line)
        mark = " " * _width(before) + "^" * max(1, _width(marked))
        return f"{number} | {before}{marked}{after}\n{' ' * len(number)} | {mark}"


def _width(text: str) -> int:
    """Columns on a terminal."""
    return len(text) + sum(unicodedata.east_asian_width(character) in "WF" for character in text)


@dataclass(frozen=True)
class StatementOutcome:
    """What became of one statement of a command that has several."""

    disposition: Disposition | int
    already_existed: bool
    message: str
    diagnostics: tuple[Diagnostic, ...]


@dataclass(frozen=True)
class OpenedSubscription:
    """The subscription that a command opened."""

    name: str
    generation: int
    schema: Schema


@dataclass(frozen=True)
class PreviewId:
    """What a transaction held after ``position`` operations. Two that are equal stand for the same operations."""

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
    """How a transaction stood when the server answered.

    ``accepted`` and ``applied`` count its operations. ``failing_operation`` (from 1) and ``error`` say why its state is FAILED.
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
    """A page of a state that a command showed. ``continuation`` asks for the next one, and is empty after the last."""

    batches: tuple[Table, ...]
    continuation: str


@dataclass(frozen=True, repr=False)
class Outcome:
    """What a server answered to a command.

    >>> outcome = session.execute("SHOW CREATE RELAY sales;")
    >>> print(outcome.disposition, outcome.message)
    COMPLETED CREATE RELAY sales SCHEMA sale UNBRANCHED CAPACITY 1;

    ``print(outcome)`` shows the message, and marks in the command what is wrong with it. ``reference`` is the command's reference.
    ``origin`` says whether this run executed the command or recovered what an earlier one did. It is None when no server was asked.

    Some fields are there for some commands only: ``subscription``, ``upload``, ``backup``, ``restore`` and ``state``. Of a command
    in a transaction, ``transaction`` is how that stands, ``preview`` what it holds, and ``statements`` has an outcome for each
    statement.
    """

    disposition: Disposition | int
    message: str
    reference: str | None = None
    #: The command, with its secrets redacted. ``Execution.query`` is the original.
    query: str = ""
    diagnostics: tuple[Diagnostic, ...] = ()
    statements: tuple[StatementOutcome, ...] = ()
    origin: Origin | int | None = None
    already_existed: bool = False
    subscription: OpenedSubscription | None = None
    transaction: TransactionStatus | None = None
    preview: PreviewId | None = None
    #: Set for DESCRIBE TRANSACTION.
    impact: ImpactReport | None = None
    upload: Upload | None = None
    #: Why the server refused an upload.
    upload_failure: UploadFailure | int | None = None
    backup: Backup | None = None
    restore: Restore | None = None
    state: StatePage | None = None
    #: Set for LIST DOMAINS.
    domains: tuple[Domain, ...] = ()
    #: The line of its script that the command begins in.
    line: int = 1

    @property
    def completed(self) -> bool:
        """Whether the command did what it says."""
        return self.disposition == Disposition.COMPLETED

    def __repr__(self) -> str:
        values = {**vars(self), "message": redact(self.message)}
        given = (
            f"{field.name}={values[field.name]!r}"
            for field in fields(self)
            if values.get(field.name, field.default) != field.default
        )
        return f"Outcome({', '.join(given)})"

    def __str__(self) -> str:
        lines = [printable_text(redact(self.message))]
        if not self.completed:
            lines[0] = f"the command ended {self.disposition}" + (
                f": {lines[0]}" if self.message else ""
            )
        remarks = dict.fromkeys(
            chain(
                self.diagnostics,
                *(statement.diagnostics for statement in reported(self, "statements") or ()),
            )
        )
        for remark in islice(remarks, REMARKS):
            if remark.message != self.message:
                lines.append(printable_text(remark.message))
            if remark.span is not None:
                lines.append(remark.render(self.query, self.line))
        if len(remarks) > REMARKS:
            lines.append(f"{ELLIPSIS} and {len(remarks) - REMARKS} more")
        return "\n".join(lines)

    def _repr_html_(self) -> str:
        return show_outcome(self)


_DIAGNOSTIC = "text bool uint32_t uint32_t"


def _diagnostic(query: str, message: str, has_span: bool, start: int, end: int) -> Diagnostic:
    return Diagnostic(redact(message, query), (start, end) if has_span else None)


def _redact_failure(disposition: int, message: str, query: str) -> str:
    """Redact a refusal. A completed command's message is its result, and stays intact."""
    return message if disposition == Disposition.COMPLETED else redact(message, query)


def _statement(outcome: CData, index: int, query: str) -> StatementOutcome:
    disposition, existed, message, count = call_with_outputs(
        lib.nxx_outcome_statement, outcome, index, out="nx_disposition bool text size_t"
    )
    remarks = (
        _diagnostic(
            query,
            *call_with_outputs(
                lib.nxx_outcome_statement_diagnostic, outcome, index, number, out=_DIAGNOSTIC
            ),
        )
        for number in range(count)
    )
    return StatementOutcome(
        enum_or_int(Disposition, disposition),
        existed,
        _redact_failure(disposition, message, query),
        tuple(remarks),
    )


def _subscription(outcome: CData) -> OpenedSubscription | None:
    opened = call_with_outputs(lib.nx_outcome_subscription, outcome, out="text uint64_t")
    if opened is None:
        return None
    name, generation = opened
    schema = Out("nx_schema", lib.nx_schema_free)
    check(lib.nx_outcome_schema(outcome, schema.address))
    return OpenedSubscription(name, generation, read_schema(schema.take()))


def _read_impact(outcome: CData) -> ImpactReport | None:
    text = call_with_outputs(lib.nxx_outcome_impact, outcome, out="text")
    if text is None:
        return None
    report = json.loads(text[0])
    preview = PreviewId(report["transaction"], report["position"], bytes.fromhex(report["basis"]))
    return ImpactReport(preview, tuple(report["problems"]))


def _transaction(outcome: CData, query: str) -> TransactionStatus | None:
    status = call_with_outputs(
        lib.nxx_outcome_transaction,
        outcome,
        out="text text nxx_transaction_state uint64_t uint64_t",
    )
    if status is None:
        return None
    identity, domain, state, accepted, applied = status
    operation, error = call_with_outputs(
        lib.nxx_outcome_transaction_failure, outcome, out="uint64_t text"
    ) or (
        None,
        None,
    )
    return TransactionStatus(
        identity,
        domain,
        enum_or_int(TransactionState, state),
        accepted,
        applied,
        operation,
        error and redact(error, query),
    )


def read_outcome(outcome: CData, query: str, line: int = 1) -> Outcome:
    """A copy of an outcome of the library."""
    disposition = enum_or_int(Disposition, lib.nx_outcome_disposition(outcome))
    # Most have little to say, and are read in one call.
    plain = has_extension("nxx_outcome_") and call_with_outputs(
        lib.nxx_outcome_plain, outcome, out="text text nxx_origin"
    )
    if plain:
        message, reference, origin = plain
        message = _redact_failure(disposition, message, query)
        return Outcome(
            disposition,
            message,
            reference,
            redact(query),
            origin=enum_or_int(Origin, origin),
            line=line,
        )
    (message,) = call_with_outputs(lib.nx_outcome_message, outcome, out="text")
    message = _redact_failure(disposition, message, query)
    (reference,) = call_with_outputs(lib.nx_outcome_execution_reference, outcome, out="text") or (
        None,
    )
    remarks = [
        _diagnostic(
            query, *call_with_outputs(lib.nx_outcome_diagnostic, outcome, index, out=_DIAGNOSTIC)
        )
        for index in range(lib.nx_outcome_diagnostic_count(outcome))
    ]
    if not has_extension("nxx_outcome_"):
        known = {
            "disposition": disposition,
            "message": message,
            "reference": reference,
            "query": redact(query),
            "diagnostics": tuple(remarks),
            "subscription": _subscription(outcome),
            "backup": read_backup(outcome),
            "restore": read_restore(outcome),
            "line": line,
        }
        if has_extension("nxx_outcome_upload_failure"):
            known["upload_failure"] = _read_upload_failure(outcome)
        return partial_result(Outcome, known)
    found = call_with_outputs(lib.nxx_outcome_origin, outcome, out="nxx_origin")
    admission = call_with_outputs(
        lib.nxx_outcome_admission, outcome, out="uint64_t text uint64_t bytes"
    )
    return Outcome(
        disposition,
        message,
        reference,
        redact(query),
        tuple(remarks),
        statements=tuple(
            [
                _statement(outcome, index, query)
                for index in range(lib.nxx_outcome_statement_count(outcome))
            ]
        ),
        origin=None if found is None else enum_or_int(Origin, found[0]),
        already_existed=lib.nxx_outcome_already_existed(outcome),
        subscription=_subscription(outcome),
        transaction=_transaction(outcome, query),
        impact=_read_impact(outcome),
        preview=None if admission is None else PreviewId(*admission[1:]),
        upload=read_upload(outcome),
        upload_failure=_read_upload_failure(outcome),
        backup=read_backup(outcome),
        restore=read_restore(outcome),
        domains=_read_domains(outcome),
        state=_state(outcome),
        line=line,
    )


def _read_upload_failure(outcome: CData) -> UploadFailure | int | None:
    found = call_with_outputs(lib.nxx_outcome_upload_failure, outcome, out="nxx_upload_failure")
    return None if found is None else enum_or_int(UploadFailure, found[0])


def _read_domains(outcome: CData) -> tuple[Domain, ...]:
    out = Out("nxx_text", lib.nxx_text_free)
    if not lib.nxx_outcome_domains(outcome, out.address):
        return ()
    return tuple(Domain(**domain) for domain in json.loads(read_text(out)))


def _state(outcome: CData) -> StatePage | None:
    page = call_with_outputs(lib.nxx_outcome_state, outcome, out="size_t text")
    if page is None:
        return None
    parts = []
    for part in range(page[0]):
        out = Out("nx_batch", lib.nx_batch_release)
        check(lib.nxx_outcome_state_part(outcome, part, out.address))
        parts.append(Exported(out.take()))
    return StatePage(tuple(parts), page[1])


_UNCERTAIN: dict[int, type[UncertainError]] = {
    Disposition.OUTCOME_UNKNOWN: UncertainError,
    Disposition.EXECUTION_REFERENCE_EXPIRED: ReferenceExpired,
}


def failure_of(outcome: Outcome) -> Error:
    """The exception for a command that did not complete."""
    kind = _UNCERTAIN.get(outcome.disposition)
    if kind is not None:
        uncertain = kind(one_line(outcome.message))
        uncertain.outcome = outcome
        return uncertain
    status = reported(outcome, "transaction")
    over = status is not None and status.state not in (
        TransactionState.OPEN,
        TransactionState.COMMITTING,
    )
    if over or outcome.disposition in (
        Disposition.PREVIEW_STALE,
        Disposition.TRANSACTION_TAKEN_OVER,
    ):
        return TransactionError(outcome)
    return CommandFailed(outcome)
