"""The loopback node follows a server's transaction rules and reply formats."""

from __future__ import annotations

import pytest

import nervix_ffi
from nervix_ffi.enums import Disposition, TransactionState
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S

MODE = "MODE ACK SEQUENTIAL ACK TIMEOUT 9s RETRY POLICY BACKOFF 1s MAX 2s"
SCHEMA = "CREATE SCHEMA sale (\n  item STRING,\n  cents I64 OPTIONAL\n);"
RELAY = "CREATE RELAY sales SCHEMA sale UNBRANCHED CAPACITY 1;"
INGESTOR = f"""CREATE CLIENT PRODUCER INGESTOR till
  FROM SCHEMA sale {MODE} ON QUIESCE SUSPEND
  TIMESTAMP NOW
  TO sales
    INHERIT ALL
    UNBRANCHED
    FLUSH IMMEDIATE
    ON MESSAGE ERROR LOG
  ON GENERAL ERROR LOG;"""
EMITTER = f"""CREATE CLIENT CONSUMER EMITTER ledger
  FROM sales
  ATTACHED
  TO SCHEMA sale
    {MODE}
  INHERIT ALL
  BATCH MAX MESSAGES 50 MAX SIZE 1MiB
  FLUSH IMMEDIATE
  ON MESSAGE ERROR LOG
  ON GENERAL ERROR LOG;"""
MODELS = {
    "EMITTER ledger": EMITTER,
    "INGESTOR till": INGESTOR,
    "RELAY sales": RELAY,
    "SCHEMA sale": SCHEMA,
}


@pytest.fixture
def shop(session: nervix_ffi.Session) -> nervix_ffi.Session:
    """Create every model before the ones it refers to."""
    with session.transaction() as tx:
        for text in MODELS.values():
            tx.execute(" ".join(text.split()).replace(" CAPACITY 1", ""))
    return session


def test_reply_formats(shop: nervix_ffi.Session) -> None:
    assert {name: shop.execute(f"SHOW CREATE {name};").message for name in MODELS} == MODELS
    assert "till from=CLIENT PRODUCER schema=sale " in shop.execute("SHOW INGESTORS;").message
    assert "ledger to=CLIENT CONSUMER " in shop.execute("SHOW EMITTERS;").message
    assert "from: CLIENT PRODUCER SCHEMA sale" in shop.execute("DESCRIBE INGESTOR till;").message
    assert len(shop.suggest("SHOW CREATE ", page_size=100).items) == 25


@pytest.mark.parametrize("name", MODELS)
def test_rows_flow_after_replacing_a_model_in_use(shop: nervix_ffi.Session, name: str) -> None:
    for _ in range(2):
        with shop.open_consumer("ledger") as consumer, shop.open_producer("till") as producer:
            submission = producer.submit([{"item": "tea", "cents": 1}])
            next(consumer).ack()
            submission.result(timeout=TIMEOUT_S)
        with shop.transaction() as tx:
            tx.execute(f"DROP {name}; {MODELS[name]}")


def test_incomplete_report_names_the_start_of_the_run(session: nervix_ffi.Session) -> None:
    with session.transaction() as tx:
        tx.execute(f"CREATE RESOURCE a; CREATE SCHEMA other (n U8); {RELAY}")
        assert "sales" in [item.value for item in session.suggest("DROP RELAY ").items]
        assert not tx.execute("CREATE RESOURCE b;", check=False).completed
        report = tx.execute("DESCRIBE TRANSACTION;").message
        assert "report: INCOMPLETE\n- kind=PLANNING operation=2 model 'sales'" in report
        assert "execution step 2-3:" in report
        with pytest.raises(nervix_ffi.TransactionError) as caught:
            tx.commit()
        assert caught.value.status is not None
        assert caught.value.status.state == TransactionState.FAILED


@pytest.mark.parametrize("change", ["STOP;", "CREATE SCHEMA other (n U8);", "CREATE RESOURCE a;"])
def test_outside_change_makes_the_preview_stale(
    node: LoopbackNode, session: nervix_ffi.Session, change: str
) -> None:
    with session.transaction() as tx:
        tx.execute(SCHEMA)
        node.control("execute", domain=DOMAIN, statement=change)
        with pytest.raises(nervix_ffi.TransactionError) as caught:
            tx.commit()
        assert caught.value.outcome.disposition == Disposition.PREVIEW_STALE
        tx.execute("DESCRIBE TRANSACTION;")
        assert tx.commit().completed


def test_transaction_holds_at_most_one_mebibyte(session: nervix_ffi.Session) -> None:
    padding = " " * 600_000
    with session.transaction() as tx:
        tx.execute(f"CREATE SCHEMA a {padding} (n U8);")
        assert not tx.execute(f"CREATE SCHEMA b {padding} (n U8);", check=False).completed
