"""Whitespace, case and comments do not change how the client handles a statement."""

from __future__ import annotations

from functools import partial

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    count_requests,
    timeouts_paused,
    was_refused,
)
from tests.support.transactions import (
    LATER,
    SCHEMA,
    annex,
    count_applied,
    exists,
    find_domains,
    transactions,
)

__all__ = ["annex"]

Session = nervix_ffi.Session

TEMPLATES = [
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


def spelled(template: str, statement: str, inner: str = " ") -> str:
    """Format a statement with a template, separating its words with ``inner``."""
    return template.format(inner.join(statement.split()))


every_way = pytest.mark.parametrize("template", TEMPLATES)
between = pytest.mark.parametrize("inner", [" ", "\n", " // b; c\n "])


@pytest.mark.rule("L-1")
@every_way
@between
def test_use(node: LoopbackNode, session: Session, annex: str, template: str, inner: str) -> None:
    assert session.execute(spelled(template, f"USE {annex}", inner), timeout=TIMEOUT_S).completed
    assert session.domain == annex
    assert session.execute(LATER, timeout=TIMEOUT_S).completed
    assert find_domains(node, "SCHEMA later") == [annex]
    session.use(DOMAIN.upper())
    assert session.domain == DOMAIN


@pytest.mark.rule("S-6")
@every_way
@between
def test_delete_subscription_ends_readers(session: Session, template: str, inner: str) -> None:
    subscription = session.subscribe("readings", name="s")
    reading = BackgroundCall(lambda: list(subscription))
    assert session.execute(
        spelled(template, "DELETE SUBSCRIPTION s", inner), timeout=TIMEOUT_S
    ).completed
    with pytest.raises(nervix_ffi.SubscriptionEndedError):
        reading.result()


@pytest.mark.rule("K-1", "B-11")
@every_way
@between
def test_detach_clock_ends_readers(session: Session, template: str, inner: str) -> None:
    clock = session.attach_clock()
    reading = BackgroundCall(lambda: list(clock))
    assert session.execute(
        spelled(template, "DETACH DOMAIN CLOCK", inner), timeout=TIMEOUT_S
    ).completed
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
def test_commit_applies_once(
    node: LoopbackNode, session: Session, template: str, by: str, lost: bool
) -> None:
    commit = spelled(template, "COMMIT")
    with session.transaction(timeout=TIMEOUT_S) as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        if by == "execution":
            run = session.prepare(commit).run
        else:
            run = partial((tx if by == "transaction" else session).execute, commit)
        if lost:
            # The request is lost, but the block must still exit normally.
            node.control("cut", how="abort", direction="in", when="before", kind="CommandRequest")
            node.control("accept", mode="refuse")
            with (
                timeouts_paused(until=lambda: was_refused(node)),
                pytest.raises(nervix_ffi.DeadlineError) as caught,
            ):
                run(timeout=0.05)
            reference = caught.value.reference
            node.control("accept", mode="accept")
        else:
            assert run(timeout=TIMEOUT_S).completed
            assert tx.finished
    assert tx.finished
    assert count_applied(node) == {append.reference: 1}
    assert [entry["state"] for entry in transactions(node)] == ["COMMITTED"]
    if lost:
        again = session.prepare(commit, reference=reference, position=1, preview=tx.preview)
        assert again.run(timeout=TIMEOUT_S).origin == nervix_ffi.enums.Origin.RECOVERED


@pytest.mark.rule("X-3", "X-7")
@every_way
@pytest.mark.parametrize("by", ["transaction", "session"])
def test_revert(node: LoopbackNode, session: Session, template: str, by: str) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        revert = spelled(template, "REVERT")
        caller = tx if by == "transaction" else session
        assert caller.execute(revert, timeout=TIMEOUT_S).completed
        assert tx.finished
    assert not exists(node, "SCHEMA made")
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]


@pytest.mark.rule("X-4", "E-7")
@pytest.mark.parametrize("end", ["COMMIT;", "REVERT;"])
def test_statements_combined_with_transaction_end(
    node: LoopbackNode, session: Session, end: str
) -> None:
    with session.transaction(timeout=TIMEOUT_S) as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        outcome = tx.execute(f"{LATER} {end}", timeout=TIMEOUT_S)
        assert outcome.completed
        assert [result.disposition for result in outcome.statements] == [Disposition.COMPLETED] * 2
        assert tx.finished
    for name in ("made", "later"):
        assert exists(node, f"SCHEMA {name}") == (end == "COMMIT;")


@pytest.mark.rule("L-2")
def test_standalone_statements_cannot_be_combined(node: LoopbackNode, session: Session) -> None:
    before = count_requests(node, "CommandRequest")
    outcome = session.execute(
        "DELETE SUBSCRIPTION s; DROP RELAY readings;", timeout=TIMEOUT_S, check=False
    )
    assert outcome.disposition == Disposition.FAILED
    assert count_requests(node, "CommandRequest") == before
