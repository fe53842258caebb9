"""How outcomes map to accepted, rejected and undetermined writes."""

from __future__ import annotations

import time
from contextlib import closing
from datetime import datetime, timezone
from pathlib import Path
from queue import Queue
from unittest.mock import Mock

import pyarrow.ipc
import pytest

import nervix_ffi
from nervix_ffi import errors
from nervix_ffi.enums import Disposition, EndpointState, Origin
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import (
    MUTATION_ERROR_CLASSES,
    Write,
    WriteJournal,
    WriteRejected,
    WriteUndetermined,
    _sender,
    classify_mutation_error,
)
from nervix_ffi.verdicts._sender import _classify_command
from nervix_ffi.verdicts._store import JournalFile
from tests.programs.verdicts.helpers import (
    OTHER_FIELDS,
    change_schema,
    rejection,
    resume,
    suspend,
)
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    connect,
    count_executions,
    counts,
    eventually,
    finish,
    timeouts_paused,
    wait,
)
from tests.support.endpoints import count_forbidden_resends, override_reply, producer, rows
from tests.support.programs import program, start_python

#: The write's expected code and state for each reply.
OUTCOMES = {
    "SchemaMismatch": ("invalid_batch", "rejected"),
    "TooManyRows": ("invalid_batch", "rejected"),
    "AckTimedOut": ("processing_failed", "undetermined"),
    "Rejected": ("processing_failed", "undetermined"),
    "Interrupted": ("outcome_unknown", "undetermined"),
    "OwnerLost": ("outcome_unknown", "undetermined"),
}


# ---- the taxonomy


def test_only_rejection_codes_are_permanent() -> None:
    permanent = ["permission_denied", "transaction_conflict", "permissions_head_missing", "expired"]
    permanent += ["invalid_batch", "command_failed", "settled"]
    assert list(MUTATION_ERROR_CLASSES) == permanent
    assert {classify_mutation_error(code) for code in permanent} == {"permanent"}
    for code in ("invalid_batch_submission", "timeout", "", "future_code"):
        assert classify_mutation_error(code) == "transient"


@pytest.mark.rule("P-5", "B-14")
@pytest.mark.parametrize("name", OUTCOMES)
def test_outcome_classification(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal, name: str
) -> None:
    code, state = OUTCOMES[name]
    override_reply(node, "SubmitBatchRequest", name, message="injected reason")
    write = journal.submit(quick, rows(1))
    with pytest.raises(
        WriteRejected if state == "rejected" else WriteUndetermined, match="injected reason"
    ) as caught:
        write.wait(timeout=TIMEOUT_S)
    assert (caught.value.batch_id, caught.value.code, write.record.state) == (
        write.batch_id,
        code,
        state,
    )
    assert [entry.batch_id for entry in journal.undetermined()] == (
        [write.batch_id] if state == "undetermined" else []
    )
    journal.submit(quick, rows(2)).wait(timeout=TIMEOUT_S)
    assert count_forbidden_resends(node) == 0


@pytest.mark.rule("P-5")
@pytest.mark.parametrize("name", ["Draining", "ProducerEnded", "CreditExceeded"])
def test_unadmitted_batch_is_resent(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal, name: str
) -> None:
    override_reply(node, "SubmitBatchRequest", name)
    write = journal.submit(quick, rows(1))
    write.wait(timeout=TIMEOUT_S)
    assert write.record.attempts == 2


# ---- the properties of a rejection


def test_error_and_listener_identify_write(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    rejected: Queue[Write] = Queue()
    journal.on_rejected(rejected.put)
    override_reply(node, "SubmitBatchRequest", "SchemaMismatch", count=2)
    unawaited = journal.submit(quick, rows(1), kind="hold", note="seat A1")
    record = rejected.get(timeout=TIMEOUT_S).record
    assert (record.batch_id, record.code, record.kind, record.note) == (
        unawaited.batch_id,
        "invalid_batch",
        "hold",
        "seat A1",
    )
    assert "row 1" not in repr(record)
    assert pyarrow.ipc.open_stream(record.data).read_all().to_pylist() == rows(1)
    awaited = journal.submit(quick, rows(2))
    error = rejection(awaited)
    assert (error.batch_id, error.code, error.error_class) == (
        awaited.batch_id,
        "invalid_batch",
        "permanent",
    )


def test_disconnect_defers_rejection(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    rejected: Queue[Write] = Queue()
    journal.on_rejected(rejected.put)
    node.control("accept", mode="refuse")
    node.control("cut")
    eventually(lambda: quick.state is not EndpointState.ACTIVE)
    write = journal.submit(quick, rows(1))
    with pytest.raises(nervix_ffi.DeadlineError, match=rf"{write.batch_id}.*lab\.quick"):
        write.wait(timeout=0)
    override_reply(node, "SubmitBatchRequest", "SchemaMismatch", domain=DOMAIN, ingestor="quick")
    node.control("accept", mode="accept")
    assert rejected.get(timeout=TIMEOUT_S).batch_id == write.batch_id
    first = rejection(write)
    node.control("cut")
    assert rejection(write).args == first.args, "unchanged after a reconnect"
    assert rejected.empty()


def test_two_devices_derive_the_same_verdict(
    node: LoopbackNode, session: nervix_ffi.Session, quick: nervix_ffi.Producer, path: Path
) -> None:
    suspend(node, quick)
    with WriteJournal(path) as journal, WriteJournal(f"{path}-of-another-device") as other:
        writes = [journal.submit(quick, rows(1)), other.submit(quick, rows(2))]
        change_schema(node)
        changed = session.open_producer("quick", OTHER_FIELDS)
        for instance in (journal, other):
            instance.resume(changed)
        assert [rejection(write).code for write in writes] == ["invalid_batch", "invalid_batch"]
        printed, logged = finish(
            start_python(
                program("programs/verdicts/journal_verdict"), str(path), writes[0].batch_id
            )
        )
        assert (printed.strip(), logged) == (str(rejection(writes[0])), "")


# ---- no verdict


def test_invalid_write_is_not_recorded(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    quick: nervix_ffi.Producer,
    journal: WriteJournal,
) -> None:
    rejected: Queue[Write] = Queue()
    journal.on_rejected(rejected.put)
    with pytest.raises(nervix_ffi.DataError) as caught:
        journal.submit(quick, [{"id": "text"}])
    assert caught.value.column == "id"
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="65537"):
        journal.submit(quick, rows(*range(65_537)))
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        journal.execute(session, "CREATE SCHEMA a (i I64); CREATE SCHEMA b (i I64);")
    for special in (
        "USE lab;",
        "// now\nBEGIN;",
        "BACKUP CLUSTER TO 'x';",
        "create subscription s to quiet;",
        "ATTACH DOMAIN CLOCK;",
    ):
        with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"session\.execute"):
            journal.execute(session, special)
    change_schema(node)
    eventually(lambda: quick.state is EndpointState.REOPEN_REQUIRED)
    with pytest.raises(nervix_ffi.ReopenRequiredError):
        journal.submit(quick, rows(1))
    quick.close()
    with pytest.raises(nervix_ffi.ClosedError):
        journal.submit(quick, rows(1))
    assert journal._file.records("TRUE") == []
    assert rejected.empty()


def test_producer_exit_ignores_journal_failures(
    node: LoopbackNode, session: nervix_ffi.Session, journal: WriteJournal
) -> None:
    node.control("delay", kind="SubmitBatchRequest", when="after", millis=20, count=2)
    override_reply(node, "SubmitBatchRequest", "SchemaMismatch")
    with producer(session) as quick:
        writes = [journal.submit(quick, rows(number)) for number in range(2)]
    assert rejection(writes[0]).code == "invalid_batch"
    writes[1].wait(timeout=TIMEOUT_S)


# ---- retries


@pytest.mark.rule("P-5", "B-14")
def test_lost_outcome_resends_only_if_idempotent(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    node.control("drop_reply", kind="SubmitBatchRequest", count=2)
    once, often = journal.submit(quick, rows(1)), journal.submit(quick, rows(2), idempotent=True)
    wait(node, outstanding_batches=0, batches=2)
    node.control("cut")
    often.wait(timeout=TIMEOUT_S)
    with pytest.raises(WriteUndetermined, match="SESSION_LOST"):
        once.wait(timeout=TIMEOUT_S)
    assert [(batch["received"]) for batch in node.batches()] == [1, 2], "the same bytes"
    assert [write.batch_id for write in journal.undetermined()] == [once.batch_id]
    journal.resolve(once, accepted=True)
    once.wait(timeout=0)
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="accepted"):
        journal.resolve(once, accepted=False)


def test_refusal_after_lost_outcome_is_undetermined(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    override_reply(node, "SubmitBatchRequest", "Interrupted")
    override_reply(node, "SubmitBatchRequest", "SchemaMismatch", nth=2)
    write = journal.submit(quick, rows(1), idempotent=True)
    with pytest.raises(WriteUndetermined) as caught:
        write.wait(timeout=TIMEOUT_S)
    assert (caught.value.code, write.record.attempts) == ("invalid_batch", 2)


@pytest.mark.rule("T-6")
@pytest.mark.parametrize("status", [11, 13])
@pytest.mark.parametrize("kind", ["CommandRequest", "SubmitBatchRequest"])
def test_frame_that_ended_the_call_is_not_resent(
    node: LoopbackNode, session: nervix_ffi.Session, journal: WriteJournal, kind: str, status: int
) -> None:
    node.control("cut", how="status", code=status, direction="in", kind=kind, when="before")
    if kind == "CommandRequest":
        write = journal.execute(session, "CREATE SCHEMA mine (i I64);")
    else:
        write = journal.submit(producer(session), rows(1), idempotent=True)
    with pytest.raises(WriteUndetermined) as caught:
        write.wait(timeout=TIMEOUT_S)
    assert (caught.value.code, write.record.attempts) == ("malformed_request", 1)


@pytest.mark.rule("C-8")
@pytest.mark.parametrize("reason", ["InvalidRequest", "UnsupportedRequest", "UnsupportedValue"])
def test_invalid_request_is_not_resent(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    quick: nervix_ffi.Producer,
    journal: WriteJournal,
    reason: str,
) -> None:
    for kind in ("CommandRequest", "SubmitBatchRequest"):
        node.control("reject", kind=kind, reason=reason)
    command = journal.execute(session, "CREATE SCHEMA mine (i I64);")
    batch = journal.submit(quick, rows(1), idempotent=True)
    assert rejection(batch).code == "invalid_batch"
    with pytest.raises(WriteUndetermined) as caught:
        command.wait(timeout=TIMEOUT_S)
    assert (caught.value.code, command.record.attempts) == ("malformed_request", 1)


# ---- commands


@pytest.mark.parametrize(
    ("error", "first", "later"),
    [
        (errors.InvalidArgumentError, "command_failed", "no_answer"),
        (errors.RejectedError, "outcome_unknown", "outcome_unknown"),
        (errors.MalformedRequest, "malformed_request", "malformed_request"),
        (errors.ReferenceExpired, "outcome_unknown", "outcome_unknown"),
        (errors.Error, "outcome_unknown", "outcome_unknown"),
        (errors.UncertainError, "no_answer", "no_answer"),
        (errors.ConnectError, "no_answer", "no_answer"),
        (errors.TransportError, "no_answer", "no_answer"),
        (errors.ClosedError, "no_answer", "no_answer"),
    ],
)
def test_refusal_rejects_only_a_first_attempt(
    error: type[errors.Error], first: str, later: str
) -> None:
    results = [_classify_command(Mock(attempts=count), error("why")) for count in (1, 2, 3)]
    assert results == [(first, "why"), (later, "why"), (later, "why")]


@pytest.mark.parametrize(
    ("disposition", "origin", "code"),
    [
        (Disposition.FAILED, None, "no_answer"),
        (Disposition.FAILED, Origin.RECOVERED, "command_failed"),
        (Disposition.COMPLETED, Origin.RECOVERED, "accepted"),
        (Disposition.EXECUTION_REFERENCE_EXPIRED, None, "outcome_unknown"),
        (Disposition.EXECUTION_REFERENCE_CONFLICT, None, "outcome_unknown"),
        (99, Origin.EXECUTED, "outcome_unknown"),
    ],
)
def test_only_the_server_rejects_a_later_attempt(
    disposition: int, origin: Origin | None, code: str
) -> None:
    outcome = Mock(disposition=disposition, origin=origin)
    assert _classify_command(Mock(attempts=2), outcome).code == code


@pytest.mark.rule("C-8", "E-3")
def test_invalid_recovery_is_undetermined(node: LoopbackNode, journal: WriteJournal) -> None:
    node.control("delay", kind="CommandRequest", when="after")
    with connect(node) as session:
        write = journal.execute(session, "CREATE SCHEMA mine (i I64);", timeout=0)
        wait(node, held=1)
    node.control("reject", kind="CommandRequest", reason="InvalidRequest")
    with connect(node) as session:
        journal.resume(session)
        with pytest.raises(WriteUndetermined) as caught:
            write.wait(timeout=TIMEOUT_S)
    assert (caught.value.code, write.record.attempts) == ("malformed_request", 2)


def test_command_verdicts(session: nervix_ffi.Session, journal: WriteJournal) -> None:
    journal.execute(session, "CREATE SCHEMA mine (i I64);").wait(timeout=TIMEOUT_S)
    error = rejection(journal.execute(session, "CREATE SCHEMA mine (i I64);"))
    assert (error.code, "mine" in str(error)) == ("command_failed", True)


@pytest.mark.rule("E-3")
def test_command_is_recovered_after_restart(node: LoopbackNode, path: Path) -> None:
    node.control("drop_reply", kind="CommandRequest")
    with connect(node) as session, WriteJournal(path) as journal:
        with timeouts_paused(until=lambda: counts(node)["executed"]):
            write = journal.execute(session, "CREATE SCHEMA mine (i I64);", timeout=0.5)
        session.close()
        with pytest.raises(nervix_ffi.DeadlineError):
            write.wait(timeout=0)
    with connect(node) as session, WriteJournal(path) as journal:
        journal.resume(session)
        journal.find(write.batch_id).wait(timeout=TIMEOUT_S)
    assert count_executions(node, write.batch_id) == 1


@pytest.mark.rule("E-4")
def test_expired_reference_is_undetermined(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    journal: WriteJournal,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node.control("accept", mode="refuse")
    node.control("cut")
    write = journal.execute(session, "CREATE SCHEMA mine (i I64);", timeout=0)
    eventually(lambda: write.record.attempts)
    later = time.time_ns() + 901 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: later)
    with pytest.raises(WriteUndetermined, match="15 min") as caught:
        write.wait(timeout=TIMEOUT_S)
    assert caught.value.code == "outcome_unknown"


def test_unsent_command_expires_after_15_minutes(
    node: LoopbackNode, journal: WriteJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    with connect(node) as session:
        node.control("delay", kind="CommandRequest")
        journal.execute(session, "CREATE SCHEMA first (i I64);", timeout=0)
        write = journal.execute(session, "CREATE SCHEMA second (i I64);", timeout=0)
        written_at = int(write.record.written_at)
        for seconds, state in ((899, "waiting"), (901, "rejected")):
            monkeypatch.setattr(time, "time_ns", lambda s=seconds: written_at + s * 10**9)
            journal._housekeeping()
            assert write.record.state == state
    assert rejection(write).code == "expired"


@pytest.mark.parametrize(
    ("age", "state", "is_abandoned"),
    [
        (3, "unreachable", True),
        (3, "connecting", True),
        (1, "unreachable", False),
        (3, "online", False),
    ],
)
def test_attempt_ends_after_two_seconds_offline(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    path: Path,
    monkeypatch: pytest.MonkeyPatch,
    age: int,
    state: str,
    is_abandoned: bool,
) -> None:
    node.control("delay", kind="CommandRequest")
    execution = session.prepare("CREATE SCHEMA mine (i I64);")
    monkeypatch.setattr(_sender, "time", Mock(monotonic=lambda: 100.0 + age))
    with closing(JournalFile(path)) as file, closing(_sender.Sender(file)) as sender:
        # Like the library's, this string is not interned.
        offline = Mock(connection_state="".join(list(state)))
        sender._selector.add(execution)
        sender._commands[execution] = _sender._Attempt(Mock(destination="d"), offline, 100.0)
        file.wake()
        sender.wait()
        assert sender.is_idle == is_abandoned
        if is_abandoned:
            assert 0.1 < sender.stalled["d"] - (100 + age) < 1


def test_command_does_not_join_transaction(
    session: nervix_ffi.Session, journal: WriteJournal
) -> None:
    with session.transaction() as tx:
        write = journal.execute(session, "CREATE SCHEMA mine (i I64);")
        assert write.record.state in ("sent", "waiting")
    assert tx.status is not None
    assert tx.status.accepted == 0
    write.wait(timeout=TIMEOUT_S)


# ---- deadlines


def test_deadline_enforcement_is_opt_in(
    node: LoopbackNode, quick: nervix_ffi.Producer, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The journal allows for clock skew on both sides."""
    start = 2 * 10**18
    monkeypatch.setattr(time, "time_ns", lambda: start)
    suspend(node, quick)
    with (
        WriteJournal(path) as journal,
        WriteJournal(f"{path}-2", deadlines_enforced=True) as strict,
    ):
        deadline = datetime.fromtimestamp(start / 1e9, timezone.utc)
        late, expired = (
            instance.submit(quick, rows(1), expires_at=deadline) for instance in (journal, strict)
        )
        monkeypatch.setattr(time, "time_ns", lambda: start + 239 * 10**9)
        strict._housekeeping()
        assert expired.record.state == "waiting"
        monkeypatch.setattr(time, "time_ns", lambda: start + 240 * 10**9)
        assert rejection(expired).code == "expired"
        resume(node, quick)
        late.wait(timeout=TIMEOUT_S)


def test_times_are_timestamps(quick: nervix_ffi.Producer, path: Path) -> None:
    deadline = nervix_ffi.Timestamp(2 * 10**18 + 1)
    with WriteJournal(path) as journal:
        with pytest.raises(TypeError, match="Timestamp"):
            journal.submit(quick, rows(1), expires_at=2_000_000_000)
        with pytest.raises(ValueError, match="zone"):
            journal.submit(quick, rows(1), expires_at=datetime(2030, 1, 1))
        latest = nervix_ffi.Timestamp(2**63 - 1)
        forever = journal.submit(
            quick, rows(2), expires_at=datetime.max.replace(tzinfo=timezone.utc)
        )
        forever.wait(timeout=TIMEOUT_S)
        assert forever.record.expires_at == latest
        write = journal.submit(quick, rows(1), expires_at=deadline)
        write.wait(timeout=TIMEOUT_S)
        assert repr(write.record.expires_at) == repr(deadline)
        journal.prune(write.record.written_at)
        assert write.record.state == "accepted"
        journal.prune(datetime.max.replace(tzinfo=timezone.utc))
        assert not journal._file.ids("TRUE")


# ---- connection state


def test_connection_state_and_pending_reason(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    quick: nervix_ffi.Producer,
    journal: WriteJournal,
) -> None:
    journal.resume(session)
    node.control("delay", kind="SubmitBatchRequest", when="after")
    write = journal.submit(quick, rows(1))
    assert "outcome" in str(write.pending_reason)
    assert journal.connection == "online"
    wait(node, held=1)
    node.control("release")
    write.wait(timeout=TIMEOUT_S)
    assert write.pending_reason is None
    node.control("accept", mode="refuse")
    node.control("cut")
    eventually(lambda: journal.connection == "unreachable")
    assert "unreachable" in str(journal.submit(quick, rows(2)).pending_reason)
    # The server is healthy but refuses this connection.
    journal.health_url = f"{node._control.geturl()}/health"
    assert journal.connection == "connecting"
    journal.health_url = f"{node._control.geturl()}/missing"
    assert journal.connection == "connecting", "an error page is a response too"
    node.stop()
    assert journal.connection == "unreachable"


def test_producer_shows_the_connection_state(
    node: LoopbackNode, quick: nervix_ffi.Producer, journal: WriteJournal
) -> None:
    journal.resume(quick)
    assert journal.connection == "online"
    node.control("accept", mode="refuse")
    node.control("cut")
    eventually(lambda: quick.state is not EndpointState.ACTIVE)
    assert journal.connection == "connecting"


def test_pending_reason_of_each_state(
    node: LoopbackNode, session: nervix_ffi.Session, journal: WriteJournal
) -> None:
    gated = producer(session, "gated", credit_batches=1)
    sent = journal.submit(gated, rows(1))
    queued = journal.submit(gated, rows(2), timeout=0)
    assert "sent" in str(sent.pending_reason)
    assert "queued" in str(queued.pending_reason)
    node.control("accept", mode="refuse")
    node.control("cut")
    eventually(lambda: journal.undetermined() and gated.state is not EndpointState.ACTIVE)
    assert sent.pending_reason == sent.record.reason
    assert "takes no batches" in str(queued.pending_reason)


def test_pending_reason_of_a_connected_producer(
    node: LoopbackNode, session: nervix_ffi.Session, journal: WriteJournal
) -> None:
    quick = producer(session, reopen=True)
    suspend(node, quick)
    write = journal.submit(quick, rows(1))
    assert str(write.pending_reason).endswith("it is suspended")
    node.control("execute", domain=DOMAIN, statement="STOP;")
    eventually(lambda: "domain was stopped" in str(write.pending_reason))
    assert "connecting" not in str(write.pending_reason)
    quick.close()
    assert "producer is closed" in str(write.pending_reason)
