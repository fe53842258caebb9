"""Results of UPLOAD, BACKUP and RESTORE."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from nervix_ffi._native.library import has_extension, lib
from nervix_ffi._native.marshal import call_with_outputs, read_json
from nervix_ffi._native.partial import partial_result
from nervix_ffi._util.times import Timestamp

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData


@dataclass(frozen=True)
class Upload:
    """The result of an upload.

    Attributes:
        version: The resource version that was installed.
    """

    version: int


@dataclass(frozen=True)
class BackupDomain:
    """One domain of a backup.

    ``cut`` is QUIESCED if the domain was paused from ``engaged_at`` to ``released_at``, and
    otherwise LIVE, STOPPED or CONFIGURATION_ONLY. The record counts cover that pause.
    """

    domain: str
    revision: int
    cut: str
    engaged_at: Timestamp | None
    released_at: Timestamp | None
    buffered_records: int
    buffered_bytes: int
    dropped_records: int
    rejected_records: int
    sections: int
    section_bytes: int


@dataclass(frozen=True)
class Backup:
    """A backup whose archive was verified and written (Client manual, A-1).

    ``digest`` is the archive's BLAKE3 digest in hex. Another library reports only ``total_bytes``
    and ``digest`` (guide: "Other libraries").
    """

    total_bytes: int
    digest: str
    captured_at: Timestamp
    retained_until: int
    with_resources: bool
    users: int | None
    domains: tuple[BackupDomain, ...]


@dataclass(frozen=True)
class RestoredUsers:
    """How many users a restore created, skipped and replaced."""

    created: int
    skipped: int
    replaced: int


@dataclass(frozen=True)
class RestoredDomain:
    """One domain of a restore.

    ``source`` is its name in the archive. ``status`` is STOPPED, RUNNING or PAUSED.
    """

    source: str
    domain: str
    resource_versions: int
    models: int
    status: str
    start_version: int


@dataclass(frozen=True)
class RestoreStep:
    """One step of a restore: USERS, CREATE_DOMAIN, IMPORT_RESOURCES or APPLY_MODELS.

    ``outcome`` is APPLIED, PLANNED (a dry run), FAILED or NOT_ATTEMPTED.
    """

    kind: str
    domain: str | None
    outcome: str


@dataclass(frozen=True)
class Restore:
    """The report of a restore. A failed step leaves the earlier steps applied.

    ``resource_versions`` and ``models`` are totals over all domains, and ``failed`` is True if a
    step failed. Another library reports only these, ``dry_run`` and ``domain_count`` (guide:
    "Other libraries").
    """

    dry_run: bool
    domain_count: int
    resource_versions: int
    models: int
    failed: bool
    total_bytes: int
    digest: str
    captured_at: Timestamp
    users: RestoredUsers | None
    domains: tuple[RestoredDomain, ...]
    steps: tuple[RestoreStep, ...]


def _read_details(outcome: CData) -> dict[str, Any]:
    details: dict[str, Any] = read_json(lib.nxx_outcome_archive, outcome) or {}
    for record in (details, *details.get("domains", ())):
        for name in ("captured_at", "engaged_at", "released_at"):
            if record.get(name) is not None:
                record[name] = Timestamp(record[name])
    return details


def read_upload(outcome: CData) -> Upload | None:
    """Read the result of a completed upload from a native outcome."""
    details = _read_details(outcome)
    return Upload(**details) if "version" in details else None


def read_backup(outcome: CData) -> Backup | None:
    """Read the summary of a completed backup from a native outcome."""
    values = call_with_outputs(lib.nx_outcome_backup, outcome, out="uint64_t bytes")
    if values is None:
        return None
    summary = {"total_bytes": values[0], "digest": values[1].hex()}
    if not has_extension("nxx_outcome_archive"):
        return partial_result(Backup, summary)
    details = _read_details(outcome)
    details["domains"] = tuple(BackupDomain(**domain) for domain in details["domains"])
    return Backup(**details | summary)


def read_restore(outcome: CData) -> Restore | None:
    """Read the report of a restore from a native outcome."""
    values = call_with_outputs(
        lib.nx_outcome_restore, outcome, out="bool uint64_t uint64_t uint64_t bool"
    )
    if values is None:
        return None
    names = "dry_run", "domain_count", "resource_versions", "models", "failed"
    summary = dict(zip(names, values, strict=True))
    if not has_extension("nxx_outcome_archive"):
        return partial_result(Restore, summary)
    details = _read_details(outcome)
    details["users"] = details["users"] and RestoredUsers(**details["users"])
    details["domains"] = tuple(RestoredDomain(**domain) for domain in details["domains"])
    details["steps"] = tuple(RestoreStep(**step) for step in details["steps"])
    return Restore(**details | summary)
