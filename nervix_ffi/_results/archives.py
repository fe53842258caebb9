"""Results of UPLOAD, BACKUP and RESTORE."""

from __future__ import annotations

from dataclasses import dataclass

from nervix_ffi._util.times import Timestamp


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
