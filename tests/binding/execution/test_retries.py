"""Retrying a command in another session, or after a malformed-request status (E-2, E-3, T-6)."""

from __future__ import annotations

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition, Origin
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    count_requests,
    publish,
    read_ids,
    timeouts_paused,
    wait,
    was_refused,
)
from tests.support.messages import (
    MAY_HAVE_EFFECT,
)
from tests.support.transactions import (
    LATER,
    SCHEMA,
    count_applied,
    count_forbidden,
    exists,
    transactions,
)

Session = nervix_ffi.Session

REQUEST = {"direction": "in", "kind": "CommandRequest"}
OUTCOME = {"direction": "out", "kind": "CommandOutcome"}


@pytest.mark.rule("E-2", "E-3", "N-2", "X-2")
@pytest.mark.parametrize("operation", ["append", "commit"])
@pytest.mark.parametrize("when", ["before", "after"])
def test_error_carries_recovery_arguments(node: LoopbackNode, operation: str, when: str) -> None:
    session = connect(node)
    tx = session.transaction()
    tx.begin(timeout=TIMEOUT_S)
    tx.execute(SCHEMA, timeout=TIMEOUT_S)
    preview = tx.preview
    node.control("delay", when=when)
    call = BackgroundCall(
        lambda: (
            tx.execute(LATER, timeout=TIMEOUT_S)
            if operation == "append"
            else tx.commit(timeout=TIMEOUT_S)
        )
    )
    wait(node, held=1)
    session.close()
    with pytest.raises(nervix_ffi.ClosedError) as caught:
        call.result()
    lost = caught.value.execution
    assert lost is not None
    assert (lost.position, lost.preview) == (1, preview if operation == "commit" else None)
    assert f"prepare(query, reference={lost.reference!r})" in str(caught.value)
    wait(node, sessions={"exactly": 0})
    node.control("clear")
    with connect(node) as other:
        options = {
            "reference": lost.reference,
            "position": lost.position,
            "preview": lost.preview,
        }
        again = other.prepare(lost.query, **options)  # type: ignore[arg-type]
        assert (again.position, again.preview) == (lost.position, lost.preview)
        outcome = again.run(timeout=TIMEOUT_S, check=False)
    if when == "after":
        assert outcome.origin == Origin.RECOVERED
        assert outcome.completed
        assert (outcome.preview is not None) == (operation == "append")
    else:
        # It never joined the transaction, and must not run outside it.
        assert outcome.disposition != Disposition.COMPLETED
    assert exists(node, "SCHEMA later") is False
    assert exists(node, "SCHEMA made") == (operation == "commit" and when == "after")


@pytest.mark.rule("E-2")
def test_execution_exposes_position_after_send(node: LoopbackNode, session: Session) -> None:
    plain = session.prepare(LATER)
    assert (plain.position, plain.preview) == (None, None)
    plain.run(timeout=TIMEOUT_S)
    assert (plain.position, plain.preview) == (None, None)
    with session.transaction(timeout=TIMEOUT_S) as tx:
        append = session.prepare(SCHEMA)
        assert append.position is None
        append.run(timeout=TIMEOUT_S)
        assert append.position == 0
        commit = session.prepare("COMMIT;")
        commit.run(timeout=TIMEOUT_S)
        assert commit.position == 1
        assert commit.preview is not None
        assert commit.preview.transaction == tx.status.id


@pytest.mark.rule("E-2", "X-2")
@pytest.mark.parametrize("arrived", [False, True])
@pytest.mark.parametrize("same", [False, True], ids=["another session", "the same session"])
def test_plain_command_is_not_retried_in_transaction(
    node: LoopbackNode, session: Session, arrived: bool, same: bool
) -> None:
    with connect(node) as first:
        first = session if same else first
        lost = first.prepare(LATER)
        node.control("cut", how="abort", when="before", **(OUTCOME if arrived else REQUEST))
        node.control("accept", mode="refuse")
        with (
            timeouts_paused(until=lambda: was_refused(node)),
            pytest.raises(nervix_ffi.DeadlineError),
        ):
            lost.run(timeout=0.5)
        node.control("accept", mode="accept")
        with pytest.raises(ZeroDivisionError), session.transaction(timeout=TIMEOUT_S) as tx:  # noqa: PT012
            tx.execute(SCHEMA, timeout=TIMEOUT_S)
            again = session.prepare(LATER, reference=lost.reference)
            with pytest.raises(nervix_ffi.UncertainError, match=r"transaction-\d.*COMMIT.*REVERT"):
                again.run(timeout=TIMEOUT_S)
            _ = 1 / 0
        outcome = again.run(timeout=TIMEOUT_S)
    assert outcome.preview is None
    assert outcome.origin == (Origin.RECOVERED if arrived else Origin.EXECUTED)
    assert exists(node, "SCHEMA later")
    assert count_executions(node, lost.reference) == 1
    assert count_forbidden(node) == {}


@pytest.mark.rule("T-6", "E-3", "X-5")
@pytest.mark.parametrize("code", [11, 13])
@pytest.mark.parametrize("arrived", [False, True])
@pytest.mark.parametrize("caught", [False, True], ids=["raised", "caught in the block"])
def test_malformed_commit_is_not_retried_automatically(
    node: LoopbackNode, session: Session, code: int, arrived: bool, caught: bool
) -> None:
    uncertain = pytest.raises(nervix_ffi.MalformedRequest, match=MAY_HAVE_EFFECT)
    with uncertain as raised, session.transaction(timeout=TIMEOUT_S) as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control(
            "cut", when="before", how="status", code=code, **(OUTCOME if arrived else REQUEST)
        )
        if caught:
            with pytest.raises(nervix_ffi.UncertainError):
                tx.commit(timeout=TIMEOUT_S)
    commit = raised.value.execution
    assert commit is not None
    requests = count_requests(node, "CommandRequest")
    # Later commands run outside the transaction, which expires unless it was committed.
    assert session.execute(LATER, timeout=TIMEOUT_S).preview is None
    assert count_requests(node, "CommandRequest") == requests + 1
    assert commit.run(timeout=TIMEOUT_S, check=False).completed == arrived
    assert count_applied(node) == ({append.reference: 1} if arrived else {})
    assert [entry["state"] for entry in transactions(node)] == ["COMMITTED" if arrived else "OPEN"]


@pytest.mark.rule("S-1", "S-2", "N-2")
@pytest.mark.parametrize("when", ["before", "after"])
def test_interrupted_subscribe_is_recoverable(
    node: LoopbackNode, session: Session, when: str
) -> None:
    node.control("delay", kind="SubscribeRequest", when=when)
    with pytest.raises(nervix_ffi.DeadlineError) as caught:
        session.subscribe("readings", name="mine", timeout=0.5)
    node.control("clear")
    assert caught.value.execution is not None
    subscription = session.subscription(caught.value.execution.run(timeout=TIMEOUT_S))
    publish(node, 1, 2)
    assert read_ids(subscription, 2) == [1, 2]
    subscription.close()
    assert list(subscription) == []
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="subscription"):
        session.subscription(session.execute("LIST DOMAINS;", timeout=TIMEOUT_S))


@pytest.mark.rule("X-6", "X-1")
def test_transaction_domain_comes_from_server(node: LoopbackNode, session: Session) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        assert tx.status is not None
        assert tx.domain == tx.status.domain == DOMAIN


@pytest.mark.rule("E-2", "X-2", "X-3")
@pytest.mark.parametrize("operation", ["append", "commit", "commit without a preview", "revert"])
@pytest.mark.parametrize("arrived", [False, True])
def test_foreign_retry_does_not_affect_open_transaction(
    node: LoopbackNode, session: Session, operation: str, arrived: bool
) -> None:
    lost = orphaned_execution(node, operation, arrived)
    options = {
        "reference": lost.reference,
        "position": lost.position,
        "preview": lost.preview,
    }
    with session.transaction(timeout=TIMEOUT_S) as tx:
        appended = tx.execute("CREATE SCHEMA mine (id U32);", timeout=TIMEOUT_S)
        again = session.prepare(lost.query, **options)  # type: ignore[arg-type]
        with pytest.raises(nervix_ffi.UncertainError, match=r"transaction-\d.*COMMIT.*REVERT"):
            again.run(timeout=TIMEOUT_S)
        assert not tx.finished
    assert tx.finished
    assert count_applied(node)[appended.reference] == 1
    assert exists(node, "SCHEMA mine")
    outcome = again.run(timeout=TIMEOUT_S, check=False)
    assert outcome.completed == arrived
    assert count_forbidden(node) == {}


def orphaned_execution(node: LoopbackNode, operation: str, arrived: bool) -> nervix_ffi.Execution:
    """Return a transaction's command whose session ended before the outcome arrived."""
    with connect(node) as first:
        tx = first.transaction()
        tx.begin(timeout=TIMEOUT_S)
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        query = {"append": LATER, "revert": "REVERT;"}.get(operation, "COMMIT;")
        execution = first.prepare(f"{LATER} {query}" if "without" in operation else query)
        node.control("cut", how="abort", when="before", **(OUTCOME if arrived else REQUEST))
        node.control("accept", mode="refuse")
        with (
            timeouts_paused(until=lambda: was_refused(node)),
            pytest.raises(nervix_ffi.DeadlineError),
        ):
            execution.run(timeout=0.5)
    node.control("accept", mode="accept")
    return execution


@pytest.mark.rule("E-3", "X-5")
def test_previously_prepared_commit_is_recovered(node: LoopbackNode, session: Session) -> None:
    early = session.prepare("COMMIT;")
    with session.transaction(timeout=TIMEOUT_S) as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("cut", how="abort", when="before", **OUTCOME)
        node.control("accept", mode="refuse")
        with (
            timeouts_paused(until=lambda: was_refused(node)),
            pytest.raises(nervix_ffi.DeadlineError),
        ):
            early.run(timeout=0.5)
        node.control("accept", mode="accept")
    assert tx.finished
    assert count_applied(node) == {append.reference: 1}
    assert count_executions(node, early.reference) == 1
    assert early.run(timeout=TIMEOUT_S).completed


@pytest.mark.rule("X-3", "E-7")
def test_revert_after_refused_statement_is_skipped(node: LoopbackNode, session: Session) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.CommandFailed):
            tx.execute(f"{SCHEMA} REVERT;", timeout=TIMEOUT_S)
        assert not tx.finished
    assert count_applied(node) == {append.reference: 1}
