"""Transactions interacting with other blocks, domains, threads and signals."""

from __future__ import annotations

import gc
import weakref
from contextlib import nullcontext

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    timeouts_paused,
    wait,
)
from tests.support.messages import (
    NOT_SENT,
)
from tests.support.transactions import (
    LATER,
    SCHEMA,
    annex,
    count_applied,
    count_forbidden,
    exists,
    find_domains,
    leave_unreverted,
    transactions,
)

__all__ = ["annex"]

pytestmark = pytest.mark.usefixtures("each_api")

Session = nervix_ffi.Session


# ---- unfinished blocks


@pytest.mark.rule("X-6", "X-8")
@pytest.mark.parametrize("end", ["expire", "take_over"])
@pytest.mark.blocking_only
def test_session_is_usable_after_transaction_is_lost(
    node: LoopbackNode, session: Session, end: str
) -> None:
    leave_unreverted(node, session)
    node.control("transaction", action=end)
    node.control("accept", mode="accept")
    assert session.execute(LATER, timeout=TIMEOUT_S).transaction is None
    assert exists(node, "SCHEMA later")


@pytest.mark.rule("X-3", "E-3")
@pytest.mark.parametrize("lost", [False, True])
def test_uncertain_revert_prevents_commit(node: LoopbackNode, session: Session, lost: bool) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        if lost:
            node.control("drop_reply", kind="CommandRequest")
        reverted = timeouts_paused(until=lambda: transactions(node)[0]["state"] == "REVERTED")
        with reverted if lost else nullcontext(), pytest.raises(nervix_ffi.DeadlineError):
            tx.revert(timeout=0.2 if lost else 0)
        if lost:
            with pytest.raises(nervix_ffi.InvalidArgumentError, match="REVERT"):
                tx.commit(timeout=TIMEOUT_S)
            node.control("cut", how="abort")
    session.execute(LATER, timeout=TIMEOUT_S)
    assert tx.finished
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]
    assert exists(node, "SCHEMA later")


# ---- commands bound to a transaction


@pytest.mark.rule("X-2", "D-1", "N-2")
@pytest.mark.parametrize("how", ["timeout", "cancel", "outage", "behind another"])
def test_bound_command_never_runs_outside_transaction(
    node: LoopbackNode, session: Session, how: str
) -> None:
    cancel = nervix_ffi.CancelToken()
    other: BackgroundCall[nervix_ffi.Outcome] | None = None
    with (  # noqa: PT012
        pytest.raises((nervix_ffi.DeadlineError, nervix_ffi.CancelledError)) as caught,
        session.transaction(timeout=TIMEOUT_S) as tx,
    ):
        if how == "outage":
            node.control("accept", mode="refuse")
            node.control("cut", how="abort")
        elif how == "cancel":
            cancel.trigger()
        elif how == "behind another":
            node.control("delay", kind="CommandRequest", when="before", count=1)
            other = BackgroundCall(
                lambda: session.execute("DESCRIBE TRANSACTION;", timeout=TIMEOUT_S)
            )
            wait(node, held=1)
        try:
            tx.execute(SCHEMA, timeout=0 if how == "timeout" else 0.2, cancel=cancel)
        finally:
            node.control("accept", mode="accept")
            node.control("release")
    if other is not None:
        other.result()
    execution = caught.value.execution
    assert execution is not None
    for _ in range(2):
        with pytest.raises(nervix_ffi.CommandFailed) as refused:
            execution.run(timeout=TIMEOUT_S)
        if how != "outage":
            # If it was written to the lost connection, the server refuses it instead.
            assert refused.value.outcome.origin is None
            assert count_executions(node, execution.reference) == 0
    # It must not join a later transaction either.
    with session.transaction(timeout=TIMEOUT_S):
        assert execution.run(timeout=TIMEOUT_S, check=False).disposition == Disposition.FAILED
    assert not exists(node, "SCHEMA made")
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED", "COMMITTED"]


@pytest.mark.rule("E-3", "X-1")
def test_lost_begin_reply_is_recovered(node: LoopbackNode, session: Session) -> None:
    tx = session.transaction()
    node.control("cut", when="before", how="abort", direction="out", kind="CommandOutcome")
    node.control("accept", mode="refuse")
    with pytest.raises(nervix_ffi.DeadlineError) as caught:
        tx.begin(timeout=0.5)
    node.control("accept", mode="accept")
    assert tx.begin(timeout=TIMEOUT_S).reference == caught.value.reference
    assert tx.status.id == transactions(node)[0]["id"]
    append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
    tx.commit(timeout=TIMEOUT_S)
    assert count_applied(node) == {append.reference: 1}
    assert [entry["state"] for entry in transactions(node)] == ["COMMITTED"]
    assert count_executions(node, caught.value.reference) == 1


# ---- the domain


@pytest.mark.rule("L-1", "X-1")
@pytest.mark.blocking_only
def test_prepare_after_failed_revert_uses_previous_domain(
    node: LoopbackNode, session: Session, annex: str
) -> None:
    leave_unreverted(node, session, annex)
    assert session.domain == DOMAIN
    execution = session.prepare(LATER)
    node.control("accept", mode="accept")
    assert execution.run(timeout=TIMEOUT_S).preview is None
    assert find_domains(node, "SCHEMA later") == [DOMAIN]


@pytest.mark.rule("X-1", "X-3")
def test_manual_transaction_is_not_managed(node: LoopbackNode, session: Session) -> None:
    session.execute("BEGIN;", timeout=TIMEOUT_S)
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).preview is not None
    session.execute("COMMIT;", timeout=TIMEOUT_S)
    assert exists(node, "SCHEMA made")


@pytest.mark.rule("X-7")
@pytest.mark.parametrize("how", ["failed", "not begun", "not sent", "taken over"])
def test_errors_do_not_keep_session_alive(node: LoopbackNode, how: str) -> None:
    gc.collect()
    gc.disable()
    try:
        session = connect(node)
        if how == "failed":
            with pytest.raises(nervix_ffi.CommandFailed):
                session.execute("SHOW CREATE SCHEMA nothing;", timeout=TIMEOUT_S)
        elif how == "not begun":
            with (
                pytest.raises(nervix_ffi.CommandFailed),
                session.transaction("nowhere", timeout=TIMEOUT_S),
            ):
                pytest.fail("it began")
        elif how == "not sent":
            leave_unreverted(node, session)
            with timeouts_paused(), pytest.raises(nervix_ffi.DeadlineError, match=NOT_SENT):
                session.execute(LATER, timeout=0.05)
            node.control("accept", mode="accept")
            session.execute(LATER, timeout=TIMEOUT_S)
        else:
            with (  # noqa: PT012
                pytest.raises(nervix_ffi.TransactionError),
                session.transaction(timeout=TIMEOUT_S) as tx,
            ):
                node.control("transaction", action="take_over")
                tx.execute(SCHEMA, timeout=TIMEOUT_S)
            del tx
        alive = weakref.ref(session)
        del session
        assert alive() is None
    finally:
        gc.enable()


# ---- several threads


@pytest.mark.rule("X-1", "X-3", "X-6")
def test_threads_get_their_own_transaction_status(node: LoopbackNode, session: Session) -> None:
    rounds = 40
    reported: list[tuple[str | None, str | None]] = []
    refused: set[str] = set()

    def work(thread: int) -> tuple[int, int]:
        committed = failed = 0
        for number in range(rounds):
            name = f"t{thread}_{number}"
            fails = number % 3 == 0
            while True:
                try:
                    with session.transaction(timeout=TIMEOUT_S) as tx:
                        outcome = tx.execute(f"CREATE SCHEMA {name} (id U32);", timeout=TIMEOUT_S)
                        assert outcome.preview is not None
                        assert tx.status is not None
                        assert (tx.status.id, tx.status.accepted) == (
                            outcome.preview.transaction,
                            1,
                        )
                        if fails:
                            node.control(
                                "execute",
                                domain=DOMAIN,
                                statement=f"CREATE SCHEMA {name} (id U32);",
                            )
                            tx.describe(timeout=TIMEOUT_S)  # Refreshes the stale preview.
                except nervix_ffi.TransactionError as failure:
                    reported.append((failure.status.id if failure.status else None, tx.status.id))
                    failed += 1
                except nervix_ffi.CommandFailed as failure:
                    # Another thread's transaction is open.
                    refused.add(failure.execution.query if failure.execution else "")
                    continue
                else:
                    committed += 1
                assert tx.finished
                break
        return committed, failed

    threads = [BackgroundCall(lambda thread=thread: work(thread)) for thread in range(3)]  # type: ignore[misc]
    failing = len(range(0, rounds, 3))
    assert [thread.result() for thread in threads] == [(rounds - failing, failing)] * 3
    assert refused <= {"BEGIN;"}
    assert all(actual == own is not None for actual, own in reported)
    states = [entry["state"] for entry in transactions(node)]
    assert (states.count("COMMITTED"), states.count("FAILED")) == (
        3 * (rounds - failing),
        3 * failing,
    )
    assert session.execute(LATER, timeout=TIMEOUT_S).transaction is None
    assert count_forbidden(node) == {}


# ---- signals
