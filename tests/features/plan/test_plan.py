"""Planning and applying graph files."""

from __future__ import annotations

import itertools
import re
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi import CommandFailed, IncompletePlanError, Session, TransactionError
from nervix_ffi._plan.outline import Outline, compare_fields
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN

pytestmark = pytest.mark.usefixtures("each_api")

SCHEMA = "CREATE IF NOT EXISTS SCHEMA visit (domain STRING);\n"
RELAY = "CREATE IF NOT EXISTS RELAY visits SCHEMA visit UNBRANCHED;\n"
BROKEN = "CREATE RELAY pages SCHEMA paeg UNBRANCHED;\n"


def exists(session: Session, model: str) -> bool:
    return session.execute(f"SHOW CREATE {model};", check=False).completed


def status(session: Session) -> str:
    return next(each.status for each in session.domains() if each.name == session.domain)


@pytest.fixture
def upload(tmp_path: Path) -> str:
    (tmp_path / "data").write_text("x")
    return f"CREATE IF NOT EXISTS RESOURCE files; UPLOAD RESOURCE files VERSION '{tmp_path}';"


@pytest.mark.blocking_only
def test_every_file_layout_applies_twice(session: Session, upload: str) -> None:
    models = (
        RELAY + SCHEMA,
        f"begin; {RELAY} {SCHEMA} DESCRIBE TRANSACTION; commit;",
        f"BEGIN; {SCHEMA} COMMIT; SHOW CREATE SCHEMA visit; BEGIN; {RELAY} COMMIT;",
    )
    layouts = itertools.product((False, True), ("", "STOP;"), ("", upload), models)
    for number, (existing, *parts) in enumerate(layouts):
        head = f"CREATE IF NOT EXISTS UNPACED DOMAIN D{number}; USE D{number};"
        if existing:
            session.run_script(f"{head} START;")
        script = f"{head} {' '.join(parts)} START;"
        for action, checked in (("create", existing), ("unchanged", True)):
            with session.plan(script) as plan:
                (step,) = (each for each in plan.steps if each.statement.text == RELAY.strip())
                assert (step.action, step.checked) == (action, checked), script
                plan.apply()
            assert (exists(session, "RELAY visits"), status(session)) == (True, "running"), script


def test_plan_checks_statements_outside_transactions(session: Session, tmp_path: Path) -> None:
    for script in (
        f"START\n{SCHEMA}",
        f"START AT NOW\n{SCHEMA}",
        f"STOP; STOP\n{SCHEMA}",
        "START DOMAIN other;",
        "STOP; USE missing; START;",
        f"STOP; UPLOAD RESOURCE files VERSION '{tmp_path / 'missing'}';",
        f"STOP; UPLOAD RESOURCE files VERSION $a${tmp_path / 'missing'}$a$;",
    ):
        with pytest.raises(nervix_ffi.InvalidArgumentError):
            session.plan(script)


def test_plan_ignores_a_byte_order_mark(session: Session, tmp_path: Path) -> None:
    path = tmp_path / "graph.plexus"
    path.write_text(f"USE {DOMAIN}; {SCHEMA}", encoding="utf-8-sig")
    with session.plan(path) as plan:
        assert len(plan.checked) == 1


def test_plan_spans_domains(session: Session) -> None:
    session.execute("CREATE UNPACED DOMAIN other;")
    with session.plan(f"{SCHEMA} USE other; {SCHEMA} USE {DOMAIN}; {RELAY}") as plan:
        assert len(plan.checked) == 3
        plan.apply()
        with pytest.raises(nervix_ffi.ClosedError):
            plan.apply()
    assert exists(session, "RELAY visits")
    session.execute("SHOW CREATE SCHEMA visit;", domain="other")


def test_planning_leaves_nothing_behind(node: LoopbackNode, session: Session, upload: str) -> None:
    session.plan(f"STOP; {SCHEMA}").close()
    for script in (BROKEN, f"STOP; BEGIN; {SCHEMA} COMMIT; {BROKEN}", upload + BROKEN):
        with pytest.raises(IncompletePlanError) as caught:
            session.plan(script)
        assert "paeg" in caught.value.problems[0]
    assert {each["state"] for each in node.transactions()} == {"REVERTED"}
    assert (exists(session, "SCHEMA visit"), status(session)) == (False, "running")
    node.wait(sessions={"exactly": 1})


def test_malformed_scripts_fail_the_plan(session: Session) -> None:
    for script in (
        f"BEGIN; {SCHEMA}",
        "COMMIT;",
        "BEGIN; BEGIN; COMMIT;",
        f"BEGIN; {SCHEMA} REVERT;",
        "BEGIN; START; COMMIT;",
        f"CREATE UNPACED DOMAIN {DOMAIN};",
    ):
        with pytest.raises(nervix_ffi.InvalidArgumentError):
            session.plan(script)
    for script in (f"USE missing; {SCHEMA}", "CRAETE SCHEMA s (n I64);"):
        with pytest.raises(CommandFailed):
            session.plan(script)


@pytest.mark.rule("X-4", "X-8")
@pytest.mark.parametrize("cause", ["changed", "expired"])
def test_outdated_plan_stops_nothing(node: LoopbackNode, session: Session, cause: str) -> None:
    with session.plan(f"STOP; {SCHEMA} START;") as plan:
        if cause == "changed":
            session.execute("CREATE SCHEMA other (n I64);")
        else:
            node.control("clock", frozen=True, advance="16m")
        with pytest.raises(TransactionError) as caught:
            plan.apply()
    assert (plan.applied, caught.value.domain_status) == ([], {DOMAIN: "running"})


def test_failed_apply_reports_its_effects(session: Session) -> None:
    script = f"CREATE UNPACED DOMAIN new; USE new; BEGIN; {SCHEMA} COMMIT; {BROKEN} START;"
    with session.plan(script) as plan, pytest.raises(IncompletePlanError) as caught:
        plan.apply()
    assert caught.value.preceding == ("CREATE DOMAIN new", "CREATE SCHEMA visit")
    assert caught.value.domain_status == {"new": "stopped"}


def test_cancelled_apply_logs_its_effects(
    session: Session, caplog: pytest.LogCaptureFixture
) -> None:
    cancel = nervix_ffi.CancelToken()
    with session.plan(f"STOP; {SCHEMA} START;") as plan, pytest.raises(nervix_ffi.CancelledError):
        plan.apply(on_outcome=lambda _: cancel.trigger(), cancel=cancel)
    assert [statement.text for statement in plan.applied] == ["STOP;"]
    assert re.search(f"{DOMAIN}.*stopped", caplog.text)


def test_edited_schema_warns_unless_it_is_dropped_first(session: Session) -> None:
    session.execute(SCHEMA)
    edited = SCHEMA.replace("STRING", "I64")
    for script, expected in (
        (SCHEMA, ("unchanged", False)),
        (edited, ("unchanged", True)),
        (f"DROP SCHEMA visit; {edited}", ("create", False)),
    ):
        with session.plan(script) as plan:
            assert (plan.steps[-1].action, bool(plan.steps[-1].warning)) == expected


@pytest.mark.parametrize(
    ("fields", "differs"),
    [
        ("Item string, // a comment :)\n sizes array<f32,2,3> optional,", False),
        ("item STRING, sizes ARRAY<F32, 2, 3>", True),
        ("item STRING SENSITIVE, sizes ARRAY<F32, 2, 3> OPTIONAL", True),
        ("sizes ARRAY<F32, 2, 3> OPTIONAL, item STRING", True),
    ],
)
def test_fields_are_compared_with_a_server_reply(fields: str, differs: bool) -> None:
    reply = (
        "CREATE SCHEMA sale (\n  item STRING,\n  sizes ARRAY<F32, 2, 3> OPTIONAL\n)\n"
        "  LABELS {\n    'note' = 'prices (net)'\n  };"
    )
    script = Outline(f"CREATE IF NOT EXISTS SCHEMA sale ({fields});")
    assert bool(compare_fields(script, Outline(reply))) is differs


def test_apply_refuses_a_plan_that_became_stale(node: LoopbackNode, session: Session) -> None:
    with session.plan(SCHEMA) as plan:
        node.control("execute", domain=session.domain, statement="CREATE SCHEMA other (id U32);")
        with pytest.raises(nervix_ffi.TransactionError):
            plan.apply()


def test_oversized_plan_suggests_a_fix(session: nervix_ffi.Session) -> None:
    script = "".join(f"CREATE SCHEMA s{number} (n I64);" for number in range(257))
    with pytest.raises(nervix_ffi.CommandFailed, match=r"several BEGIN .* run_script"):
        session.plan(script, domain=DOMAIN)
