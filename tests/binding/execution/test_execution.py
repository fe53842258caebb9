"""Commands keep their reference and take effect once, despite faults."""

from __future__ import annotations

import time
import uuid
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition, Origin
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    REQUEST_TIMEOUT_S,
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    count_requests,
    counts,
    timeouts_paused,
    wait,
)

pytestmark = pytest.mark.usefixtures("each_api")

CREATE = "CREATE SCHEMA made (id U32);"


def recover(node: LoopbackNode, session: nervix_ffi.Session) -> nervix_ffi.Outcome:
    """Run CREATE under the armed faults and check that it completes exactly once."""
    outcome = session.execute(CREATE, timeout=TIMEOUT_S)
    assert outcome.completed
    assert count_executions(node, outcome.reference) == 1
    return outcome


@pytest.mark.rule("E-1")
def test_references_are_unique_and_timestamped(
    session: nervix_ffi.Session,
) -> None:
    before = time.time()
    references = [session.prepare("SHOW CLUSTER STATUS;").reference for _ in range(50)]
    after = time.time()
    assert len(set(references)) == 50
    for reference in references:
        parsed = uuid.UUID(reference)
        assert parsed.version == 7
        assert parsed.variant == uuid.RFC_4122
        assert before - 0.002 <= (parsed.int >> 80) / 1000 <= after


@pytest.mark.blocking_only
@pytest.mark.rule("E-3", "E-8", "B-1")
def test_recovers_after_missing_reply(node: LoopbackNode) -> None:
    node.control("drop_reply")
    with connect(node, request_timeout=REQUEST_TIMEOUT_S) as session:
        outcome = recover(node, session)
    # The first session timed out, so the outcome was recovered on a new one.
    assert outcome.origin == Origin.RECOVERED
    assert counts(node)["sessions"]["opened"] == 2


@pytest.mark.rule("E-2", "E-3", "E-8", "D-6", "C-4", "SM-1", "SM-2")
@pytest.mark.parametrize("how", ["close", "abort", "reset", "goaway", "status"])
@pytest.mark.parametrize(
    ("direction", "when", "origin"),
    [
        ("in", "before", Origin.EXECUTED),
        ("in", "after", Origin.RECOVERED),
        ("out", "before", Origin.RECOVERED),
        ("out", "after", Origin.EXECUTED),
    ],
)
def test_recovers_after_disconnect(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    how: str,
    direction: str,
    when: str,
    origin: Origin,
) -> None:
    kind = "CommandRequest" if direction == "in" else "CommandOutcome"
    node.control("cut", direction=direction, when=when, kind=kind, how=how)
    outcome = recover(node, session)
    assert outcome.origin == origin
    assert session.execute("SHOW CREATE SCHEMA made;", timeout=TIMEOUT_S).completed


@pytest.mark.rule("E-2", "D-6")
def test_recovers_after_repeated_disconnects(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    node.control("cut", direction="in", when="before", kind="CommandRequest", how="reset", count=3)
    node.control("cut", direction="out", when="before", kind="CommandOutcome", how="abort", count=2)
    outcome = recover(node, session)
    assert outcome.origin == Origin.RECOVERED
    assert counts(node)["sessions"]["opened"] == 6


@pytest.mark.blocking_only
@pytest.mark.rule("E-3", "D-4", "B-1", "N-4")
def test_uncertain_command_can_be_rerun(node: LoopbackNode) -> None:
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        node.control("cut", direction="out", when="before", kind="CommandOutcome", how="abort")
        node.control("accept", mode="refuse")
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            session.execute(CREATE, timeout=TIMEOUT_S)
        reference = caught.value.reference
        assert reference is not None
        assert reference in str(caught.value)
        assert count_executions(node, reference) == 1

        node.control("accept", mode="accept")
        execution = caught.value.execution
        assert execution is not None
        outcome = execution.run(timeout=TIMEOUT_S)
        assert (outcome.completed, outcome.reference, outcome.origin) == (
            True,
            reference,
            Origin.RECOVERED,
        )
        assert count_executions(node, reference) == 1


@pytest.mark.rule("D-4", "C-10", "B-1", "N-2", "N-3")
@pytest.mark.parametrize("way", ["deadline", "cancel"])
def test_abandoned_command_takes_effect_once(
    node: LoopbackNode, session: nervix_ffi.Session, way: str
) -> None:
    node.control("delay", when="after")
    execution = session.prepare(CREATE)
    if way == "deadline":
        with (
            timeouts_paused(until=lambda: counts(node)["held"]),
            pytest.raises(nervix_ffi.DeadlineError) as caught,
        ):
            execution.run(timeout=0.5)
    else:
        cancel = nervix_ffi.CancelToken()
        call = BackgroundCall(lambda: execution.run(cancel=cancel))
        wait(node, held=1)
        cancel.trigger()
        with pytest.raises(nervix_ffi.CancelledError) as caught:  # type: ignore[assignment]
            call.result()
    assert caught.value.reference == execution.reference
    assert caught.value.execution is execution
    # Abandoning the wait did not undo the command.
    with connect(node) as other:
        assert "made" in other.execute("SHOW CREATE SCHEMA made;", timeout=TIMEOUT_S).message
    node.control("release")
    assert execution.run(timeout=TIMEOUT_S).completed
    assert count_executions(node, execution.reference) == 1


@pytest.mark.rule("C-3", "C-10")
def test_late_reply_does_not_complete_another_request(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    node.control("delay", when="after")
    with (
        timeouts_paused(until=lambda: counts(node)["held"]),
        pytest.raises(nervix_ffi.DeadlineError),
    ):
        session.execute(CREATE, timeout=0.5)
    node.control("release")
    for _ in range(5):
        assert (
            "CREATE RELAY readings"
            in session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).message
        )
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("B-1", "E-3")
def test_rerun_returns_same_outcome(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    execution = session.prepare(CREATE)
    first = execution.run(timeout=TIMEOUT_S)
    second = execution.run(timeout=TIMEOUT_S)
    for name in ("disposition", "message", "reference", "diagnostics", "already_existed"):
        assert getattr(first, name) == getattr(second, name)
    assert count_executions(node, first.reference) == 1
    execution = session.prepare("CREATE RELAY;")
    failed = [execution.run(timeout=TIMEOUT_S, check=False) for _ in range(2)]
    assert failed[0].disposition == failed[1].disposition == Disposition.FAILED
    assert failed[0].diagnostics == failed[1].diagnostics


@pytest.mark.rule("T-6")
@pytest.mark.parametrize("code", [11, 13])
def test_malformed_command_is_not_retried(
    node: LoopbackNode, session: nervix_ffi.Session, code: int
) -> None:
    node.control(
        "cut",
        direction="in",
        when="before",
        kind="CommandRequest",
        how="status",
        code=code,
        message="malformed",
    )
    with pytest.raises(nervix_ffi.MalformedRequest, match="do not send it again") as caught:
        session.execute(CREATE, timeout=TIMEOUT_S)
    # The node ended the call without counting the frame, and received no retry.
    assert count_requests(node, "CommandRequest") == 0
    assert count_executions(node, caught.value.reference) == 0
    # The session reconnects.
    assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed


@pytest.mark.rule("T-6")
@pytest.mark.parametrize("how", ["reset", "goaway"])
@pytest.mark.parametrize("code", [1, 2, 11, 13])
def test_stream_reset_is_a_disconnect(
    node: LoopbackNode, session: nervix_ffi.Session, how: str, code: int
) -> None:
    node.control("cut", direction="in", when="before", kind="CommandRequest", how=how, code=code)
    recover(node, session)


@pytest.mark.rule("E-5", "F-8")
def test_outcome_with_wrong_reference_is_a_violation(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    node.control("wrong_reference", reference="0199aaaa-0000-7000-8000-000000000000")
    outcome = recover(node, session)
    assert outcome.origin == Origin.RECOVERED
    assert counts(node)["sessions"]["opened"] == 2
    assert counts(node)["sessions"]["ended"]["end_stream"] == 0


# ---- dispositions


@pytest.mark.rule("E-6", "E-8a", "N-4")
@pytest.mark.parametrize("cause", ["LeadershipLost", "StillApplying", "NotYetAuthoritative"])
@pytest.mark.parametrize("done", [False, True])
def test_unknown_outcome_is_retried_with_same_reference(
    node: LoopbackNode, session: nervix_ffi.Session, cause: str, done: bool
) -> None:
    node.control(
        "disposition",
        disposition="OutcomeUnknown",
        cause=cause,
        execute=done,
        count=2,
        message="effects were applied",
    )
    outcome = recover(node, session)
    assert count_requests(node, "CommandRequest") == 3
    assert outcome.message != "effects were applied"


@pytest.mark.blocking_only
@pytest.mark.rule("E-6", "N-4")
def test_persistent_unknown_outcome_is_uncertain(node: LoopbackNode) -> None:
    node.control("disposition", disposition="OutcomeUnknown", count=1000)
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            session.execute(CREATE, timeout=TIMEOUT_S)
        node.control("clear")
        execution = caught.value.execution
        assert execution is not None
        assert execution.run(timeout=TIMEOUT_S).completed


FINAL: list[tuple[str, dict[str, Any], Disposition]] = [
    ("RequestFailed", {}, Disposition.FAILED),
    ("TransactionTakenOver", {"transaction_id": "t1"}, Disposition.TRANSACTION_TAKEN_OVER),
    ("ExecutionReferenceConflict", {}, Disposition.EXECUTION_REFERENCE_CONFLICT),
    (
        "ExecutionReferenceConflict",
        {"conflict": "Domain"},
        Disposition.EXECUTION_REFERENCE_CONFLICT,
    ),
    ("PreviewStale", {"transaction_id": "t1"}, Disposition.PREVIEW_STALE),
]


@pytest.mark.rule("E-6", "E-4")
@pytest.mark.parametrize(("name", "details", "disposition"), FINAL)
def test_final_disposition_is_not_retried(
    node: LoopbackNode,
    session: nervix_ffi.Session,
    name: str,
    details: dict[str, Any],
    disposition: Disposition,
) -> None:
    node.control("disposition", disposition=name, message="injected message", **details)
    with pytest.raises(nervix_ffi.CommandFailed) as caught:
        session.execute(CREATE, timeout=TIMEOUT_S)
    assert caught.value.outcome.disposition == disposition
    assert caught.value.outcome.message == "injected message"
    assert count_requests(node, "CommandRequest") == 1
    outcome = session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S)
    assert outcome.completed


@pytest.mark.blocking_only
@pytest.mark.rule("E-4")
def test_expired_reference_is_uncertain(node: LoopbackNode) -> None:
    node.control("drop_reply")
    with connect(node, request_timeout=REQUEST_TIMEOUT_S) as session:
        execution = session.prepare(CREATE)
        with (
            timeouts_paused(until=lambda: count_executions(node, execution.reference)),
            pytest.raises(nervix_ffi.DeadlineError),
        ):
            execution.run(timeout=0.5)
        node.control("expire", reference=execution.reference)
        with pytest.raises(nervix_ffi.errors.ReferenceExpired) as caught:
            execution.run(timeout=TIMEOUT_S)
        assert isinstance(caught.value, nervix_ffi.UncertainError)
        assert caught.value.outcome is not None
        assert caught.value.outcome.disposition == Disposition.EXECUTION_REFERENCE_EXPIRED
        assert caught.value.reference == execution.reference
        assert count_executions(node, execution.reference) == 1


@pytest.mark.rule("E-6")
def test_already_existed(session: nervix_ffi.Session) -> None:
    first = session.execute(CREATE, timeout=TIMEOUT_S)
    again = session.execute("CREATE IF NOT EXISTS SCHEMA made (id U32);", timeout=TIMEOUT_S)
    assert (first.already_existed, again.already_existed) == (False, True)


# ---- rejections


@pytest.mark.rule("C-8")
@pytest.mark.parametrize(
    "reason", ["InvalidRequest", "UnsupportedRequest", "UnsupportedValue", "DuplicateRequestId"]
)
def test_permanent_rejection_is_not_retried(
    node: LoopbackNode, session: nervix_ffi.Session, reason: str
) -> None:
    node.control("reject", reason=reason, message="no such thing")
    with pytest.raises(nervix_ffi.RejectedError, match="no such thing"):
        session.execute(CREATE, timeout=TIMEOUT_S)
    assert count_requests(node, "CommandRequest") == 1
    assert session.execute(CREATE, timeout=TIMEOUT_S).completed
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("C-6", "C-8")
@pytest.mark.parametrize("reason", ["TooManyRequestsInFlight", "ServerBusy"])
def test_temporary_rejection_is_retried(
    node: LoopbackNode, session: nervix_ffi.Session, reason: str
) -> None:
    node.control("reject", reason=reason, count=2)
    recover(node, session)
    assert count_requests(node, "CommandRequest") == 3


@pytest.mark.rule("C-8", "N-4")
def test_oversized_reply_is_uncertain(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    node.control("reject", reason="ReplyTooLarge")
    with pytest.raises(nervix_ffi.UncertainError) as caught:
        session.execute(CREATE, timeout=TIMEOUT_S)
    execution = caught.value.execution
    assert execution is not None
    assert caught.value.reference == execution.reference
    assert execution.run(timeout=TIMEOUT_S).completed


@pytest.mark.rule("C-8")
@pytest.mark.parametrize("kind", ["SubscribeRequest", "ListDomainsRequest", "UnsubscribeRequest"])
def test_rejection_of_other_requests(
    node: LoopbackNode, session: nervix_ffi.Session, kind: str
) -> None:
    session.execute("CREATE SUBSCRIPTION here TO readings;", timeout=TIMEOUT_S)
    statement = {
        "SubscribeRequest": "CREATE SUBSCRIPTION other TO readings;",
        "ListDomainsRequest": "LIST DOMAINS;",
        "UnsubscribeRequest": "DELETE SUBSCRIPTION here;",
    }[kind]
    node.control("reject", kind=kind, reason="UnsupportedValue")
    with pytest.raises(nervix_ffi.RejectedError):
        session.execute(statement, timeout=TIMEOUT_S)
    assert session.execute(statement, timeout=TIMEOUT_S).completed


# ---- several callers


@pytest.mark.rule("C-1", "C-2", "C-3")
def test_concurrent_commands_get_their_own_replies(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    def create(number: int) -> str:
        session.execute(f"CREATE SCHEMA s{number} (id U32);", timeout=TIMEOUT_S)
        return session.execute(f"SHOW CREATE SCHEMA s{number};", timeout=TIMEOUT_S).message

    calls = [BackgroundCall(lambda number=number: create(number)) for number in range(16)]
    for number, call in enumerate(calls):
        assert f"s{number} " in call.result()
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("E-2", "E-3")
def test_recovery_takes_a_domain(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    first = session.execute(CREATE, timeout=TIMEOUT_S)
    with connect(node) as other:
        other.use("elsewhere")
        again = other.prepare(CREATE, domain=session.domain, reference=first.reference)
        assert again.run(timeout=TIMEOUT_S).origin is Origin.RECOVERED
