"""Copy a command's native outcome into an ``Outcome``."""

from __future__ import annotations

from typing import Any

from nervix_ffi._data.arrow import Exported
from nervix_ffi._data.schema import read_schema
from nervix_ffi._native.lexer import redact
from nervix_ffi._native.library import CData, has_extension, lib
from nervix_ffi._native.marshal import call_with_outputs, check, read_json
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.partial import partial_result
from nervix_ffi._results.archives import (
    Backup,
    BackupDomain,
    Restore,
    RestoredDomain,
    RestoredUsers,
    RestoreStep,
    Upload,
)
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
from nervix_ffi._util.times import Duration, Timestamp
from nervix_ffi.enums import Disposition, Origin, TransactionState, UploadFailure

#: The keys of the details whose values are nanoseconds.
_TIME_TYPES = {
    **dict.fromkeys(("captured_at", "retained_until", "engaged_at", "released_at"), Timestamp),
    **dict.fromkeys(("period", "skew"), Duration),
}


def read_outcome(outcome: CData, query: str, line: int = 1) -> Outcome:
    """Copy a native outcome, redacting the secrets of ``query``."""
    details = {}
    if has_extension("nxx_outcome_details"):
        details = read_json(lib.nxx_outcome_details, outcome)
    disposition = enum_or_int(Disposition, lib.nx_outcome_disposition(outcome))
    (message,) = call_with_outputs(lib.nx_outcome_message, outcome, out="text")
    reference = call_with_outputs(lib.nx_outcome_execution_reference, outcome, out="text")
    count = lib.nx_outcome_diagnostic_count(outcome)
    known = {
        "disposition": disposition,
        "message": _redact_failure(disposition, message, query),
        "reference": reference and reference[0],
        "query": redact(query),
        "diagnostics": tuple(_read_diagnostic(outcome, index, query) for index in range(count)),
        "subscription": _read_subscription(outcome),
        "backup": _read_backup(outcome, details.get("backup")),
        "restore": _read_restore(outcome, details.get("restore")),
        "line": line,
    }
    if has_extension("nxx_outcome_upload_failure"):
        cause = call_with_outputs(lib.nxx_outcome_upload_failure, outcome, out="nxx_upload_failure")
        known["upload_failure"] = cause and enum_or_int(UploadFailure, cause[0])
    if not details:
        return partial_result(Outcome, known)
    return Outcome(
        **known,
        statements=tuple(_make_statement(statement, query) for statement in details["statements"]),
        origin=details["origin"] and enum_or_int(Origin, details["origin"]),
        already_existed=details["already_existed"],
        transaction=details["transaction"] and _make_transaction(details["transaction"], query),
        preview=details["preview"] and _make_preview(**details["preview"]),
        impact=details["impact"] and _make_impact(**details["impact"]),
        upload=details["upload"] and Upload(**details["upload"]),
        domains=tuple(Domain(**_convert_times(domain)) for domain in details["domains"]),
        state=details["state"] and _read_state(outcome, **details["state"]),
    )


def _redact_failure(disposition: int, message: str, query: str) -> str:
    """Redact a refusal. A completed command's message is its result, and stays intact."""
    return message if disposition == Disposition.COMPLETED else redact(message, query)


def _convert_times(record: dict[str, Any]) -> dict[str, Any]:
    return record | {
        key: kind(record[key]) for key, kind in _TIME_TYPES.items() if record.get(key) is not None
    }


def _read_diagnostic(outcome: CData, index: int, query: str) -> Diagnostic:
    message, has_span, start, end = call_with_outputs(
        lib.nx_outcome_diagnostic, outcome, index, out="text bool uint32_t uint32_t"
    )
    return Diagnostic(redact(message, query), (start, end) if has_span else None)


def _make_statement(report: dict[str, Any], query: str) -> StatementOutcome:
    diagnostics = tuple(
        Diagnostic(redact(item["message"], query), item["span"] and tuple(item["span"]))
        for item in report["diagnostics"]
    )
    disposition = enum_or_int(Disposition, report["disposition"])
    message = _redact_failure(disposition, report["message"], query)
    return StatementOutcome(disposition, report["already_existed"], message, diagnostics)


def _make_transaction(status: dict[str, Any], query: str) -> TransactionStatus:
    status["state"] = enum_or_int(TransactionState, status["state"])
    status["error"] = status["error"] and redact(status["error"], query)
    return TransactionStatus(**status)


def _make_preview(transaction: str, position: int, digest: str) -> PreviewId:
    return PreviewId(transaction, position, bytes.fromhex(digest))


def _make_impact(preview: dict[str, Any], problems: list[str]) -> ImpactReport:
    return ImpactReport(_make_preview(**preview), tuple(problems))


def _read_subscription(outcome: CData) -> OpenedSubscription | None:
    opened = call_with_outputs(lib.nx_outcome_subscription, outcome, out="text uint64_t")
    if opened is None:
        return None
    name, generation = opened
    schema = Owner("nx_schema", lib.nx_schema_free)
    check(lib.nx_outcome_schema(outcome, schema.address))
    return OpenedSubscription(name, generation, read_schema(schema.pointer))


def _read_backup(outcome: CData, details: dict[str, Any] | None) -> Backup | None:
    values = call_with_outputs(lib.nx_outcome_backup, outcome, out="uint64_t bytes")
    if values is None:
        return None
    summary = {"total_bytes": values[0], "digest": values[1].hex()}
    if details is None:
        return partial_result(Backup, summary)
    details["domains"] = tuple(BackupDomain(**_convert_times(item)) for item in details["domains"])
    return Backup(**summary, **_convert_times(details))


def _read_restore(outcome: CData, details: dict[str, Any] | None) -> Restore | None:
    values = call_with_outputs(
        lib.nx_outcome_restore, outcome, out="bool uint64_t uint64_t uint64_t bool"
    )
    if values is None:
        return None
    names = "dry_run", "domain_count", "resource_versions", "models", "failed"
    summary = dict(zip(names, values, strict=True))
    if details is None:
        return partial_result(Restore, summary)
    details["users"] = details["users"] and RestoredUsers(**details["users"])
    details["domains"] = tuple(RestoredDomain(**domain) for domain in details["domains"])
    details["steps"] = tuple(RestoreStep(**step) for step in details["steps"])
    return Restore(**summary, **_convert_times(details))


def _read_state(outcome: CData, parts: int, continuation: str) -> StatePage:
    batches = []
    for part in range(parts):
        out = Owner("nx_batch", lib.nx_batch_release)
        check(lib.nxx_outcome_state_part(outcome, part, out.address))
        batches.append(Exported(out.pointer))
    return StatePage(tuple(batches), continuation)
