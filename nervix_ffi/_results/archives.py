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

    Attributes:
        domain: Its name.
        revision: The revision of its configuration.
        cut: QUIESCED if the domain was paused for the backup, and otherwise LIVE, STOPPED or
            CONFIGURATION_ONLY.
        engaged_at: When that pause began.
        released_at: When it ended.
        buffered_records: The records that were buffered during the pause.
        buffered_bytes: Their size.
        dropped_records: The records that were dropped during the pause.
        rejected_records: The records that were rejected during the pause.
        sections: The number of its sections in the archive.
        section_bytes: Their total size.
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

    Another library reports only ``total_bytes`` and ``digest`` (guide: "Other libraries").

    Attributes:
        total_bytes: The archive's size.
        digest: Its BLAKE3 digest in hex.
        captured_at: When the server captured it.
        retained_until: Until when the server keeps it for download.
        with_resources: Whether it includes uploaded resources.
        users: The number of users in it, or None for a backup of one domain.
        domains: The domains in it.
    """

    total_bytes: int
    digest: str
    captured_at: Timestamp
    retained_until: Timestamp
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

    Attributes:
        source: Its name in the archive.
        domain: Its name in the cluster.
        resource_versions: The number of its resource versions.
        models: The number of its models.
        status: "stopped", "running" or "paused", as in ``Domain``.
        start_version: How many times it has been started.
    """

    source: str
    domain: str
    resource_versions: int
    models: int
    status: str
    start_version: int


@dataclass(frozen=True)
class RestoreStep:
    """One step of a restore.

    Attributes:
        kind: USERS, CREATE_DOMAIN, IMPORT_RESOURCES or APPLY_MODELS.
        domain: The domain that it restores. None for USERS.
        outcome: APPLIED, PLANNED (a dry run), FAILED or NOT_ATTEMPTED.
    """

    kind: str
    domain: str | None
    outcome: str


@dataclass(frozen=True)
class Restore:
    """The report of a restore. A failed step leaves the earlier steps applied.

    Another library reports only the first five attributes (guide: "Other libraries").

    Attributes:
        dry_run: Whether the restore was only planned.
        domain_count: The number of domains.
        resource_versions: The number of resource versions in all domains.
        models: The number of models in all domains.
        failed: Whether a step failed.
        total_bytes: The archive's size.
        digest: Its BLAKE3 digest in hex.
        captured_at: When it was captured.
        users: The result for its users, or None for a restore of one domain.
        domains: The result for each domain.
        steps: The steps in order.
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
        for name in ("captured_at", "retained_until", "engaged_at", "released_at"):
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
    details["domains"] = tuple(
        RestoredDomain(**domain | {"status": domain["status"].lower()})
        for domain in details["domains"]
    )
    details["steps"] = tuple(RestoreStep(**step) for step in details["steps"])
    return Restore(**details | summary)
