"""BACKUP and RESTORE against a node: A-1 to A-8, W-1 to W-5, B-8, B-10."""

from __future__ import annotations

import os
import random
import re
import signal
import stat
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    REQUEST_TIMEOUT_S,
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    counts,
    full_disk,
    wait,
)
from tests.support.messages import (
    NO_EFFECT,
)
from tests.support.programs import run_python

pytestmark = pytest.mark.usefixtures("each_api")

RESTORED = "RESTORE DOMAIN lab AS copy FROM '{}';"


@pytest.fixture
def target(tmp_path: Path) -> Path:
    """A backup destination that already contains an earlier backup."""
    path = tmp_path / "lab.backup"
    path.write_text("an earlier backup")
    return path


@pytest.fixture
def session(node: LoopbackNode, tmp_path: Path) -> Iterator[nervix_ffi.Session]:
    """A session whose domain has a resource spanning several chunks."""
    tree = tmp_path / "tree"
    tree.mkdir()
    (tree / "data").write_bytes(os.urandom(700_000))
    with connect(node) as opened:
        opened.execute("CREATE RESOURCE prices;", timeout=TIMEOUT_S)
        opened.execute(f"UPLOAD RESOURCE prices VERSION '{tree}';", timeout=TIMEOUT_S)
        yield opened


@pytest.fixture
def archive(session: nervix_ffi.Session, tmp_path: Path) -> Path:
    """A backup of the domain."""
    path = tmp_path / "made.backup"
    backup(session, path)
    return path


def backup(session: nervix_ffi.Session, path: Path, **options: Any) -> nervix_ffi.Outcome:
    options.setdefault("timeout", TIMEOUT_S)
    return session.execute(f"BACKUP DOMAIN lab TO '{path}';", **options)


def restore(session: nervix_ffi.Session, path: Path, **options: Any) -> nervix_ffi.Outcome:
    options.setdefault("timeout", TIMEOUT_S)
    return session.execute(RESTORED.format(path), **options)


def calls(node: LoopbackNode, kind: str) -> int:
    """Count the calls of one kind that reached the node."""
    count: int = counts(node)["calls"].get(kind, 0)
    return count


def no_temp_files(folder: Path, path: Path) -> bool:
    """Return whether the download left only its destination file."""
    return [entry.name for entry in folder.iterdir() if "backup" in entry.name] == [path.name]


# ---- backups


@pytest.mark.rule("A-1", "A-3", "A-4", "B-8")
def test_backup_replaces_file_atomically(session: nervix_ffi.Session, target: Path) -> None:
    seen: list[tuple[int, int]] = []
    outcome = backup(session, target, progress=lambda result, total: seen.append((result, total)))
    report = outcome.backup
    assert report is not None
    assert target.stat().st_size == report.total_bytes == seen[-1][0] == seen[-1][1]
    if sys.platform != "win32":  # There, it inherits the folder's permissions.
        assert stat.S_IMODE(target.stat().st_mode) == 0o600
    assert no_temp_files(target.parent, target)
    assert len(report.digest) == 64
    assert report.retained_until > report.captured_at
    assert type(report.retained_until) is type(report.captured_at) is nervix_ffi.Timestamp
    assert report.with_resources
    (domain,) = report.domains
    assert (domain.domain, domain.cut in ("QUIESCED", "LIVE")) == ("lab", True)


@pytest.mark.rule("A-2", "A-3", "A-6")
@pytest.mark.parametrize(
    "change",
    ["OtherSize", "OtherDigest", "TamperedChunk", "Short", "Long", "ChunkFirst", "SecondStart"],
)
def test_corrupt_download_is_retried(
    node: LoopbackNode, session: nervix_ffi.Session, target: Path, change: str
) -> None:
    node.control("call", kind="DownloadBackup", change=change)
    outcome = backup(session, target)
    assert outcome.backup is not None
    assert target.stat().st_size == outcome.backup.total_bytes
    assert calls(node, "DownloadBackup") == 2
    assert count_executions(node, outcome.reference) == 1


@pytest.mark.rule("A-5", "B-8")
@pytest.mark.parametrize("failure", ["Expired", "NotOwner", "NotRetained", "InvalidRequest"])
def test_refused_download_keeps_existing_file(
    node: LoopbackNode, session: nervix_ffi.Session, target: Path, failure: str
) -> None:
    node.control("call", kind="DownloadBackup", **{"with": failure})
    with pytest.raises(nervix_ffi.RejectedError, match=r"backup.*completed") as caught:
        backup(session, target)
    assert target.read_text() == "an earlier backup"
    assert caught.value.execution is not None
    # The refusal is not cached, so rerunning the execution retries the download.
    outcome = caught.value.execution.run(timeout=TIMEOUT_S)
    assert outcome.backup is not None
    assert target.stat().st_size == outcome.backup.total_bytes
    assert outcome.reference == caught.value.reference
    assert count_executions(node, outcome.reference) == 1
    assert no_temp_files(target.parent, target)


@pytest.mark.rule("A-5", "A-6")
@pytest.mark.blocking_only
def test_download_retries_after_disconnect_and_read_failure(
    node: LoopbackNode, session: nervix_ffi.Session, target: Path
) -> None:
    for frames in range(1, 9):
        node.control("call", kind="DownloadBackup", how="reset", frames=frames)
    node.control("call", kind="DownloadBackup", **{"with": "ReadFailed"})
    assert backup(session, target).backup is not None
    assert calls(node, "DownloadBackup") == 10


@pytest.mark.blocking_only
@pytest.mark.rule("A-6", "A-7", "D-4")
def test_stalled_download_restarts(node: LoopbackNode, target: Path) -> None:
    with connect(node, request_timeout=REQUEST_TIMEOUT_S, retry_timeout=RETRY_TIMEOUT_S) as session:
        node.control("call", kind="DownloadBackup", hold=True, frames=3)
        assert backup(session, target).backup is not None
        assert calls(node, "DownloadBackup") == 2


@pytest.mark.rule("A-1", "A-7", "E-3")
def test_backup_with_lost_outcome_runs_once(
    node: LoopbackNode, session: nervix_ffi.Session, target: Path
) -> None:
    node.control("cut", how="abort", direction="out", when="before", kind="CommandOutcome")
    outcome = backup(session, target)
    assert outcome.backup is not None
    assert count_executions(node, outcome.reference) == 1


@pytest.mark.rule("A-8")
def test_backup_recovered_by_another_session(
    node: LoopbackNode, session: nervix_ffi.Session, target: Path
) -> None:
    node.control("call", kind="DownloadBackup", **{"with": "Expired"})
    with pytest.raises(nervix_ffi.RejectedError) as caught:
        backup(session, target)
    elsewhere = target.with_name("elsewhere.backup")
    with connect(node) as other:
        again = other.prepare(
            f"BACKUP DOMAIN lab TO '{elsewhere}';", reference=caught.value.reference
        )
        assert again.run(timeout=TIMEOUT_S).backup is not None
    assert elsewhere.exists()
    assert count_executions(node, caught.value.reference) == 1


@pytest.mark.unix
@pytest.mark.rule("A-4", "B-8")
def test_unwritable_destination_fails_before_sending(
    node: LoopbackNode, session: nervix_ffi.Session, tmp_path: Path
) -> None:
    before = counts(node)["frames"]["in"].get("CommandRequest", 0)
    read_only = Path("/proc/sys")
    for destination, named in (
        (tmp_path, tmp_path),
        (tmp_path / "missing" / "file", tmp_path / "missing"),
        (read_only / "file", read_only),
    ):
        with pytest.raises(nervix_ffi.InvalidArgumentError, match=re.escape(str(named))):
            backup(session, destination)
    assert counts(node)["frames"]["in"].get("CommandRequest", 0) == before


@pytest.mark.unix
@pytest.mark.blocking_only
def test_backup_does_not_replace_a_special_file(session: nervix_ffi.Session, target: Path) -> None:
    pipe = target.with_name("pipe")
    os.mkfifo(pipe)
    link = target.with_name("link")
    link.symlink_to(target)
    for destination in (pipe, link):
        with pytest.raises(nervix_ffi.InvalidArgumentError, match="not a regular file"):
            backup(session, destination)
    assert pipe.is_fifo()
    assert link.read_text() == "an earlier backup"


@pytest.mark.unix
@pytest.mark.rule("A-4", "A-6")
def test_backup_is_recoverable_after_disk_full(
    node: LoopbackNode, session: nervix_ffi.Session, target: Path
) -> None:
    with full_disk(after=500_000), pytest.raises(nervix_ffi.Error) as caught:
        backup(session, target)
    assert target.read_text() == "an earlier backup"
    assert caught.value.execution is not None
    assert caught.value.execution.run(timeout=TIMEOUT_S).backup is not None
    assert count_executions(node, caught.value.execution.reference) == 1
    assert no_temp_files(target.parent, target)


@pytest.mark.rule("U-2", "W-5")
@pytest.mark.blocking_only
def test_large_archive_survives_cuts_and_leader_change(
    cluster: LoopbackNode, tmp_path: Path
) -> None:
    size, seed = 12_000_000, 5
    chance = random.Random(seed)
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree" / "data").write_bytes(chance.randbytes(size))
    path = tmp_path / "lab.backup"
    leaders = list(cluster.nodes)[1:]

    def run_with_faults(kind: str, run: Callable[[], nervix_ffi.Outcome]) -> nervix_ffi.Outcome:
        for how in ("reset", "abort", "close"):
            cluster.control("call", kind=kind, how=how, bytes=chance.randrange(size))
        cluster.control("call", kind=kind, hold=True, bytes=chance.randrange(size))
        call = BackgroundCall(run)
        wait(cluster, held=1)
        cluster.control("leader", leader=leaders.pop())
        cluster.control("release")
        return call.result()

    with connect(cluster) as session:
        session.execute("CREATE RESOURCE prices;", timeout=TIMEOUT_S)
        upload = session.prepare(f"UPLOAD RESOURCE prices VERSION '{path.parent / 'tree'}';")
        uploaded = run_with_faults("UploadResource", lambda: upload.run(timeout=TIMEOUT_S))
        assert uploaded.upload == nervix_ffi.records.Upload(version=1)
        for how in ("reset", "abort", "close"):
            cluster.control("call", kind="DownloadBackup", how=how, bytes=chance.randrange(size))
        backup(session, path)
        restored = run_with_faults("RestoreBackup", lambda: restore(session, path))
        assert restored.restore is not None
        assert [domain.resource_versions for domain in restored.restore.domains] == [1]


@pytest.mark.blocking_only
@pytest.mark.rule("A-4", "A-6", "C-10", "N-9")
def test_download_is_recoverable_after_ctrl_c(
    node: LoopbackNode, session: nervix_ffi.Session, target: Path
) -> None:
    node.control("call", kind="DownloadBackup", hold=True, frames=3)

    def interrupt() -> None:
        wait(node, held=1)
        signal.raise_signal(signal.SIGINT)

    sending = BackgroundCall(interrupt)
    with pytest.raises(KeyboardInterrupt) as caught:
        backup(session, target)
    sending.result()
    assert target.read_text() == "an earlier backup"
    execution = caught.value.execution  # type: ignore[attr-defined]
    assert execution.run(timeout=TIMEOUT_S).backup is not None
    assert no_temp_files(target.parent, target)


# ---- restores


@pytest.mark.rule("W-1", "W-2", "W-4", "B-10")
def test_restore_under_new_name(session: nervix_ffi.Session, archive: Path) -> None:
    seen: list[tuple[int, int]] = []
    report = restore(
        session, archive, progress=lambda result, total: seen.append((result, total))
    ).restore
    assert report is not None
    assert seen[-1] == (archive.stat().st_size, archive.stat().st_size)
    (domain,) = report.domains
    assert (domain.source, domain.domain, domain.resource_versions, domain.status) == (
        "lab",
        "copy",
        1,
        "stopped",
    )
    assert {step.outcome for step in report.steps} == {"APPLIED"}
    assert "copy: stopped" in session.execute("LIST DOMAINS;", timeout=TIMEOUT_S).message


@pytest.mark.rule("W-4")
def test_dry_run_changes_nothing(session: nervix_ffi.Session, archive: Path) -> None:
    outcome = session.execute(
        f"RESTORE DOMAIN lab AS copy FROM '{archive}' DRY RUN;", timeout=TIMEOUT_S
    )
    assert outcome.restore is not None
    assert outcome.restore.dry_run
    assert {step.outcome for step in outcome.restore.steps} == {"PLANNED"}
    assert "copy" not in session.execute("LIST DOMAINS;", timeout=TIMEOUT_S).message


@pytest.mark.rule("W-4", "N-10")
def test_failed_step_keeps_earlier_steps(
    node: LoopbackNode, session: nervix_ffi.Session, archive: Path
) -> None:
    node.control("call", kind="RestoreBackup", failed_step=2)
    outcome = restore(session, archive, check=False)
    assert outcome.disposition is nervix_ffi.enums.Disposition.FAILED
    assert outcome.restore is not None
    assert [step.outcome for step in outcome.restore.steps][:2] == ["APPLIED", "FAILED"]


@pytest.mark.rule("W-4")
@pytest.mark.parametrize(
    "failure",
    [
        "InvalidStream",
        "InvalidStatement",
        "SizeMismatch",
        "DigestMismatch",
        "QuotaExceeded",
        "StagingFailed",
    ],
)
def test_refused_restore_is_not_retried(
    node: LoopbackNode, session: nervix_ffi.Session, archive: Path, failure: str
) -> None:
    node.control("call", kind="RestoreBackup", **{"with": failure})
    with pytest.raises(nervix_ffi.CommandFailed, match=NO_EFFECT):
        restore(session, archive)
    assert calls(node, "RestoreBackup") == 1


@pytest.mark.rule("W-3", "W-4", "W-5")
@pytest.mark.blocking_only
def test_restore_retries_until_outcome_is_known(
    node: LoopbackNode, session: nervix_ffi.Session, archive: Path
) -> None:
    for frames in range(1, 5):
        node.control("call", kind="RestoreBackup", how="reset", frames=frames)
    for change in ("OtherRequest", "NoRequest", "OtherIdentity"):
        node.control("call", kind="RestoreBackup", change=change)
    node.control("call", kind="RestoreBackup", how="abort", execute=True)
    outcome = restore(session, archive)
    assert outcome.completed
    assert outcome.origin is nervix_ffi.enums.Origin.RECOVERED


@pytest.mark.rule("W-5", "B-10")
def test_cancelled_restore_is_recovered_by_its_execution(
    node: LoopbackNode, session: nervix_ffi.Session, archive: Path
) -> None:
    # The restore takes effect, its reply is lost, and the library's own retry stalls.
    node.control("call", kind="RestoreBackup", how="reset", execute=True)
    node.control("call", kind="RestoreBackup", hold=True, frames=1)
    cancel = nervix_ffi.CancelToken()
    call = BackgroundCall(lambda: restore(session, archive, cancel=cancel))
    wait(node, held=1)
    cancel.trigger()
    with pytest.raises(nervix_ffi.CancelledError) as caught:
        call.result()
    assert caught.value.execution is not None
    outcome = caught.value.execution.run(timeout=TIMEOUT_S)
    assert outcome.origin is nervix_ffi.enums.Origin.RECOVERED
    assert outcome.reference == caught.value.reference
    assert calls(node, "RestoreBackup") == 3


@pytest.mark.rule("W-4", "D-1")
def test_restore_follows_leader_change(cluster: LoopbackNode, tmp_path: Path) -> None:
    path = tmp_path / "lab.backup"
    with connect(cluster) as session:
        backup(session, path)
        cluster.control("call", kind="RestoreBackup", hold=True, frames=2)
        call = BackgroundCall(lambda: restore(session, path))
        wait(cluster, held=1)
        cluster.control("leader", leader=list(cluster.nodes)[1])
        cluster.control("release")
        assert call.result().completed


@pytest.mark.rule("W-2")
@pytest.mark.blocking_only
def test_archive_modified_during_restore(
    node: LoopbackNode, session: nervix_ffi.Session, tmp_path: Path
) -> None:
    # Larger than the transport's buffers.
    (tmp_path / "tree" / "more").write_bytes(os.urandom(20_000_000))
    session.execute(f"UPLOAD RESOURCE prices VERSION '{tmp_path / 'tree'}';", timeout=TIMEOUT_S)
    archive = tmp_path / "large.backup"
    backup(session, archive)
    node.control("call", kind="RestoreBackup", hold=True, frames=1)
    call = BackgroundCall(lambda: restore(session, archive))
    wait(node, held=1)
    with archive.open("r+b") as file:
        file.seek(-10, os.SEEK_END)
        file.write(b"0123456789")
    node.control("release")
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"archive.*changed"):
        call.result()
    assert "copy" not in session.execute("LIST DOMAINS;", timeout=TIMEOUT_S).message


@pytest.mark.rule("W-1")
def test_invalid_archive_file(session: nervix_ffi.Session, tmp_path: Path) -> None:
    (tmp_path / "empty").touch()
    (tmp_path / "text").write_text("no archive")
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=re.escape(str(tmp_path / "empty"))):
        restore(session, tmp_path / "empty")
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=re.escape(str(tmp_path / "missing"))):
        restore(session, tmp_path / "missing")
    with pytest.raises(nervix_ffi.CommandFailed):
        restore(session, tmp_path / "text")


@pytest.mark.blocking_only
def test_archives_example(root: Path) -> None:
    result = run_python(root / "examples" / "archives.py")
    assert result.returncode == 0, result.stderr
    assert result.stdout.splitlines()[-1] == "shop is back as copy, stopped"
