"""Files of statements: run one by one, or planned and applied together."""

from __future__ import annotations

from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi import CommandFailed
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S

pytestmark = pytest.mark.usefixtures("each_api")

SCHEMA = "CREATE SCHEMA visit (page STRING);\n"
RELAY = "CREATE RELAY visits SCHEMA visit UNBRANCHED;\n"


def exists(session: nervix_ffi.Session, what: str) -> bool:
    return session.execute(f"SHOW CREATE {what};", check=False, timeout=TIMEOUT_S).completed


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
            on_outcome=done.append,
        )
    assert [outcome.query for outcome in done] == [SCHEMA.strip()]
    assert "4 |   SCHEMA vist UNBRANCHED" in str(caught.value)
    assert exists(session, "SCHEMA visit"), "what ran before stays"


def test_refusal_names_the_file(session: nervix_ffi.Session, tmp_path: Path) -> None:
    script = tmp_path / "shop.plexus"
    script.write_text(f"{SCHEMA}CREATE RELAY;")
    with pytest.raises(
        CommandFailed,
        match=r"/shop\.plexus: .*(?s:.*)2 \| CREATE RELAY;(?s:.*)CREATE SCHEMA visit\.",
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
        session.run_script(
            f"USE {DOMAIN}; BEGIN; {SCHEMA} COMMIT; STOP; BEGIN; {RELAY} CREATE RELAY;"
        )
    assert caught.value.preceding == ("CREATE SCHEMA visit", "STOP")


@pytest.mark.rule("X-1", "X-7")
def test_a_transaction_that_a_refused_script_began_is_reverted(session: nervix_ffi.Session) -> None:
    with pytest.raises(CommandFailed):
        session.run_script(f"BEGIN; {SCHEMA} CREATE RELAY;")
    session.execute("CREATE SCHEMA other (id U32);", timeout=TIMEOUT_S)
    assert not exists(session, "SCHEMA visit")
    assert exists(session, "SCHEMA other"), "it is in no transaction"
