"""Transaction blocks, on every library."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.abi.libraries.test_portable import find_schemas
from tests.support import BackgroundCall, wait

pytestmark = pytest.mark.usefixtures("patient_clean_up")


def create(name: str) -> str:
    return f"CREATE SCHEMA {name} (n I64);"


def test_block_commits_or_reverts(nervix: Any, session: Any) -> None:
    with session.transaction() as transaction:
        transaction.execute(create("one"))
        assert not transaction.execute("NONSENSE;", check=False).completed
        transaction.execute(create("two"))
        assert not transaction.finished
    assert transaction.finished
    with suppress(KeyError), session.transaction() as transaction:
        transaction.execute(create("reverted"))
        raise KeyError
    with session.transaction() as transaction:
        transaction.execute(create("three"))
        transaction.commit()
    with pytest.raises(nervix.Error):
        transaction.execute(create("late"))
    names = "one", "two", "three", "reverted", "late"
    assert find_schemas(session, *names) == ["one", "two", "three"]


def test_finished_transaction_leaves_a_later_one_alone(nervix: Any, session: Any) -> None:
    with session.transaction() as earlier:
        pass
    with session.transaction() as later:
        later.execute(create("kept"))
        for call in (earlier.revert, earlier.commit, lambda: earlier.execute(create("stray"))):
            with pytest.raises(nervix.Error):
                call()
    assert find_schemas(session, "kept", "stray") == ["kept"]


def test_nested_block_leaves_the_outer_one_alone(nervix: Any, session: Any) -> None:
    with session.transaction() as outer:
        outer.execute(create("kept"))
        with pytest.raises(nervix.CommandFailed), session.transaction():
            pass
    assert find_schemas(session, "kept") == ["kept"]


def test_detached_transaction_is_not_taken_for_an_ended_one(
    node: LoopbackNode, session: Any
) -> None:
    with session.transaction() as transaction:
        transaction.execute(create("one"))
        node.control("transaction", action="detach")
        transaction.execute(create("two"))
    assert find_schemas(session, "one", "two") == ["one", "two"]


def test_nothing_runs_outside_an_expired_transaction(
    nervix: Any, node: LoopbackNode, session: Any
) -> None:
    def run_block() -> None:
        with session.transaction() as transaction:
            node.control("transaction", action="expire")
            for name in ("one", "two", "three"):
                with pytest.raises(nervix.Error):
                    transaction.execute(create(name))

    with suppress(nervix.CommandFailed):
        run_block()
    assert find_schemas(session, "one", "two", "three") == []


@pytest.mark.parametrize("form", ["block", "session in a block", "script", "BEGIN"])
def test_nothing_runs_outside_a_transaction_that_expired_in_an_outage(
    nervix: Any, node: LoopbackNode, session: Any, form: str
) -> None:
    def expire(*_: object) -> None:
        node.control("transaction", action="expire")
        node.control("cut")
        wait(node, frames={"out": {"AttachOutcome": 1}})

    def run() -> None:
        if form == "script":
            session.run_script(f"BEGIN; {create('lost')} COMMIT;", on_outcome=expire)
        elif form == "BEGIN":
            session.execute("BEGIN;")
            expire()
            with pytest.raises(nervix.Error):
                session.execute(create("lost"))
            try:
                session.execute(create("lost"))
            finally:
                session.execute("REVERT;", check=False)
        else:
            with session.transaction() as transaction:
                expire()
                (transaction if form == "block" else session).execute(create("lost"))

    # The subscription makes the library reconnect.
    with session.subscribe("sales"), pytest.raises(nervix.Error):
        run()
    session.execute(create("later"))
    assert find_schemas(session, "lost", "later") == ["later"]


def test_session_continues_after_a_failed_commit(session: Any) -> None:
    session.execute("BEGIN;")
    session.execute("CREATE RELAY broken SCHEMA missing UNBRANCHED;")
    session.execute(create("reverted"))
    assert not session.execute("COMMIT;", check=False).completed
    session.execute(create("later"))
    assert find_schemas(session, "reverted", "later") == ["later"]


def test_stale_preview_is_not_refreshed_by_itself(node: LoopbackNode, session: Any) -> None:
    sales = session.subscribe("sales")
    with session.transaction() as transaction:
        sales.close()  # Its deletion waits for the transaction's end.
        transaction.execute(create("mine"))
        node.control("execute", domain="shop", statement=create("theirs"))
        for _ in range(2):
            assert session.execute("COMMIT;", check=False).disposition.name == "PREVIEW_STALE"
        transaction.describe()
    assert find_schemas(session, "mine") == ["mine"]


def test_block_raises_if_its_session_was_closed(nervix: Any, session: Any) -> None:
    with pytest.raises(nervix.ClosedError), session.transaction():
        session.close()


@pytest.mark.parametrize("interrupted", ["BEGIN", "COMMIT"])
def test_session_finishes_an_interrupted_block(
    nervix: Any, node: LoopbackNode, session: Any, interrupted: str
) -> None:
    def run_block() -> None:
        if interrupted == "BEGIN":
            node.control("delay", kind="CommandRequest", when="after")
        with session.transaction(cancel=cancel) as transaction:
            transaction.execute(create("inside"))
            node.control("delay", kind="CommandRequest", when="after")

    cancel = nervix.CancelToken()
    block = BackgroundCall(run_block)
    wait(node, held=1)
    cancel.trigger()
    with pytest.raises(nervix.CancelledError) as caught:
        block.result()
    node.control("release")
    session.execute(create("after"))
    assert caught.value.execution.run().completed
    expected = ["after", "inside"] if interrupted == "COMMIT" else ["after"]
    assert find_schemas(session, "after", "inside") == expected


@pytest.mark.parametrize("query", ["COMMIT;", "REVERT;", "BEGIN; COMMIT;"])
def test_recovered_outcome_leaves_a_later_transaction_alone(
    nervix: Any, node: LoopbackNode, session: Any, query: str
) -> None:
    if not query.startswith("BEGIN"):
        session.execute("BEGIN;")
    node.control("delay", kind="CommandRequest", when="after")
    cancel = nervix.CancelToken()
    end = BackgroundCall(lambda: session.execute(query, cancel=cancel))
    wait(node, held=1)
    cancel.trigger()
    with pytest.raises(nervix.CancelledError) as caught:
        end.result()
    node.control("release")
    session.execute("SHOW CLUSTER STATUS;", check=False)
    with session.transaction() as transaction:
        transaction.execute(create("kept"))
        assert caught.value.execution.run().completed
    assert find_schemas(session, "kept") == ["kept"]
