"""Later commands never join a transaction that its block failed to end."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    connect,
    count_requests,
    counts,
    timeouts_paused,
    was_refused,
)
from tests.support.messages import (
    NOT_SENT,
)
from tests.support.transactions import (
    LATER,
    RELAY,
    SCHEMA,
    count_applied,
    count_forbidden,
    exists,
    leave_unreverted,
    transactions,
)

pytestmark = pytest.mark.usefixtures("each_api")


@pytest.mark.rule("X-3", "N-2", "N-4")
@pytest.mark.blocking_only
def test_command_after_failed_revert(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    tx = leave_unreverted(node, session)
    calls: list[Callable[[], object]] = [
        lambda: session.execute(LATER, timeout=0.5),
        lambda: session.prepare(LATER).run(timeout=0.5),
        lambda: session.subscribe("readings", timeout=0.5),
        lambda: session.attach_clock(timeout=0.5),
        lambda: session.open_producer("gate", "id U32", timeout=0.5),
        lambda: session.open_consumer("outlet", "id U32", timeout=0.5),
    ]
    for call in calls:
        with pytest.raises(nervix_ffi.DeadlineError):
            call()
    node.control("accept", mode="accept")
    outcome = session.execute(LATER, timeout=TIMEOUT_S)
    assert (outcome.preview, outcome.transaction) == (None, None)
    assert exists(node, "SCHEMA later")
    assert tx.finished
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]
    assert not exists(node, "SCHEMA made")
    assert count_forbidden(node) == {}


@pytest.mark.rule("X-1", "L-1")
@pytest.mark.blocking_only
def test_domain_is_restored_after_failed_revert(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    node.control("execute", statement="CREATE UNPACED DOMAIN annex;")
    leave_unreverted(node, session, "annex")
    node.control("accept", mode="accept")
    assert session.execute(LATER, timeout=TIMEOUT_S).completed
    assert session.domain == DOMAIN
    assert exists(node, "SCHEMA later")


@pytest.mark.blocking_only
@pytest.mark.rule("X-5", "E-3", "N-4")
@pytest.mark.parametrize("arrived", [True, False])
@pytest.mark.parametrize("again", ["command", "execution"])
def test_command_after_uncertain_commit(node: LoopbackNode, arrived: bool, again: str) -> None:
    lost: dict[str, Any] = (
        {"direction": "out", "kind": "CommandOutcome"}
        if arrived
        else {"direction": "in", "kind": "CommandRequest"}
    )
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        with (  # noqa: PT012
            pytest.raises(nervix_ffi.UncertainError) as caught,
            session.transaction(timeout=TIMEOUT_S) as tx,
        ):
            append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
            node.control("cut", when="before", how="abort", **lost)
            node.control("accept", mode="refuse")
            tx.commit(timeout=TIMEOUT_S)
        node.control("accept", mode="accept")
        if again == "execution":
            assert caught.value.execution is not None
            outcome = caught.value.execution.run(timeout=TIMEOUT_S)
            assert outcome.completed
        later = session.execute(LATER, timeout=TIMEOUT_S)
        assert (later.preview, later.transaction) == (None, None)
        assert tx.finished
    # The commit was recovered, not reverted or repeated.
    assert [entry["state"] for entry in transactions(node)] == ["COMMITTED"]
    assert counts(node)["executed"][caught.value.reference] == 1
    assert count_applied(node) == {append.reference: 1}
    assert exists(node, "SCHEMA later")


@pytest.mark.rule("X-3", "E-3", "D-4")
def test_command_after_uncertain_begin(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    node.control("cut", when="before", how="abort", direction="out", kind="CommandOutcome")
    node.control("accept", mode="refuse")
    with (
        timeouts_paused(until=lambda: was_refused(node)),
        pytest.raises(nervix_ffi.DeadlineError),
        session.transaction(timeout=0.5),
    ):
        pytest.fail("it began")
    with timeouts_paused(), pytest.raises(nervix_ffi.DeadlineError, match=NOT_SENT):
        session.execute(LATER, timeout=0.5)
    node.control("accept", mode="accept")
    with session.transaction(timeout=TIMEOUT_S) as tx:
        tx.execute(RELAY.replace("SCHEMA made", "SCHEMA reading"), timeout=TIMEOUT_S)
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED", "COMMITTED"]
    assert session.execute(LATER, timeout=TIMEOUT_S).transaction is None
    assert exists(node, "SCHEMA later")


@pytest.mark.rule("X-3")
@pytest.mark.blocking_only
def test_concurrent_commands_wait_for_revert(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    leave_unreverted(node, session)
    reverts = count_requests(node, "CommandRequest")
    with ThreadPoolExecutor(8) as threads:
        calls = [
            threads.submit(session.execute, f"CREATE SCHEMA later{i} (id U32);", timeout=TIMEOUT_S)
            for i in range(8)
        ]
        node.control("accept", mode="accept")
        assert [call.result().transaction for call in calls] == [None] * 8
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]
    assert all(exists(node, f"SCHEMA later{i}") for i in range(8))
    assert count_requests(node, "CommandRequest") == reverts + 9


@pytest.mark.rule("X-5", "N-2")
@pytest.mark.parametrize("how", ["timeout", "cancel"])
def test_unsent_commit_reverts(node: LoopbackNode, session: nervix_ffi.Session, how: str) -> None:
    cancel = nervix_ffi.CancelToken()
    with (  # noqa: PT012
        pytest.raises((nervix_ffi.DeadlineError, nervix_ffi.CancelledError)),
        session.transaction(cancel=cancel) as tx,
    ):
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        if how == "timeout":
            tx.commit(timeout=0)
        cancel.trigger()
    assert session.execute(LATER, timeout=TIMEOUT_S).transaction is None
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]
    assert exists(node, "SCHEMA later")


@pytest.mark.blocking_only
@pytest.mark.rule("E-4", "X-5")
def test_expired_commit_is_not_repeated(node: LoopbackNode) -> None:
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        tx = session.transaction(timeout=TIMEOUT_S)
        tx.begin(timeout=TIMEOUT_S)
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("cut", direction="out", when="before", kind="CommandOutcome", how="abort")
        node.control("accept", mode="refuse")
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            tx.commit(timeout=TIMEOUT_S)
        node.control("accept", mode="accept")
        node.control("expire", reference=caught.value.reference)
        with pytest.raises(nervix_ffi.errors.ReferenceExpired) as again:
            tx.commit(timeout=TIMEOUT_S)
        assert again.value.reference == caught.value.reference
        commands = count_requests(node, "CommandRequest")
        with pytest.raises(nervix_ffi.TransactionError):
            tx.commit(timeout=TIMEOUT_S)
        assert count_requests(node, "CommandRequest") == commands
    assert count_applied(node) == {append.reference: 1}
