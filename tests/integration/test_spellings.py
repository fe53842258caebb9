"""A statement means the same however it is written: what is sent for it, and what the session keeps account of."""

from __future__ import annotations

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition
from nervix_ffi.testing import LoopbackNode
from tests.integration.test_transactions import SCHEMA, applied, exists, transactions
from tests.integration.test_transactions_and_others import annex, domain_of
from tests.integration.test_unfinished_transactions import LATER
from tests.support import DOMAIN, TIMEOUT_S, Running, sent

__all__ = ["annex"]

Session = nervix_ffi.Session

WAYS = [
    "{}",
    "{};",
    "{};;",
    ";{};",
    "{} ; ;",
    "\n\t{}\x0b;",
    "{} // c\n;",
    "{};// c",
    "// x; y\n{}; // z\n",
    "// COMMIT;\n{}\n// REVERT;",
]


def spelled(way: str, statement: str, inner: str = " ") -> str:
    """A statement written in one of the ways, with something else between its words."""
    return way.format(inner.join(statement.split()))


every_way = pytest.mark.parametrize("way", WAYS)
between = pytest.mark.parametrize("inner", [" ", "\n", " // b; c\n "])


@pytest.mark.rule("L-1")
@every_way
@between
def test_a_selected_domain_is_that_of_whatever_comes_next(
    node: LoopbackNode, session: Session, annex: str, way: str, inner: str
) -> None:
    assert session.execute(spelled(way, f"USE {annex}", inner), timeout=TIMEOUT_S).completed
    assert session.domain == annex
    assert session.execute(LATER, timeout=TIMEOUT_S).completed
    assert domain_of(node, "SCHEMA later") == [annex]
    session.use(DOMAIN.upper())
    assert session.domain == DOMAIN


@pytest.mark.rule("S-6")
@every_way
@between
def test_a_subscription_deleted_by_a_statement_ends_its_readers(
    session: Session, way: str, inner: str
) -> None:
    subscription = session.subscribe("readings", name="s")
    reading = Running(lambda: list(subscription))
    assert session.execute(
        spelled(way, "DELETE SUBSCRIPTION s", inner), timeout=TIMEOUT_S
    ).completed
    with pytest.raises(nervix_ffi.SubscriptionEndedError):
        reading.result()


@pytest.mark.rule("K-1", "B-11")
@every_way
@between
def test_a_clock_detached_by_a_statement_ends_its_readers(
    session: Session, way: str, inner: str
) -> None:
    clock = session.attach_clock()
    reading = Running(lambda: list(clock))
    assert session.execute(spelled(way, "DETACH DOMAIN CLOCK", inner), timeout=TIMEOUT_S).completed
    reading.result()
    assert session.domain_clock() is None
    with pytest.raises(nervix_ffi.ClosedError):
        clock.next(timeout=TIMEOUT_S)
    with session.attach_clock() as again:
        assert again.read() is not None


@pytest.mark.rule("E-3", "X-3", "X-5")
@every_way
@pytest.mark.parametrize("by", ["transaction", "session", "execution"])
@pytest.mark.parametrize("lost", [False, True])
def test_a_commit_is_made_once_however_it_is_written_and_whoever_calls_it(
    node: LoopbackNode, session: Session, way: str, by: str, lost: bool
) -> None:
    commit = spelled(way, "COMMIT")
    with session.transaction(timeout=TIMEOUT_S) as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        if lost:
            # It did not arrive, and the block ends as if nothing had been the matter.
            node.control("cut", how="abort", direction="in", when="before", kind="CommandRequest")
            node.control("accept", mode="refuse")
        timeout = 0.2 if lost else TIMEOUT_S
        try:
            if by == "transaction":
                assert tx.execute(commit, timeout=timeout).completed
            elif by == "session":
                assert session.execute(commit, timeout=timeout).completed
            else:
                execution = session.prepare(commit)
                assert execution.run(timeout=timeout).completed
            assert not lost
            assert tx.finished
        except nervix_ffi.DeadlineError as failure:
            assert lost
            reference = failure.reference
        node.control("accept", mode="accept")
    assert tx.finished
    assert applied(node) == {append.reference: 1}
    assert [it["state"] for it in transactions(node)] == ["COMMITTED"]
    if lost:
        again = session.prepare(commit, reference=reference, position=1, preview=tx.preview)
        assert again.run(timeout=TIMEOUT_S).origin == nervix_ffi.enums.Origin.RECOVERED


@pytest.mark.rule("X-3", "X-7")
@every_way
@pytest.mark.parametrize("by", ["transaction", "session"])
def test_a_revert_reverts_however_it_is_written_and_whoever_calls_it(
    node: LoopbackNode, session: Session, way: str, by: str
) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        revert = spelled(way, "REVERT")
        caller = tx if by == "transaction" else session
        assert caller.execute(revert, timeout=TIMEOUT_S).completed
        assert tx.finished
    assert not exists(node, "SCHEMA made")
    assert [it["state"] for it in transactions(node)] == ["REVERTED"]


@pytest.mark.rule("X-4", "E-7")
@pytest.mark.parametrize("end", ["COMMIT;", "REVERT;"])
def test_statements_and_the_end_of_their_transaction_go_together(
    node: LoopbackNode, session: Session, end: str
) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        outcome = tx.execute(f"{LATER} {end}", timeout=TIMEOUT_S)
        assert outcome.completed
        assert [one.disposition for one in outcome.statements] == [Disposition.COMPLETED] * 2
        assert tx.finished
    for name in ("made", "later"):
        assert exists(node, f"SCHEMA {name}") == (end == "COMMIT;")


@pytest.mark.rule("L-2")
def test_no_statement_that_goes_alone_is_sent_with_others(
    node: LoopbackNode, session: Session
) -> None:
    before = sent(node, "CommandRequest")
    outcome = session.execute(
        "DELETE SUBSCRIPTION s; DROP RELAY readings;", timeout=TIMEOUT_S, check=False
    )
    assert outcome.disposition == Disposition.FAILED
    assert sent(node, "CommandRequest") == before
