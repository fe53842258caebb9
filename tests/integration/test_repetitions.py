"""A command that is repeated in another session, or in spite of a server that found it malformed: E-2, E-3, T-6."""

from __future__ import annotations

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition, Origin
from nervix_ffi.testing import LoopbackNode
from tests.integration.test_transactions import SCHEMA, applied, exists, forbidden, transactions
from tests.integration.test_unfinished_transactions import LATER
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    Running,
    connect,
    executed,
    publish,
    read_ids,
    sent,
    wait,
)

Session = nervix_ffi.Session

REQUEST = {"direction": "in", "kind": "CommandRequest"}
OUTCOME = {"direction": "out", "kind": "CommandOutcome"}


@pytest.mark.rule("E-2", "E-3", "N-2", "X-2")
@pytest.mark.parametrize("what", ["append", "commit"])
@pytest.mark.parametrize("when", ["before", "after"])
def test_an_error_has_what_another_session_has_to_repeat(
    node: LoopbackNode, what: str, when: str
) -> None:
    session = connect(node)
    tx = session.transaction()
    tx.begin(timeout=TIMEOUT_S)
    tx.execute(SCHEMA, timeout=TIMEOUT_S)
    preview = tx.preview
    node.control("delay", when=when)
    call = Running(
        lambda: (
            tx.execute(LATER, timeout=TIMEOUT_S)
            if what == "append"
            else tx.commit(timeout=TIMEOUT_S)
        )
    )
    wait(node, held=1)
    session.close()
    with pytest.raises(nervix_ffi.ClosedError) as caught:
        call.result()
    lost = caught.value.execution
    assert lost is not None
    assert (lost.position, lost.preview) == (1, preview if what == "commit" else None)
    assert f"prepare(query, reference={lost.reference!r})" in str(caught.value)
    wait(node, sessions={"exactly": 0})
    node.control("clear")
    with connect(node) as other:
        given = {
            "reference": lost.reference,
            "position": lost.position,
            "preview": lost.preview,
        }
        again = other.prepare(lost.query, **given)  # type: ignore[arg-type]
        assert (again.position, again.preview) == (lost.position, lost.preview)
        outcome = again.run(timeout=TIMEOUT_S, check=False)
    if when == "after":
        assert outcome.origin == Origin.RECOVERED
        assert outcome.completed
        assert (outcome.preview is not None) == (what == "append")
    else:
        # It never was part of the transaction, and is no command outside of it either.
        assert outcome.disposition != Disposition.COMPLETED
    assert exists(node, "SCHEMA later") is False
    assert exists(node, "SCHEMA made") == (what == "commit" and when == "after")


@pytest.mark.rule("E-2")
def test_a_command_says_what_it_was_sent_with_once_it_was(
    node: LoopbackNode, session: Session
) -> None:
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
def test_what_was_sent_outside_of_a_transaction_is_repeated_inside_of_none(
    node: LoopbackNode, session: Session, arrived: bool, same: bool
) -> None:
    with connect(node) as first:
        first = session if same else first
        lost = first.prepare(LATER)
        node.control("cut", how="abort", when="before", **(OUTCOME if arrived else REQUEST))
        node.control("accept", mode="refuse")
        with pytest.raises(nervix_ffi.DeadlineError):
            lost.run(timeout=0.5)
        node.control("accept", mode="accept")
        with pytest.raises(ZeroDivisionError), session.transaction(timeout=TIMEOUT_S) as tx:  # noqa: PT012
            tx.execute(SCHEMA, timeout=TIMEOUT_S)
            again = session.prepare(LATER, reference=lost.reference)
            with pytest.raises(
                nervix_ffi.UncertainError, match="not known to belong to transaction"
            ):
                again.run(timeout=TIMEOUT_S)
            _ = 1 / 0
        outcome = again.run(timeout=TIMEOUT_S)
    assert outcome.preview is None
    assert outcome.origin == (Origin.RECOVERED if arrived else Origin.EXECUTED)
    assert exists(node, "SCHEMA later")
    assert executed(node, lost.reference) == 1
    assert forbidden(node) == {}


@pytest.mark.rule("T-6", "E-3", "X-5")
@pytest.mark.parametrize("code", [11, 13])
@pytest.mark.parametrize("arrived", [False, True])
@pytest.mark.parametrize("caught", [False, True], ids=["raised", "caught in the block"])
def test_a_commit_that_the_server_found_malformed_is_sent_again_by_the_host_alone(
    node: LoopbackNode, session: Session, code: int, arrived: bool, caught: bool
) -> None:
    uncertain = pytest.raises(nervix_ffi.UncertainError, match="may have happened")
    with uncertain as told, session.transaction(timeout=TIMEOUT_S) as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control(
            "cut", when="before", how="status", code=code, **(OUTCOME if arrived else REQUEST)
        )
        if caught:
            with pytest.raises(nervix_ffi.UncertainError):
                tx.commit(timeout=TIMEOUT_S)
    commit = told.value.execution
    assert commit is not None
    requests = sent(node, "CommandRequest")
    # What comes later is no part of the transaction, which is left to expire unless the commit happened.
    assert session.execute(LATER, timeout=TIMEOUT_S).preview is None
    assert sent(node, "CommandRequest") == requests + 1
    assert commit.run(timeout=TIMEOUT_S, check=False).completed == arrived
    assert applied(node) == ({append.reference: 1} if arrived else {})
    assert [it["state"] for it in transactions(node)] == ["COMMITTED" if arrived else "OPEN"]


@pytest.mark.rule("S-1", "S-2", "N-2")
@pytest.mark.parametrize("when", ["before", "after"])
def test_a_subscription_whose_opening_was_given_up_is_had_all_the_same(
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
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="no subscription"):
        session.subscription(session.execute("LIST DOMAINS;", timeout=TIMEOUT_S))


@pytest.mark.rule("X-6", "X-1")
def test_a_transaction_is_of_the_domain_that_the_server_names(
    node: LoopbackNode, session: Session
) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        assert tx.status is not None
        assert tx.domain == tx.status.domain == DOMAIN


@pytest.mark.rule("E-2", "X-2", "X-3")
@pytest.mark.parametrize("what", ["append", "commit", "commit without a preview", "revert"])
@pytest.mark.parametrize("arrived", [False, True])
def test_what_was_part_of_another_transaction_does_nothing_to_the_one_under_way(
    node: LoopbackNode, session: Session, what: str, arrived: bool
) -> None:
    lost = of_a_lost_session(node, what, arrived)
    given = {
        "reference": lost.reference,
        "position": lost.position,
        "preview": lost.preview,
    }
    with session.transaction(timeout=TIMEOUT_S) as tx:
        made = tx.execute("CREATE SCHEMA mine (id U32);", timeout=TIMEOUT_S)
        again = session.prepare(lost.query, **given)  # type: ignore[arg-type]
        with pytest.raises(nervix_ffi.UncertainError, match="not known to belong to transaction"):
            again.run(timeout=TIMEOUT_S)
        assert not tx.finished
    assert tx.finished
    assert applied(node)[made.reference] == 1
    assert exists(node, "SCHEMA mine")
    outcome = again.run(timeout=TIMEOUT_S, check=False)
    assert outcome.completed == arrived
    assert forbidden(node) == {}


def of_a_lost_session(node: LoopbackNode, what: str, arrived: bool) -> nervix_ffi.Execution:
    """A command of a transaction whose session ended before its outcome was known."""
    with connect(node) as first:
        tx = first.transaction()
        tx.begin(timeout=TIMEOUT_S)
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        query = {"append": LATER, "revert": "REVERT;"}.get(what, "COMMIT;")
        execution = first.prepare(f"{LATER} {query}" if "without" in what else query)
        node.control("cut", how="abort", when="before", **(OUTCOME if arrived else REQUEST))
        node.control("accept", mode="refuse")
        with pytest.raises(nervix_ffi.DeadlineError):
            execution.run(timeout=0.5)
    node.control("accept", mode="accept")
    return execution


@pytest.mark.rule("E-3", "X-5")
def test_a_commit_that_was_prepared_before_is_asked_about_too(
    node: LoopbackNode, session: Session
) -> None:
    early = session.prepare("COMMIT;")
    with session.transaction(timeout=TIMEOUT_S) as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("cut", how="abort", when="before", **OUTCOME)
        node.control("accept", mode="refuse")
        with pytest.raises(nervix_ffi.DeadlineError):
            early.run(timeout=0.5)
        node.control("accept", mode="accept")
    assert tx.finished
    assert applied(node) == {append.reference: 1}
    assert executed(node, early.reference) == 1
    assert early.run(timeout=TIMEOUT_S).completed


@pytest.mark.rule("X-3", "E-7")
def test_a_revert_behind_a_refused_statement_reverts_nothing(
    node: LoopbackNode, session: Session
) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.CommandFailed):
            tx.execute(f"{SCHEMA} REVERT;", timeout=TIMEOUT_S)
        assert not tx.finished
    assert applied(node) == {append.reference: 1}
