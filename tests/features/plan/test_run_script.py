"""Running scripts with ``run_script``."""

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


def exists(session: nervix_ffi.Session, model: str) -> bool:
    return session.execute(f"SHOW CREATE {model};", check=False, timeout=TIMEOUT_S).completed


def test_runs_file(node: LoopbackNode, tmp_path: Path) -> None:
    script = tmp_path / "new.plexus"
    script.write_text(
        f"// A comment.\nCREATE UNPACED DOMAIN new;\nUSE new;\n{SCHEMA}{RELAY}START;\n"
    )
    with nervix_ffi.connect(node.uri) as session:
        assert [outcome.completed for outcome in session.run_script(script)] == [True] * 5
        assert session.domain == "new"
        assert exists(session, "RELAY visits")


@pytest.mark.rule("L-2")
def test_stops_at_first_refusal_with_line(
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
    assert exists(session, "SCHEMA visit"), "earlier statements remain applied"


def test_refusal_names_the_file(session: nervix_ffi.Session, tmp_path: Path) -> None:
    script = tmp_path / "shop.plexus"
    script.write_text(f"{SCHEMA}CREATE RELAY;")
    with pytest.raises(
        CommandFailed, match=r"(?s)shop\.plexus.*2 \| CREATE RELAY;.*CREATE SCHEMA visit"
    ) as caught:
        session.run_script(script)
    assert (caught.value.file, caught.value.preceding) == (str(script), ("CREATE SCHEMA visit",))
    script.write_text(f"{SCHEMA.replace('CREATE', 'CREATE IF NOT EXISTS')}{RELAY}")
    assert session.run_script(script)[0].already_existed
    script.write_text("CREATE RELAY;")
    with pytest.raises(CommandFailed) as caught:
        session.plan(script)
    assert caught.value.file == str(script)


def test_refusal_lists_applied_statements(
    session: nervix_ffi.Session,
) -> None:
    with pytest.raises(CommandFailed) as caught:
        session.run_script(
            f"USE {DOMAIN}; BEGIN; {SCHEMA} COMMIT; STOP; BEGIN; {RELAY} CREATE RELAY;"
        )
    assert caught.value.preceding == ("CREATE SCHEMA visit", "STOP")


@pytest.mark.rule("X-1", "X-7")
def test_refusal_reverts_open_transaction(session: nervix_ffi.Session) -> None:
    with pytest.raises(CommandFailed):
        session.run_script(f"BEGIN; {SCHEMA} CREATE RELAY;")
    session.execute("CREATE SCHEMA other (id U32);", timeout=TIMEOUT_S)
    assert not exists(session, "SCHEMA visit")
    assert exists(session, "SCHEMA other"), "the transaction must have ended"


@pytest.mark.parametrize("method", ["run_script", "plan"])
@pytest.mark.parametrize("secret", ["'abc';xyzzy'", '"abc"; xyzzy"', "$$abc$$;xyzzy $$"])
def test_stray_quote_runs_nothing(session: nervix_ffi.Session, method: str, secret: str) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError, match="line 2") as caught:
        getattr(session, method)(f"{SCHEMA}CREATE USER ada WITH PASSWORD {secret};\n")
    assert "xyzzy" not in str(caught.value)
    assert not exists(session, "SCHEMA visit")


@pytest.mark.parametrize(("ending", "warnings"), [("", 1), ("COMMIT;", 0), ("REVERT;", 0)])
def test_unfinished_transaction_warns(
    session: nervix_ffi.Session, caplog: pytest.LogCaptureFixture, ending: str, warnings: int
) -> None:
    session.run_script(f"BEGIN; {SCHEMA}{ending}")
    assert sum("still open" in message for message in caplog.messages) == warnings


def test_script_cancelled_before_its_commit_reverts(session: nervix_ffi.Session) -> None:
    cancel = nervix_ffi.CancelToken()
    outcomes = []

    def cancel_after_create(outcome: nervix_ffi.Outcome) -> None:
        outcomes.append(outcome)
        if len(outcomes) == 2:
            cancel.trigger()

    with pytest.raises(nervix_ffi.CancelledError):
        session.run_script(
            f"BEGIN; {SCHEMA} COMMIT;", on_outcome=cancel_after_create, cancel=cancel
        )
    assert session.execute(SCHEMA).transaction is None
