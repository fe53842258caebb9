"""Copy a command's native outcome into an ``Outcome``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from nervix_ffi._data.arrow import Exported
from nervix_ffi._data.schema import read_schema
from nervix_ffi._native.lexer import redact
from nervix_ffi._native.library import has_extension, lib
from nervix_ffi._native.marshal import call_with_outputs, check, read_json
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.partial import partial_result
from nervix_ffi._results.archives import read_backup, read_restore, read_upload
from nervix_ffi._results.graph import Domain
from nervix_ffi._results.outcome import (
    Diagnostic,
    ImpactReport,
    OpenedSubscription,
    Outcome,
    PreviewId,
    StatementOutcome,
    StatePage,
    TransactionStatus,
)
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.times import Duration
from nervix_ffi.enums import Disposition, Origin, TransactionState, UploadFailure

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

_DIAGNOSTIC = "text bool uint32_t uint32_t"


def _make_diagnostic(query: str, message: str, has_span: bool, start: int, end: int) -> Diagnostic:
    return Diagnostic(redact(message, query), (start, end) if has_span else None)


def _redact_failure(disposition: int, message: str, query: str) -> str:
    """Redact a refusal. A completed command's message is its result, and stays intact."""
    return message if disposition == Disposition.COMPLETED else redact(message, query)


def _read_statement(outcome: CData, index: int, query: str) -> StatementOutcome:
    disposition, existed, message, count = call_with_outputs(
        lib.nxx_outcome_statement, outcome, index, out="nx_disposition bool text size_t"
    )
    diagnostics = (
        _make_diagnostic(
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
        tuple(diagnostics),
    )


def _read_subscription(outcome: CData) -> OpenedSubscription | None:
    opened = call_with_outputs(lib.nx_outcome_subscription, outcome, out="text uint64_t")
    if opened is None:
        return None
    name, generation = opened
    schema = Owner("nx_schema", lib.nx_schema_free)
    check(lib.nx_outcome_schema(outcome, schema.address))
    return OpenedSubscription(name, generation, read_schema(schema.pointer))


def _read_impact(outcome: CData) -> ImpactReport | None:
    report = read_json(lib.nxx_outcome_impact, outcome)
    if report is None:
        return None
    preview = PreviewId(report["transaction"], report["position"], bytes.fromhex(report["basis"]))
    return ImpactReport(preview, tuple(report["problems"]))


def _read_transaction(outcome: CData, query: str) -> TransactionStatus | None:
    status = call_with_outputs(
        lib.nxx_outcome_transaction,
        outcome,
        out="text text nxx_transaction_state uint64_t uint64_t",
    )
    if status is None:
        return None
    identity, domain, state, accepted, applied = status
    failure = call_with_outputs(lib.nxx_outcome_transaction_failure, outcome, out="uint64_t text")
    operation, error = failure or (None, None)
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
    """Copy a native outcome, redacting the secrets of ``query``."""
    disposition = enum_or_int(Disposition, lib.nx_outcome_disposition(outcome))
    (message,) = call_with_outputs(lib.nx_outcome_message, outcome, out="text")
    message = _redact_failure(disposition, message, query)
    references = call_with_outputs(lib.nx_outcome_execution_reference, outcome, out="text")
    reference = references[0] if references else None
    diagnostics = [
        _make_diagnostic(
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
            "diagnostics": tuple(diagnostics),
            "subscription": _read_subscription(outcome),
            "backup": read_backup(outcome),
            "restore": read_restore(outcome),
            "line": line,
        }
        if has_extension("nxx_outcome_upload_failure"):
            known["upload_failure"] = _read_upload_failure(outcome)
        return partial_result(Outcome, known)
    raw_origin = call_with_outputs(lib.nxx_outcome_origin, outcome, out="nxx_origin")
    admission = call_with_outputs(
        lib.nxx_outcome_admission, outcome, out="uint64_t text uint64_t bytes"
    )
    return Outcome(
        disposition,
        message,
        reference,
        redact(query),
        tuple(diagnostics),
        statements=tuple(
            [
                _read_statement(outcome, index, query)
                for index in range(lib.nxx_outcome_statement_count(outcome))
            ]
        ),
        origin=None if raw_origin is None else enum_or_int(Origin, raw_origin[0]),
        already_existed=lib.nxx_outcome_already_existed(outcome),
        subscription=_read_subscription(outcome),
        transaction=_read_transaction(outcome, query),
        impact=_read_impact(outcome),
        preview=None if admission is None else PreviewId(*admission[1:]),
        upload=read_upload(outcome),
        upload_failure=_read_upload_failure(outcome),
        backup=read_backup(outcome),
        restore=read_restore(outcome),
        domains=_read_domains(outcome),
        state=_read_state(outcome),
        line=line,
    )


def _read_upload_failure(outcome: CData) -> UploadFailure | int | None:
    values = call_with_outputs(lib.nxx_outcome_upload_failure, outcome, out="nxx_upload_failure")
    return None if values is None else enum_or_int(UploadFailure, values[0])


def _read_domains(outcome: CData) -> tuple[Domain, ...]:
    domains = read_json(lib.nxx_outcome_domains, outcome) or ()
    for domain in domains:
        domain |= {
            key: Duration(domain[key]) for key in ("period", "skew") if domain[key] is not None
        }
    return tuple(Domain(**domain) for domain in domains)


def _read_state(outcome: CData) -> StatePage | None:
    page = call_with_outputs(lib.nxx_outcome_state, outcome, out="size_t text")
    if page is None:
        return None
    parts = []
    for part in range(page[0]):
        out = Owner("nx_batch", lib.nx_batch_release)
        check(lib.nxx_outcome_state_part(outcome, part, out.address))
        parts.append(Exported(out.pointer))
    return StatePage(tuple(parts), page[1])
