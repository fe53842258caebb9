"""Files of statements: run one by one, or planned and applied together."""

from __future__ import annotations

from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi import CommandFailed, InvalidArgumentError
from nervix_ffi.testing import LoopbackNode

from ..support import DOMAIN, PATIENCE, connect

SCHEMA = "CREATE SCHEMA visit (page STRING);\n"
RELAY = "CREATE RELAY visits SCHEMA visit UNBRANCHED;\n"


def exists(session: nervix_ffi.Session, what: str) -> bool:
    return session.execute(f"SHOW CREATE {what};", check=False, timeout=PATIENCE).completed


def test_a_file_runs_statement_by_statement(node: LoopbackNode, tmp_path: Path) -> None:
    script = tmp_path / "new.plexus"
    script.write_text(
        f"// Everything a new domain needs.\nCREATE UNPACED DOMAIN new;\nUSE new;\n{SCHEMA}{RELAY}START;\n"
    )
    with nervix_ffi.connect(node.uri) as session:
        assert [outcome.completed for outcome in session.run_script(script)] == [True] * 5
        assert session.domain == "new"
        assert exists(session, "RELAY visits")


@pytest.mark.rule("L-2")
def test_a_script_stops_at_the_first_statement_that_is_refused_and_says_its_line(
    session: nervix_ffi.Session,
) -> None:
    done: list[nervix_ffi.Outcome] = []
    with pytest.raises(CommandFailed) as caught:
        session.run_script(
            f"{SCHEMA}\nCREATE RELAY visits\n  SCHEMA vist UNBRANCHED;\nDROP SCHEMA visit;",
            report=done.append,
        )
    assert [outcome.query for outcome in done] == [SCHEMA.strip()]
    assert "4 |   SCHEMA vist UNBRANCHED" in str(caught.value)
    assert exists(session, "SCHEMA visit"), "what ran before stays"


def test_a_refused_file_is_named_and_the_message_says_how_to_run_it_again(
    session: nervix_ffi.Session, tmp_path: Path
) -> None:
    script = tmp_path / "shop.plexus"
    script.write_text(f"{SCHEMA}CREATE RELAY;")
    with pytest.raises(
        CommandFailed,
        match=r"/shop\.plexus: .*(?s:.*)2 \| CREATE RELAY;(?s:.*)before: CREATE SCHEMA visit\. .* CREATE IF NOT EXISTS",
    ):
        session.run_script(script)
    script.write_text(f"{SCHEMA.replace('CREATE', 'CREATE IF NOT EXISTS')}{RELAY}")
    assert session.run_script(script)[0].already_existed
    script.write_text("CREATE RELAY;")
    with pytest.raises(CommandFailed, match=r"/shop\.plexus: "):
        session.plan(script)


def test_a_refused_script_lists_what_it_did_and_suggests_no_loss(
    session: nervix_ffi.Session,
) -> None:
    with pytest.raises(CommandFailed) as caught:
        session.run_script(f"USE {DOMAIN}; {SCHEMA} {RELAY} STOP; START; STOP; CREATE RELAY;")
    done = "CREATE SCHEMA visit, CREATE RELAY visits SCHEMA visit UNBRANCHED, STOP and 2 more"
    assert f"took effect before: {done}. " in str(caught.value)
    assert "drop the domain" not in str(caught.value)


@pytest.mark.rule("X-1", "X-7")
def test_a_transaction_that_a_refused_script_began_is_reverted(session: nervix_ffi.Session) -> None:
    with pytest.raises(CommandFailed):
        session.run_script(f"BEGIN; {SCHEMA} CREATE RELAY;")
    session.execute("CREATE SCHEMA other (id U32);", timeout=PATIENCE)
    assert not exists(session, "SCHEMA visit")
    assert exists(session, "SCHEMA other"), "it is in no transaction"


@pytest.mark.rule("X-4")
def test_a_plan_changes_nothing_until_it_is_applied(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    with session.plan(SCHEMA + RELAY + "STOP;") as plan:
        assert "visits" in str(plan)
        assert repr(plan) == "<Plan of 2 checked and 1 unchecked statements>"
        assert "line 3: STOP;" in str(plan)
        assert ([one.line for one in plan.checked], [one.line for one in plan.unchecked]) == (
            [1, 2],
            [3],
        )
        assert not exists(session, "SCHEMA visit")
        session.execute("CREATE SCHEMA other (id U32);", timeout=PATIENCE)
        assert [outcome.completed for outcome in plan.apply()] == [True, True]
    assert exists(session, "RELAY visits")
    assert node.transactions()[-1]["state"] == "COMMITTED"


def test_a_plan_that_nobody_applies_leaves_nothing(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    session.plan(SCHEMA).close()
    with pytest.raises(CommandFailed, match=r"2 \| CREATE RELAY visits SCHEMA vist"):
        session.plan(SCHEMA + "CREATE RELAY visits SCHEMA vist UNBRANCHED;")
    assert [one["state"] for one in node.transactions()] == ["REVERTED", "REVERTED"]
    node.wait(sessions={"exactly": 1})


def test_a_plan_for_a_domain_that_is_not_there_yet_checks_nothing_and_applies_all(
    node: LoopbackNode,
) -> None:
    script = f"CREATE UNPACED DOMAIN new; USE new; {SCHEMA} START;"
    with nervix_ffi.connect(node.uri) as session, session.plan(script) as plan:
        assert plan.checked == ()
        assert "not checked" in str(plan)
        plan.apply()
        assert exists(session, "SCHEMA visit")


def test_what_cannot_be_one_transaction_is_refused_by_name(session: nervix_ffi.Session) -> None:
    with (
        session.plan(f"{SCHEMA}STOP;\n{RELAY}") as plan,
        pytest.raises(InvalidArgumentError, match="line 2: STOP"),
    ):
        plan.apply()
    assert not exists(session, "SCHEMA visit")
    with pytest.raises(InvalidArgumentError, match="line 1: BEGIN"):
        session.plan("BEGIN;")
    with pytest.raises(InvalidArgumentError, match=f"{DOMAIN}, other"):
        session.plan(f"{SCHEMA} USE other; {RELAY}")


@pytest.mark.rule("X-8")
def test_a_plan_that_is_too_old_says_so(node: LoopbackNode) -> None:
    with connect(node) as session, session.plan(SCHEMA) as plan:
        node.control("clock", frozen=True, advance="16m")
        with pytest.raises(nervix_ffi.TransactionError, match="plan again"):
            plan.apply()
