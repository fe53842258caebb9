"""Transactions apply each operation exactly once, including under faults."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition, Origin, TransactionState
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    RETRY_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_requests,
    counts,
    publish,
    read_ids,
    seeds,
    timeouts_paused,
    wait,
)
from tests.support.programs import program, run_python
from tests.support.transactions import (
    RELAY,
    SCHEMA,
    count_applied,
    count_forbidden,
    exists,
    transactions,
)

pytestmark = pytest.mark.usefixtures("each_api")


#: The commands of the scripted transaction.
STEPS = [
    SCHEMA,
    RELAY,
    "CREATE RELAY more_rows SCHEMA made UNBRANCHED; "
    "ALTER SCHEMA reading ADD FIELD extra STRING OPTIONAL;",
]


def run_script(session: nervix_ffi.Session) -> list[nervix_ffi.Outcome]:
    """Run and commit STEPS, and return their outcomes."""
    with session.transaction(timeout=TIMEOUT_S) as tx:
        outcomes = [tx.execute(step, timeout=TIMEOUT_S) for step in STEPS]
        assert tx.status is not None
        assert tx.status.accepted == 4
    assert tx.status.state == TransactionState.COMMITTED
    return outcomes


def check_script(node: LoopbackNode, outcomes: list[nervix_ffi.Outcome]) -> None:
    """Assert that each step was applied once and no forbidden request was sent."""
    assert [outcome.preview.position for outcome in outcomes if outcome.preview is not None] == [
        1,
        2,
        4,
    ]
    assert [count_applied(node)[outcome.reference or ""] for outcome in outcomes] == [1, 1, 2]
    assert sum(count_applied(node).values()) == 4
    assert count_forbidden(node) == {}
    assert [entry["state"] for entry in transactions(node)] == ["COMMITTED"]
    assert exists(node, "RELAY made_rows")
    assert exists(node, "RELAY more_rows")


@pytest.mark.rule("X-1", "X-2", "X-3", "SM-3")
def test_block_commits(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.transaction() as tx:
        assert tx.status is not None
        assert (tx.status.state, tx.status.accepted, tx.domain) == (
            TransactionState.OPEN,
            0,
            DOMAIN,
        )
        assert tx.status.id == transactions(node)[0]["id"]
        assert tx.preview is None
        first = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        assert first.preview == tx.preview
        assert (tx.status.accepted, tx.status.applied) == (1, 0)
        assert not exists(node, "SCHEMA made")
        second = tx.execute(RELAY, timeout=TIMEOUT_S)
        assert tx.preview is not None
        assert tx.preview.position == 2
        assert len(tx.preview.digest) == 32
        assert [entry["state"] for entry in transactions(node)] == ["OPEN"]
    assert tx.finished
    assert (tx.status.state, tx.status.accepted, tx.status.applied) == (
        TransactionState.COMMITTED,
        2,
        2,
    )
    assert exists(node, "RELAY made_rows")
    assert count_applied(node) == {first.reference: 1, second.reference: 1}
    assert session.execute("CREATE SCHEMA after (id U32);", timeout=TIMEOUT_S).transaction is None


@pytest.mark.rule("N-2", "X-3")
def test_block_reverts_on_error(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with pytest.raises(ZeroDivisionError), session.transaction() as tx:  # noqa: PT012
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        _ = 1 / 0
    assert tx.finished
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]
    assert not exists(node, "SCHEMA made")
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).completed


@pytest.mark.rule("N-2", "E-3", "D-4")
def test_begin_timeout_leaves_no_transaction(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    node.control("delay", kind="CommandRequest", when="after", millis=1500)
    with (
        timeouts_paused(),
        pytest.raises(nervix_ffi.DeadlineError),
        session.transaction(timeout=0.5),
    ):
        pytest.fail("it began")
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).completed
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]
    assert exists(node, "SCHEMA made")


@pytest.mark.parametrize("wrong", [5, b"DROP", None])
def test_non_string_statement(session: nervix_ffi.Session, wrong: Any) -> None:
    with session.transaction() as tx, pytest.raises(TypeError, match=type(wrong).__name__):
        tx.execute(wrong)
    assert tx.finished


@pytest.mark.rule("X-3")
def test_explicit_commit_and_revert(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.transaction() as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        outcome = tx.commit(timeout=TIMEOUT_S)
        assert outcome.completed
        assert exists(node, "SCHEMA made")
        for call in (tx.commit, tx.revert, lambda: tx.execute(RELAY)):
            with pytest.raises(nervix_ffi.CommandFailed, match=tx.status.id) as caught:
                call()
            assert caught.value.outcome.origin is None, "refused locally"
    with session.transaction() as tx:
        tx.execute(RELAY, timeout=TIMEOUT_S)
        tx.revert(timeout=TIMEOUT_S)
    with session.transaction() as tx:
        tx.execute(RELAY, timeout=TIMEOUT_S)
        tx.execute("COMMIT;", timeout=TIMEOUT_S)
    assert [entry["state"] for entry in transactions(node)] == [
        "COMMITTED",
        "REVERTED",
        "COMMITTED",
    ]
    late = session.transaction()
    with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"begin\(\)"):
        late.execute(RELAY)


@pytest.mark.rule("X-1", "L-1", "L-3")
def test_domain_is_selected_temporarily(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    node.control("execute", statement="CREATE UNPACED DOMAIN annex;")
    with session.transaction("annex") as tx:
        assert session.domain == "annex"
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.CommandFailed, match=r"COMMIT.*REVERT") as caught:
            session.use(DOMAIN)
        assert caught.value.outcome.origin is None, "refused locally"
    assert session.domain == DOMAIN
    assert not exists(node, "SCHEMA made")
    assert "annex" in [entry["domain"] for entry in transactions(node)]
    assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed
    with pytest.raises(nervix_ffi.CommandFailed, match="nowhere"), session.transaction("nowhere"):
        pytest.fail("it began")
    assert session.domain == DOMAIN


@pytest.mark.rule("X-1", "X-2", "L-3", "SM-3")
def test_nested_transaction_is_refused(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    node.control("execute", statement="CREATE UNPACED DOMAIN annex;")
    early = session.prepare(RELAY)
    with session.transaction("annex") as tx:
        first = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        reached = count_requests(node, "CommandRequest")
        # The server refuses this one.
        with (
            pytest.raises(nervix_ffi.CommandFailed, match="transaction") as caught,
            session.transaction("annex"),
        ):
            pytest.fail("it began")
        assert caught.value.outcome.origin is Origin.EXECUTED
        assert count_requests(node, "CommandRequest") == reached + 1
        # The client refuses commands for another domain without sending them.
        with pytest.raises(nervix_ffi.CommandFailed, match="annex"), session.transaction(DOMAIN):
            pytest.fail("it began")
        with pytest.raises(nervix_ffi.CommandFailed, match="annex"):
            early.run(timeout=TIMEOUT_S)
        assert count_requests(node, "CommandRequest") == reached + 1
        second = tx.execute(RELAY, timeout=TIMEOUT_S)
    for outcome in (first, second):
        assert count_applied(node)[outcome.reference] == 1
    assert [entry["state"] for entry in transactions(node)] == ["COMMITTED"]
    assert count_forbidden(node) == {}


@pytest.mark.rule("X-2", "X-3", "E-7")
def test_refused_statement_keeps_transaction_open(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    with session.transaction() as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        before = tx.preview
        with pytest.raises(nervix_ffi.CommandFailed, match="made") as caught:
            tx.execute(SCHEMA, timeout=TIMEOUT_S)
        assert caught.value.outcome.diagnostics[0].span is not None
        assert not isinstance(caught.value, nervix_ffi.TransactionError)
        assert tx.preview == before
        failed = tx.execute(f"{RELAY} {SCHEMA} STOP;", check=False, timeout=TIMEOUT_S)
        assert failed.disposition == Disposition.FAILED
        assert [entry.disposition for entry in failed.statements] == [
            Disposition.COMPLETED,
            Disposition.FAILED,
        ]
        # The next position comes from the outcome.
        assert tx.status is not None
        assert tx.status.accepted == 2
        tx.execute("CREATE RELAY third SCHEMA made UNBRANCHED;", timeout=TIMEOUT_S)
    assert exists(node, "RELAY third")
    assert count_forbidden(node) == {}


@pytest.mark.rule("X-4")
def test_commit_requires_reviewed_preview(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.transaction() as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        reviewed = tx.preview
        assert reviewed is not None
        tx.execute(RELAY, timeout=TIMEOUT_S)
        for _ in range(2):
            # A refusal does not refresh an explicit preview.
            with pytest.raises(nervix_ffi.TransactionError) as caught:
                tx.commit(expected=reviewed, timeout=TIMEOUT_S)
        assert caught.value.outcome.disposition == Disposition.PREVIEW_STALE
        assert not tx.finished
        assert not exists(node, "SCHEMA made")
        assert tx.commit(expected=tx.preview, timeout=TIMEOUT_S).completed
    assert exists(node, "RELAY made_rows")


@pytest.mark.rule("N-2")
def test_failed_commit_reports_operation(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with pytest.raises(nervix_ffi.TransactionError) as caught, session.transaction() as tx:  # noqa: PT012
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        tx.execute("CREATE RELAY mine SCHEMA reading UNBRANCHED;", timeout=TIMEOUT_S)
        node.control(
            "execute", domain=DOMAIN, statement="CREATE RELAY mine SCHEMA reading UNBRANCHED;"
        )
        tx.execute("DESCRIBE TRANSACTION;", timeout=TIMEOUT_S)  # Refreshes the stale preview.
    status = caught.value.status
    assert status is not None
    assert (status.state, status.failing_operation) == (TransactionState.FAILED, 2)
    assert status.error is not None
    assert "mine" in status.error
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).completed


@pytest.mark.rule("X-8")
def test_expiry(session: nervix_ffi.Session, node: LoopbackNode) -> None:
    with pytest.raises(nervix_ffi.TransactionError) as caught, session.transaction() as tx:  # noqa: PT012
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("clock", frozen=True, advance="15m")
        tx.execute(RELAY, timeout=TIMEOUT_S)
    assert caught.value.status is not None
    assert caught.value.status.state == TransactionState.EXPIRED
    assert tx.finished
    assert not exists(node, "SCHEMA made")
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).completed


@pytest.mark.rule("X-8", "L-3")
def test_no_statement_runs_after_expiry(session: nervix_ffi.Session, node: LoopbackNode) -> None:
    with pytest.raises(nervix_ffi.TransactionError), session.transaction() as tx:  # noqa: PT012
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("clock", frozen=True, advance="15m")
        assert not session.execute(RELAY, timeout=TIMEOUT_S, check=False).completed
        commands = count_requests(node, "CommandRequest")
        for query in (SCHEMA, RELAY, "COMMIT;"):
            refused = session.execute(query, timeout=TIMEOUT_S, check=False)
            assert refused.disposition == Disposition.FAILED
        assert count_requests(node, "CommandRequest") == commands
    assert not exists(node, "SCHEMA made")
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).completed


@pytest.mark.rule("X-8", "X-6", "D-5")
def test_expiry_while_disconnected(session: nervix_ffi.Session, node: LoopbackNode) -> None:
    with pytest.raises(nervix_ffi.TransactionError), session.transaction() as tx:  # noqa: PT012
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("transaction", action="expire")
        node.control("cut", how="abort")
        with pytest.raises(nervix_ffi.TransactionError):
            tx.execute(RELAY, timeout=TIMEOUT_S)
        # Swallowing the error must not make the block appear committed.
    assert not exists(node, "SCHEMA made")
    assert count_applied(node) == {}
    assert append.completed
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).completed
    assert count_forbidden(node) == {}


@pytest.mark.rule("X-6", "E-6", "SM-3")
def test_takeover_is_final(session: nervix_ffi.Session, node: LoopbackNode) -> None:
    with pytest.raises(nervix_ffi.TransactionError), session.transaction() as tx:  # noqa: PT012
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("transaction", action="take_over")
        attaches = count_requests(node, "AttachTransactionRequest")
        for _ in range(2):
            with pytest.raises(nervix_ffi.TransactionError) as caught:
                tx.execute(RELAY, timeout=TIMEOUT_S)
            assert caught.value.outcome.disposition == Disposition.TRANSACTION_TAKEN_OVER
    assert count_requests(node, "AttachTransactionRequest") == attaches
    entry = transactions(node)[0]
    assert (entry["state"], entry["session"], entry["accepted"]) == ("OPEN", 0, 1)
    # The session remains usable.
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).completed
    with session.transaction() as tx:
        tx.execute(RELAY, timeout=TIMEOUT_S)
    assert exists(node, "RELAY made_rows")


@pytest.mark.blocking_only
@pytest.mark.rule("X-7")
@pytest.mark.parametrize("how", ["close", "collect", "exit"])
def test_session_exit_does_not_revert(node: LoopbackNode, how: str) -> None:
    if how == "exit":
        done = run_python(program("binding/exit_in_transaction"), node.uri, SCHEMA)
        assert done.returncode == 0
    else:
        session = connect(node)
        tx = session.transaction()
        tx.begin(timeout=TIMEOUT_S)
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        if how == "close":
            session.close()
        del session, tx
    ended = wait(node, sessions={"exactly": 0})["sessions"]["ended"]
    assert ended["end_stream"] == 0
    assert [(entry["state"], entry["accepted"]) for entry in transactions(node)] == [("OPEN", 1)]


@pytest.mark.rule("L-3", "P-1", "EC-1")
def test_forbidden_requests_are_not_sent(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    session.attach_clock(timeout=TIMEOUT_S)
    readings = session.subscribe("readings", name="seen", timeout=TIMEOUT_S)
    before = counts(node)["frames"]["in"]
    with session.transaction(timeout=TIMEOUT_S) as tx:
        for statement in (
            "CREATE SUBSCRIPTION other TO readings;",
            "DELETE SUBSCRIPTION seen;",
            "ATTACH DOMAIN CLOCK;",
            "DETACH DOMAIN CLOCK;",
            "USE annex;",
        ):
            with pytest.raises(nervix_ffi.CommandFailed, match=r"COMMIT.*REVERT") as caught:
                session.execute(statement, timeout=TIMEOUT_S)
            assert caught.value.outcome.origin is None, "refused locally"
        for call in (session.open_producer, session.open_consumer):
            with pytest.raises(nervix_ffi.RejectedError) as caught:
                call("anything", "id U32", timeout=TIMEOUT_S)
            assert caught.value.refusal == nervix_ffi.enums.OpenRefusal.IN_TRANSACTION
        # Events still arrive. A read is refused, and the transaction stays open.
        publish(node, 1, 2)
        assert read_ids(readings, 2) == [1, 2]
        with pytest.raises(nervix_ffi.CommandFailed):
            session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S)
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
    after = counts(node)["frames"]["in"]
    after.pop("ListDomainsRequest", None)  # The core probes a quiet connection at any time.
    assert {
        kind: after[kind] - before.get(kind, 0)
        for kind in after
        if after[kind] != before.get(kind, 0)
    } == {"CommandRequest": 4}
    assert count_forbidden(node) == {}
    readings.close()


@pytest.mark.blocking_only
@pytest.mark.rule("X-5", "E-3", "D-4", "N-4")
def test_uncertain_commit_is_recovered(node: LoopbackNode) -> None:
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        with (  # noqa: PT012
            pytest.raises(nervix_ffi.UncertainError) as caught,
            session.transaction(timeout=TIMEOUT_S) as tx,
        ):
            tx.execute(SCHEMA, timeout=TIMEOUT_S)
            node.control("cut", direction="out", when="before", kind="CommandOutcome", how="abort")
            node.control("accept", mode="refuse")
            tx.commit(timeout=TIMEOUT_S)
        assert caught.value.reference is not None
        assert caught.value.reference in str(caught.value)
        assert [entry["state"] for entry in transactions(node)] == ["COMMITTED"]
        node.control("accept", mode="accept")
        assert caught.value.execution is not None
        outcome = caught.value.execution.run(timeout=TIMEOUT_S)
        assert (outcome.completed, outcome.origin) == (True, Origin.RECOVERED)
        assert outcome.transaction is not None
        assert outcome.transaction.state == TransactionState.COMMITTED
    assert exists(node, "SCHEMA made")
    assert list(count_applied(node).values()) == [1]


@pytest.mark.blocking_only
@pytest.mark.rule("X-5", "E-3")
@pytest.mark.parametrize("again", ["block", "commit", "execution"])
def test_caught_uncertain_commit_is_not_repeated(node: LoopbackNode, again: str) -> None:
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        with session.transaction(timeout=TIMEOUT_S) as tx:
            append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
            node.control("cut", direction="out", when="before", kind="CommandOutcome", how="abort")
            node.control("accept", mode="refuse")
            with pytest.raises(nervix_ffi.UncertainError) as caught:
                tx.commit(timeout=TIMEOUT_S)
            if again != "block":
                with pytest.raises(
                    nervix_ffi.InvalidArgumentError, match=f"COMMIT.*{caught.value.reference}"
                ):
                    tx.revert()
            node.control("accept", mode="accept")
            if again == "commit":
                assert tx.commit(timeout=TIMEOUT_S).reference == caught.value.reference
            elif again == "execution":
                assert caught.value.execution is not None
                caught.value.execution.run(timeout=TIMEOUT_S)
            assert tx.finished == (again != "block")
        assert tx.finished
        assert counts(node)["executed"][caught.value.reference] == 1
    assert count_applied(node) == {append.reference: 1}


@pytest.mark.rule("X-2", "X-3", "C-10")
@pytest.mark.parametrize("when", ["before", "after"])
def test_append_timeout_reverts(node: LoopbackNode, session: nervix_ffi.Session, when: str) -> None:
    with pytest.raises(nervix_ffi.DeadlineError), session.transaction() as tx:  # noqa: PT012
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("delay", when=when, millis=1500)
        tx.execute(RELAY, timeout=0.5)
    assert tx.finished
    assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]
    assert session.execute(SCHEMA, timeout=TIMEOUT_S).completed


@pytest.mark.blocking_only
@pytest.mark.rule("X-3", "X-4", "E-3")
def test_reviewed_commit_excludes_uncertain_append(
    node: LoopbackNode,
) -> None:
    with connect(node, retry_timeout=RETRY_TIMEOUT_S) as session:
        with (  # noqa: PT012
            pytest.raises(nervix_ffi.TransactionError),
            session.transaction(timeout=TIMEOUT_S) as tx,
        ):
            tx.execute(SCHEMA, timeout=TIMEOUT_S)
            node.control("cut", direction="out", when="before", kind="CommandOutcome", how="abort")
            node.control("accept", mode="refuse")
            with pytest.raises(nervix_ffi.UncertainError):
                tx.execute(RELAY, timeout=TIMEOUT_S)
            node.control("accept", mode="accept")
            tx.commit(expected=tx.preview, timeout=TIMEOUT_S)
        assert [entry["state"] for entry in transactions(node)] == ["REVERTED"]
        assert not exists(node, "SCHEMA made")
    assert count_forbidden(node) == {}


@pytest.mark.rule("X-3", "X-6")
def test_session_commands_join_transaction(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    with session.transaction() as tx:
        outcome = session.execute(SCHEMA, timeout=TIMEOUT_S)
        assert outcome.preview is not None
        node.control("transaction", action="take_over")
        calls: list[Callable[[], object]] = [
            lambda: session.execute(RELAY, timeout=TIMEOUT_S),
            lambda: tx.execute(RELAY, timeout=TIMEOUT_S),
            lambda: tx.commit(timeout=TIMEOUT_S),
            lambda: tx.revert(timeout=TIMEOUT_S),
        ]
        for call in calls:
            with pytest.raises(nervix_ffi.TransactionError):
                call()
        second = session.transaction()
        second.begin(timeout=TIMEOUT_S)
        second.execute(SCHEMA, timeout=TIMEOUT_S)
    # Exiting the first block must not affect the session's newer transaction.
    assert [entry["state"] for entry in transactions(node)] == ["OPEN", "OPEN"]
    second.commit(timeout=TIMEOUT_S)
    assert exists(node, "SCHEMA made")


@pytest.mark.rule("E-3", "X-6")
def test_recovery_by_reference_in_new_session(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    with session.transaction() as tx:
        append = tx.execute(SCHEMA, timeout=TIMEOUT_S)
        tx.commit(timeout=TIMEOUT_S)
    with connect(node) as other:
        recovered = other.prepare(SCHEMA, reference=append.reference, position=0).run(
            timeout=TIMEOUT_S
        )
        assert recovered.origin == Origin.RECOVERED
        assert recovered.preview == append.preview
        moved = other.prepare(SCHEMA, reference=append.reference, position=1)
        with pytest.raises(nervix_ffi.UncertainError, match="not repeated exactly") as caught:
            moved.run(timeout=TIMEOUT_S)
        assert caught.value.outcome is not None
        assert caught.value.outcome.disposition == Disposition.EXECUTION_REFERENCE_CONFLICT
        with pytest.raises(nervix_ffi.InvalidArgumentError, match="UUIDv7"):
            other.prepare(SCHEMA, reference="mine")
        preview = nervix_ffi.records.PreviewId("t", 1, bytes(32))
        with pytest.raises(nervix_ffi.InvalidArgumentError, match="COMMIT"):
            other.prepare(SCHEMA, preview=preview)
        with pytest.raises(nervix_ffi.InvalidArgumentError, match=r"preview.*32"):
            other.prepare("COMMIT;", preview=nervix_ffi.records.PreviewId("t", 1, b"short"))
    assert count_applied(node) == {append.reference: 1}


@pytest.mark.rule("X-1", "D-1")
def test_begin_on_follower(cluster: LoopbackNode) -> None:
    with connect(cluster, cluster.followers[0]) as session:
        check_script(cluster, run_script(session))


@pytest.mark.rule("X-6", "D-5", "D-6")
@pytest.mark.parametrize(
    ("direction", "when"), [("in", "before"), ("in", "after"), ("out", "before"), ("out", "after")]
)
def test_disconnect_during_attach(
    node: LoopbackNode, session: nervix_ffi.Session, direction: str, when: str
) -> None:
    kind = "AttachTransactionRequest" if direction == "in" else "AttachOutcome"
    node.control("cut", direction="out", kind="CommandOutcome", when="before", nth=3, how="abort")
    node.control("cut", direction=direction, kind=kind, when=when, how="reset")
    check_script(node, run_script(session))


@pytest.mark.rule("X-6", "D-1", "D-2", "D-5")
@pytest.mark.parametrize("nth", range(1, len(STEPS) + 3))
@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.parametrize("cut", [True, False])
def test_leader_change_during_command(
    cluster: LoopbackNode, nth: int, when: str, cut: bool
) -> None:
    cluster.control("delay", nth=nth, when=when)
    with connect(cluster, cluster.leader) as session:
        call = BackgroundCall(lambda: run_script(session))
        wait(cluster, held=1)
        cluster.control("leader", leader=list(cluster.nodes)[1])
        if cut:
            cluster.control("cut", how="abort")
        cluster.control("release")
        check_script(cluster, call.result())


def inject_random_fault(node: LoopbackNode, rng: random.Random) -> None:
    requests = rng.choice(["CommandRequest", "AttachTransactionRequest"])
    replies = rng.choice(
        ["CommandOutcome", "AttachOutcome", "LeadershipObserved", "SubscribeOutcome"]
    )
    direction = rng.choice(["in", "out"])
    kind = requests if direction == "in" else replies
    faults: list[tuple[str, dict[str, Any]]] = [
        ("cut", {"how": rng.choice(["close", "abort", "reset", "goaway"])}),
        (
            "cut",
            {
                "how": rng.choice(["close", "abort", "reset", "goaway", "status"]),
                "direction": direction,
                "when": rng.choice(["before", "after"]),
                "kind": kind,
                "nth": rng.randint(1, 3),
            },
        ),
        (
            "corrupt",
            {
                "what": rng.choice(["identifier", "truncated", "union_tag", "required"]),
                "kind": replies,
            },
        ),
        ("parts", {"bytes": rng.randint(1, 40), "notices": True, "count": 3}),
        (
            "reject",
            {
                "kind": requests,
                "reason": rng.choice(["TooManyRequestsInFlight", "ServerBusy"]),
                "count": rng.randint(1, 2),
            },
        ),
        ("refuse_subscribe", {"count": 1}),
        ("disposition", {"disposition": "OutcomeUnknown", "execute": rng.random() < 0.5}),
        ("disposition", {"disposition": "LeaderRedirect"}),
        (
            "delay",
            {
                "kind": requests,
                "millis": rng.randint(1, 20),
                "when": rng.choice(["before", "after"]),
            },
        ),
        ("end", {"reason": rng.choice(["ServerShuttingDown", "ProtocolViolated"])}),
        ("leader", {"leader": rng.choice(list(node.nodes))}),
        ("transaction", {"action": "detach"}),
    ]
    action, body = rng.choice(faults)
    if action == "transaction" and not any(
        entry["state"] == "OPEN" and entry["session"] for entry in transactions(node)
    ):
        return
    node.control(action, **body)


@pytest.mark.rule("X-2", "X-3", "X-5", "X-6", "D-1", "D-5", "L-3", "E-2", "E-3")
@pytest.mark.parametrize("seed", seeds(sample=6, stress=200))
@pytest.mark.blocking_only
def test_atomic_under_random_faults(cluster: LoopbackNode, seed: int) -> None:
    rng = random.Random(seed)
    expected: dict[str, int] = {}
    with connect(cluster, cluster.leader) as session:
        session.attach_clock(timeout=TIMEOUT_S)
        session.subscribe("readings", timeout=TIMEOUT_S)
        for round_ in range(8):
            should_commit = rng.random() < 0.8
            with suppress(ZeroDivisionError), session.transaction(timeout=TIMEOUT_S) as tx:
                for step in range(rng.randint(1, 4)):
                    if rng.random() < 0.7:
                        inject_random_fault(cluster, rng)
                    names = [f"s{round_}_{step}_{number}" for number in range(rng.randint(1, 3))]
                    query = " ".join(f"CREATE SCHEMA {name} (id U32);" for name in names)
                    outcome = tx.execute(query, timeout=TIMEOUT_S)
                    assert outcome.reference is not None
                    if should_commit:
                        expected[outcome.reference] = len(names)
                if rng.random() < 0.5:
                    inject_random_fault(cluster, rng)
                if not should_commit:
                    _ = 1 / 0
            cluster.control("clear")
            assert tx.status is not None
            # A revert that was cut off is recovered like any other command.
            assert tx.status.state == (
                TransactionState.COMMITTED if should_commit else TransactionState.REVERTED
            )
    assert count_applied(cluster) == expected
    assert count_forbidden(cluster) == {}
    assert not any(entry["state"] == "OPEN" for entry in transactions(cluster))
    assert counts(cluster)["sessions"]["ended"]["end_stream"] == 0


@pytest.mark.rule("E-3")
def test_commit_again_recovers_a_late_reply(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    cancel = nervix_ffi.CancelToken()
    with session.transaction(timeout=TIMEOUT_S) as tx:
        tx.execute(SCHEMA, timeout=TIMEOUT_S)
        node.control("delay")
        commit = BackgroundCall(lambda: tx.commit(timeout=TIMEOUT_S, cancel=cancel))
        wait(node, held=1)
        cancel.trigger()
        with pytest.raises(nervix_ffi.CancelledError):
            commit.result()
        node.control("release")
        session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)  # Waits for the reply.
        assert tx.finished
        assert tx.commit(timeout=TIMEOUT_S).completed
    assert sum(count_applied(node).values()) == 1
