"""A quick check of the package that uses only the session protocol.

Run it on a disposable server with ``pytest tests/conformance -m real_server --nervix-server=URL``.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi import Session, aio
from nervix_ffi.enums import OpenRefusal, Origin
from nervix_ffi.testing import LoopbackNode

pytestmark = pytest.mark.real_server

TIMEOUT_S = 30
MODE = "MODE ACK SEQUENTIAL ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 1s"
ERRORS = "FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG"
ROWS = [
    {
        "item": "it's a lämp",
        "cents": 2**63 - 1,
        "rate": 5e-5,
        "sold": nervix_ffi.Timestamp(1),
        "tags": ["a", ""],
    },
    {"item": "", "cents": -(2**63), "rate": None, "sold": nervix_ffi.Timestamp(2**62), "tags": []},
]


@pytest.fixture
def loopback_graph(monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.delenv("NERVIX_LOOPBACK_PROTOCOL", raising=False)  # The graph has nxel syntax.
    return f"""
        BEGIN;
        CREATE SCHEMA sale (
          item STRING, cents I64, rate F64 OPTIONAL, sold DATETIME, tags VEC<STRING>
        );
        CREATE RELAY sales SCHEMA sale UNBRANCHED;
        CREATE CLIENT PRODUCER INGESTOR till FROM SCHEMA sale {MODE} ON QUIESCE SUSPEND
          TIMESTAMP NOW TO sales INHERIT ALL UNBRANCHED {ERRORS};
        COMMIT;
    """


@pytest.fixture
def session(loopback_session: Session) -> Session:
    return loopback_session


def test_catalog(session: Session) -> None:
    assert (session.domain, "running") in [(each.name, each.status) for each in session.domains()]
    assert session.list_names("ingestor") == ["till"]
    assert "sales" in [item.value for item in session.suggest("SHOW CREATE RELAY ").items]


def test_syntax_error_has_a_position(session: Session) -> None:
    with pytest.raises(nervix_ffi.CommandFailed) as caught:
        session.execute("CREATE RELAY r SCHEMA;")
    assert caught.value.outcome.diagnostics[0].span is not None


def test_command_is_recovered_by_reference(loopback_node: LoopbackNode, session: Session) -> None:
    query = "CREATE SCHEMA visit (page STRING);"
    reference = session.execute(query).reference
    with loopback_node.connect() as other:
        assert other.prepare(query, reference=reference).run().origin == Origin.RECOVERED


def test_bound_filter_selects_rows(session: Session) -> None:
    with session.open_producer("till") as till:
        for row in ROWS:
            where = "item = $1 AND cents = $2"
            values = [row["item"], row["cents"]]
            with session.subscribe("sales", where=where, params=values) as sales:
                till.send(ROWS, timeout=TIMEOUT_S)
                assert sales.next(timeout=TIMEOUT_S).rows() == [row]


def test_wrong_fields_are_refused(session: Session) -> None:
    with pytest.raises(nervix_ffi.RejectedError) as caught:
        session.open_producer("till", "item I64")
    assert caught.value.refusal == OpenRefusal.SCHEMA_MISMATCH


def test_delivery_is_retried_then_acknowledged(session: Session) -> None:
    session.execute(
        f"CREATE CLIENT CONSUMER EMITTER ledger FROM sales TO SCHEMA sale {MODE} "
        f"INHERIT ALL BATCH MAX MESSAGES 10 MAX SIZE 1MiB {ERRORS};"
    )
    with session.open_consumer("ledger") as ledger, session.open_producer("till") as till:
        submission = till.submit(ROWS[:1])
        first = ledger.next(timeout=TIMEOUT_S)
        first.retry()
        with ledger.next(timeout=TIMEOUT_S) as second:
            assert (second.identity, second.rows()) == (first.identity, ROWS[:1])
        assert submission.result(timeout=TIMEOUT_S).completed


def test_file_applies_twice(session: Session, tmp_path: Path) -> None:
    (tmp_path / "prices.csv").write_text("lamp,4200\n")
    script = f"""
        STOP;
        CREATE IF NOT EXISTS RESOURCE prices;
        UPLOAD RESOURCE prices VERSION '{tmp_path}';
        CREATE IF NOT EXISTS RELAY visits SCHEMA visit UNBRANCHED;
        CREATE IF NOT EXISTS SCHEMA visit (page STRING);
        START;
    """
    for action in ("create", "unchanged"):
        with session.plan(script) as plan:
            assert (plan.steps[-2].action, plan.steps[-2].warning) == (action, "")
            plan.apply()


def test_incomplete_graph_fails_its_plan(session: Session) -> None:
    with pytest.raises(nervix_ffi.IncompletePlanError):
        session.plan("CREATE RELAY pages SCHEMA missing UNBRANCHED;")


def test_backup_can_be_restored(session: Session, tmp_path: Path) -> None:
    path = str(tmp_path / "backup")
    name = session.domain
    session.execute("BACKUP DOMAIN TO $1;", [path])
    outcome = session.execute(f"RESTORE DOMAIN {name} AS {name}_copy FROM $1 DRY RUN;", [path])
    assert outcome.restore is not None


@pytest.mark.usefixtures("loopback_node")
def test_asyncio_producer() -> None:
    async def send() -> bool:
        # The fixture's environment has the server, its credentials and the domain.
        async with (
            aio.connect() as session,
            session.open_producer("till") as till,
        ):
            return (await till.send(ROWS, timeout=TIMEOUT_S)).completed

    assert asyncio.run(send())
