"""UPLOAD RESOURCE against a node: U-1 to U-5."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    counts,
    full_disk,
    wait,
)

pytestmark = pytest.mark.usefixtures("each_api")


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A directory whose archive has four chunks."""
    (tmp_path / "prices").mkdir()
    (tmp_path / "prices" / "all.csv").write_bytes(bytes(range(256)) * 800)
    (tmp_path / "readme.txt").write_text("Prices of the week.")
    return tmp_path


@pytest.fixture
def session(node: LoopbackNode) -> Iterator[nervix_ffi.Session]:
    """A session with a node that has the resource."""
    with connect(node) as opened:
        opened.execute("CREATE RESOURCE prices;", timeout=TIMEOUT_S)
        yield opened


def upload(session: nervix_ffi.Session, tree: Path, **options: Any) -> nervix_ffi.Outcome:
    options.setdefault("timeout", TIMEOUT_S)
    return session.execute(f"UPLOAD RESOURCE prices VERSION '{tree}';", **options)


def uploads(node: LoopbackNode) -> int:
    """Count the upload calls that the node received."""
    count: int = counts(node)["calls"].get("UploadResource", 0)
    return count


@pytest.mark.rule("U-1", "U-4")
def test_upload_with_progress(session: nervix_ffi.Session, tree: Path) -> None:
    seen: list[tuple[int, int]] = []
    outcome = upload(session, tree, progress=lambda done, total: seen.append((done, total)))
    assert outcome.upload is not None
    assert outcome.upload.version == 1
    done, total = seen[-1]
    assert done == total > 800 * 256
    assert upload(session, tree).upload == nervix_ffi.records.Upload(version=2)


@pytest.mark.rule("U-4")
@pytest.mark.parametrize(
    "failure", ["InvalidStream", "ResourceNotDeclared", "SizeMismatch", "QuotaExceeded"]
)
@pytest.mark.parametrize("when", [{"frames": 1}, {}], ids=["first_frame", "last_frame"])
def test_refusal_is_not_retried(
    node: LoopbackNode, session: nervix_ffi.Session, tree: Path, failure: str, when: dict[str, int]
) -> None:
    node.control("call", kind="UploadResource", **{"with": failure}, **when)
    with pytest.raises(nervix_ffi.CommandFailed):
        upload(session, tree)
    assert uploads(node) == 1


@pytest.mark.rule("U-4")
def test_failed_installation_is_uncertain(
    node: LoopbackNode, session: nervix_ffi.Session, tree: Path
) -> None:
    node.control("call", kind="UploadResource", **{"with": "InstallationFailed"})
    with pytest.raises(nervix_ffi.UncertainError, match="not confirmed") as caught:
        upload(session, tree)
    assert uploads(node) == 1
    outcome = caught.value.outcome
    assert outcome is not None
    assert outcome.disposition is nervix_ffi.enums.Disposition.OUTCOME_UNKNOWN
    assert outcome.upload_failure is nervix_ffi.enums.UploadFailure.INSTALLATION_FAILED
    assert caught.value.execution is not None
    assert caught.value.execution.run(timeout=TIMEOUT_S).completed


@pytest.mark.rule("U-2", "U-5")
@pytest.mark.parametrize("frames", range(1, 6))
def test_interrupted_upload_restarts(
    node: LoopbackNode, session: nervix_ffi.Session, tree: Path, frames: int
) -> None:
    node.control("call", kind="UploadResource", how="reset", frames=frames)
    assert upload(session, tree).upload == nervix_ffi.records.Upload(version=1)
    assert uploads(node) == 2


@pytest.mark.rule("U-2", "U-5")
def test_lost_reply_installs_once(
    node: LoopbackNode, session: nervix_ffi.Session, tree: Path
) -> None:
    node.control("call", kind="UploadResource", how="abort", execute=True)
    outcome = upload(session, tree)
    assert outcome.upload == nervix_ffi.records.Upload(version=1)
    assert outcome.origin is nervix_ffi.enums.Origin.RECOVERED


@pytest.mark.rule("U-3")
@pytest.mark.parametrize("change", ["OtherRequest", "NoRequest", "OtherIdentity"])
def test_mismatched_reply_is_not_accepted(
    node: LoopbackNode, session: nervix_ffi.Session, tree: Path, change: str
) -> None:
    node.control("call", kind="UploadResource", change=change)
    assert upload(session, tree).upload == nervix_ffi.records.Upload(version=1)
    assert uploads(node) == 2


@pytest.mark.rule("U-4", "D-1")
def test_follows_leader_change(cluster: LoopbackNode, tree: Path) -> None:
    with connect(cluster, cluster.followers[0]) as session:
        session.execute("CREATE RESOURCE prices;", timeout=TIMEOUT_S)
        cluster.control("call", kind="UploadResource", hold=True, frames=2)
        call = BackgroundCall(lambda: upload(session, tree))
        wait(cluster, held=1)
        cluster.control("leader", leader=list(cluster.nodes)[1])
        cluster.control("release")
        assert call.result().upload == nervix_ffi.records.Upload(version=1)


@pytest.mark.blocking_only
@pytest.mark.rule("U-5", "D-4")
def test_stalled_upload_is_uncertain(node: LoopbackNode, tree: Path) -> None:
    with connect(
        node, request_timeout=0.5, retry_timeout=RETRY_TIMEOUT_S, archive_timeout=0.5
    ) as session:
        session.execute("CREATE RESOURCE prices;", timeout=TIMEOUT_S)
        node.control("call", kind="UploadResource", hold=True, execute=True, count=1000)
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            upload(session, tree)
        node.control("clear")
        assert caught.value.execution is not None
        assert caught.value.execution.run(timeout=TIMEOUT_S).upload == nervix_ffi.records.Upload(
            version=1
        )


@pytest.mark.blocking_only
@pytest.mark.rule("U-1", "C-10")
def test_ctrl_c_ends_an_upload(node: LoopbackNode, session: nervix_ffi.Session, tree: Path) -> None:
    node.control("call", kind="UploadResource", hold=True, frames=2)

    def interrupt() -> None:
        wait(node, held=1)
        signal.raise_signal(signal.SIGINT)

    sending = BackgroundCall(interrupt)
    with pytest.raises(KeyboardInterrupt):
        upload(session, tree)
    sending.result()
    wait(node, held={"exactly": 0})
    assert upload(session, tree).upload == nervix_ffi.records.Upload(version=1)


@pytest.mark.rule("L-3")
def test_refused_without_domain_or_in_transaction(node: LoopbackNode, tree: Path) -> None:
    with (
        connect(node, domain=None) as session,
        pytest.raises(nervix_ffi.CommandFailed, match="USE") as caught,
    ):
        upload(session, tree)
    assert caught.value.outcome.origin is None, "refused locally"
    with (
        connect(node) as session,
        session.transaction() as tx,
        pytest.raises(nervix_ffi.CommandFailed, match=r"COMMIT.*REVERT") as caught,
    ):
        tx.execute(f"UPLOAD RESOURCE prices VERSION '{tree}';")
    assert caught.value.outcome.origin is None, "refused locally"
    assert "UploadResource" not in counts(node)["calls"]


@pytest.mark.unix
@pytest.mark.rule("U-1")
def test_full_disk_sends_nothing(
    node: LoopbackNode, session: nervix_ffi.Session, tree: Path
) -> None:
    with full_disk(after=100_000), pytest.raises(nervix_ffi.InvalidArgumentError, match="archive"):
        upload(session, tree)
    assert uploads(node) == 0
