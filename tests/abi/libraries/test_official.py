"""Unsupported features and workarounds on the official library."""

from __future__ import annotations

import _thread
import asyncio
import ctypes
import importlib
import itertools
import signal
import sys
import time
import weakref
from contextlib import suppress
from typing import Any

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.abi.libraries.imitation import GENERATIONS
from tests.abi.libraries.test_portable import find_schemas
from tests.support import TIMEOUT_S, BackgroundCall, eventually, wait
from tests.support.programs import program, run_python

pytestmark = pytest.mark.parametrize("nervix", GENERATIONS, indirect=True)

ROWS = [{"item": "lamp", "cents": 4200}]


def test_session_extensions_are_refused(nervix: Any, node: LoopbackNode, session: Any) -> None:
    execution = session.prepare("CREATE SUBSCRIPTION watch TO sales;")
    outcome = execution.run()
    node.publish("sales", ROWS, domain="shop")
    event = session.next_event()
    session.use("simulation")
    begin_elsewhere = session.prepare("BEGIN;")
    session.use("shop")
    closed = nervix.connect(node.uri)
    closed.close()
    for call in (
        lambda: session.transaction().status,
        lambda: session.transaction().preview,
        session.stats,
        session.notices,
        session.next_notice,
        session.domains,
        lambda: nervix.connect(node.uri, keepalive_interval=5),
        lambda: nervix.connect(node.uri, retry_timeout=86_401),
        lambda: closed.server,
        lambda: session.list_names("relay"),
        begin_elsewhere.run,
        event.to_arrow,
        lambda: session.server,
        lambda: session.connection_state,
        lambda: session.relay_state("sales"),
        lambda: session.plan("STOP;"),
        lambda: session.open_consumer("ledger", reopen=True),
        lambda: session.execute("STOP;", domain="simulation"),
        lambda: session.execute("STOP;", progress=print),
        lambda: session.prepare("STOP;", reference=execution.reference),
        lambda: execution.position,
        lambda: execution.preview,
        lambda: outcome.origin,
        lambda: outcome.already_existed,
        lambda: outcome.transaction,
        lambda: outcome.statements,
        lambda: outcome.upload,
        lambda: asyncio.run(importlib.import_module("nervix_ffi.aio").connect(node.uri)),
    ):
        with pytest.raises(nervix.errors.UnsupportedError):
            call()
    assert "CommandRequest" not in node.counts()["frames"]["in"]


def test_session_has_one_connection_and_one_clock(
    nervix: Any, node: LoopbackNode, session: Any
) -> None:
    unsupported = nervix.errors.UnsupportedError
    with pytest.raises(unsupported, match=r"use\(\)"):
        session.attach_clock("simulation")
    with session.attach_clock():
        session.use("simulation")
        with pytest.raises(unsupported, match="second Clock"):
            session.attach_clock()
        assert session.domain_clock() is None
    session.attach_clock().close()
    with pytest.raises(unsupported, match="fields="):
        session.open_producer("till", domain="shop")
    session.open_producer("till", "item STRING, cents I64", domain="shop").close()
    wait(node, sessions={"exactly": 1}, sessions_opened={"exactly": 1})


def test_deadline_beyond_the_limit(nervix: Any, session: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr(nervix._adapter.calls, "MAX_DEADLINE_S", -1)
    with pytest.raises(nervix.DeadlineError):
        BackgroundCall(lambda: session.next_event(timeout=0.01)).result()


def test_reads_outlast_an_outage(
    nervix: Any, node: LoopbackNode, session: Any, monkeypatch: Any
) -> None:
    outages = ctypes.c_int.in_dll(ctypes.CDLL(nervix.library().path), "imitation_outages")
    session.execute("CREATE SUBSCRIPTION watch TO sales;")
    with session.open_consumer("ledger") as ledger:
        session.run_script("USE simulation; ATTACH DOMAIN CLOCK;")
        node.publish("sales", ROWS, domain="shop")
        for read in (session.next_event, session.next_clock_event, lambda: ledger.next().ack()):
            outages.value = 3
            monkeypatch.setattr(nervix._adapter.calls, "MIN_OUTAGE_S", 3600)
            with pytest.raises(nervix.ConnectError):
                read()
            monkeypatch.setattr(nervix._adapter.calls, "MIN_OUTAGE_S", 0)
            read()
            assert outages.value == 0


def test_interrupted_subscribe_is_uncertain(nervix: Any, node: LoopbackNode, session: Any) -> None:
    node.control("delay", kind="SubscribeRequest", when="after")
    execution = session.prepare("CREATE SUBSCRIPTION watch TO sales;")
    cancel = nervix.CancelToken()
    run = BackgroundCall(lambda: execution.run(cancel=cancel))
    wait(node, subscriptions=1)
    cancel.trigger()
    with pytest.raises(nervix.CancelledError):
        run.result()
    node.control("release")
    with pytest.raises(nervix.UncertainError):
        execution.run()
    session.execute("DELETE SUBSCRIPTION watch;")
    assert execution.run().completed


def test_session_has_one_reader_of_events(nervix: Any, node: LoopbackNode, session: Any) -> None:
    def assert_refused(call: Any, *arguments: str) -> None:
        with pytest.raises(nervix.UnsupportedError, match="open another session"):
            call(*arguments)

    with session.subscribe("sales", name="watch") as sales:
        assert_refused(session.subscribe, "sales")
        assert_refused(session.subscribe, "CREATE SUBSCRIPTION watch TO sales;")
        assert_refused(session.execute, "CREATE SUBSCRIPTION other TO sales;")
        assert_refused(session.next_event)
        node.publish("sales", ROWS, domain="shop")
        with pytest.raises(nervix.UnsupportedError, match="Arrow"):
            sales.to_arrow(1)
        assert sales.next(timeout=TIMEOUT_S).rows() == ROWS
    outcome = session.execute("CREATE SUBSCRIPTION watch TO sales;")
    assert_refused(session.subscribe, "sales")
    session.execute("SHOW CLUSTER STATUS;")
    wait(node, subscriptions={"exactly": 1})
    node.publish("sales", ROWS, domain="shop")
    with session.subscription(outcome) as sales:
        assert next(sales.rows()) == ROWS[0]


def test_greenlets_cannot_read_in_the_background(
    session: Any, nervix: Any, monkeypatch: Any
) -> None:
    start = _thread.start_new_thread
    monkeypatch.setattr(_thread, "start_new_thread", lambda *arguments: start(*arguments))
    for call in (session.attach_clock, lambda: session.subscribe("sales")):
        with pytest.raises(nervix.UnsupportedError, match="gevent"):
            call()


def test_subscription_continues_after_overflow(
    nervix: Any, node: LoopbackNode, session: Any
) -> None:
    with session.subscribe("sales", where="cents > $1", params=[0]) as sales:
        for opened in (2, 3):
            node.publish("sales", [{"item": "x" * (2 << 20), "cents": 1}], domain="shop")
            assert sales.next(timeout=TIMEOUT_S).kind.name == "CONSUMER_OVERFLOW"
            wait(node, frames={"out": {"SubscribeOutcome": opened}})
            node.publish("sales", [{"item": "free", "cents": 0}, *ROWS], domain="shop")
            assert sales.next(timeout=TIMEOUT_S).rows() == ROWS


@pytest.mark.parametrize("end", ["one request", "with an append", "failure", "take_over", "late"])
def test_overflow_around_a_transaction(node: LoopbackNode, session: Any, end: str) -> None:
    create = "CREATE RELAY mine SCHEMA sale UNBRANCHED;"
    with session.subscribe("sales") as sales:
        session.execute(f"BEGIN; {create} COMMIT;" if end == "one request" else "BEGIN;")
        if end == "with an append":
            session.execute(f"{create} COMMIT;")
        elif end == "failure":
            session.execute(create)
            node.control("execute", domain="shop", statement=create)
            session.execute("DESCRIBE TRANSACTION;")  # Refreshes the stale preview.
            assert not session.execute("COMMIT;", check=False).completed
        elif end == "take_over":
            node.control("transaction", action=end)
            for query in ("COMMIT;", "REVERT;"):
                assert not session.execute(query, check=False).completed
        elif end == "late":
            assert not session.execute("NONSENSE;", check=False).completed
        node.publish("sales", [{"item": "x" * (2 << 20), "cents": 1}], domain="shop")
        assert sales.next(timeout=TIMEOUT_S).kind.name == "CONSUMER_OVERFLOW"
        if end == "late":
            session.execute(create)
            session.execute("COMMIT;")
        wait(node, frames={"out": {"SubscribeOutcome": 2}})
        node.publish("sales", ROWS, domain="shop")
        assert sales.next(timeout=TIMEOUT_S).rows() == ROWS


@pytest.mark.usefixtures("patient_clean_up")
@pytest.mark.parametrize("disposition", ["FAILED", "OUTCOME_UNKNOWN"])
def test_no_command_joins_a_transaction_that_was_not_reverted(
    nervix: Any, node: LoopbackNode, session: Any, monkeypatch: Any, disposition: str
) -> None:
    def run(execution: Any, *arguments: Any) -> Any:
        if execution.kind != "REVERT":
            return original(execution, *arguments)
        node.control("disposition", disposition="RequestFailed", execute=False)
        original(execution, *arguments)
        execution.disposition = nervix.enums.Disposition[disposition]
        return False

    original = nervix._adapter.executions.Execution.run
    with monkeypatch.context() as patch:
        patch.setattr(nervix._adapter.executions.Execution, "run", run)
        with suppress(KeyError), session.transaction() as transaction:
            transaction.execute("CREATE SCHEMA reverted (n I64);")
            raise KeyError
        with pytest.raises(nervix.DeadlineError, match="last transaction"):
            session.execute("CREATE SCHEMA later (n I64);")
    session.execute("CREATE SCHEMA later (n I64);")
    assert find_schemas(session, "reverted", "later") == ["later"]


def test_one_reader_advances_without_the_gil(session: Any) -> None:
    """A rival tries to advance from the same position before each line of ``advance``."""

    def trace(frame: Any, event: str, _: object) -> Any:
        if frame.f_code.co_name == "advance" and event == "line" and next(lines) == rival_line:
            results.append(cursor.advance(position, 1))
        return trace

    with session.subscribe("sales") as sales:
        cursor = sales._cursor
        for position, rival_line in enumerate(range(6)):  # noqa: B007 - trace() reads it
            results: list[bool] = []
            lines = itertools.count()
            previous = sys.gettrace()
            sys.settrace(trace)
            try:
                results.append(cursor.advance(position, 1))
            finally:
                sys.settrace(previous)
            assert (results.count(True), cursor.position()) == (1, position + 1)


def test_freeing_a_token_runs_no_python_code(nervix: Any) -> None:
    """A KeyboardInterrupt would be lost in it."""
    calls = nervix._adapter.calls
    tokens = [calls.new_token(nervix._native.deadline.NO_DEADLINE)]
    state = weakref.ref(calls._tokens[tokens[0]])
    events: list[str] = []
    sys.setprofile(lambda _, event, __: events.append(event))
    tokens.clear()
    sys.setprofile(None)
    assert "call" not in events
    assert state() is None


def test_unread_events_are_bounded(
    nervix: Any, node: LoopbackNode, session: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(nervix._adapter.subscriptions, "MAX_UNREAD_BYTES", 0)
    with session.subscribe("sales") as sales:
        for _ in range(40):
            node.publish("sales", ROWS, domain="shop")
            eventually(lambda: sales._cursor._queue.last.end)  # An overflow would drop the first.
        session.execute("SHOW CLUSTER STATUS;")
        assert sales.next(timeout=TIMEOUT_S).rows() == ROWS
        assert sales.next(timeout=TIMEOUT_S).kind.name == "CONSUMER_OVERFLOW"


@pytest.mark.parametrize(("events", "overflows"), [(32, False), (33, True)])
def test_imitation_holds_few_events(
    node: LoopbackNode, session: Any, events: int, overflows: bool
) -> None:
    session.execute("CREATE SUBSCRIPTION watch TO sales;")
    for _ in range(events):
        node.publish("sales", ROWS, domain="shop")
    wait(node, frames={"out": {"SubscriptionRows": events}})
    session.execute("SHOW CLUSTER STATUS;")
    assert session.next_event().rows() == ([] if overflows else ROWS)


def test_imitation_reconnects_only_in_a_call(node: LoopbackNode, session: Any) -> None:
    session.execute("CREATE SUBSCRIPTION watch TO sales;")
    with session.open_producer("till") as till:
        till.send(ROWS)
        node.control("cut")
        eventually(lambda: till.state.name == "INTERRUPTED")
        time.sleep(0.3)  # The bundled library would reconnect at once.
        assert (till.state.name, node.counts()["sessions"]["open"]) == ("INTERRUPTED", 0)
        assert till.send(ROWS, timeout=TIMEOUT_S).completed
    assert session.next_event().kind.name == "INTERRUPTED", "the unread rows were kept"


@pytest.mark.parametrize("call", ["flush", "send", "result", "poll", "execute"])
def test_signal_handler_during_collection(
    nervix: Any, session: Any, monkeypatch: Any, call: str
) -> None:
    """The handler runs while the main thread takes outcomes from the library."""

    def handle(*_: object) -> None:
        try:
            calls[call]()
            results.append("returned")
        except nervix.UnsupportedError:
            results.append("refused")

    def list_resolved(producer: object) -> Any:
        monkeypatch.undo()
        signal.raise_signal(signal.SIGUSR1)
        return nervix._adapter.ledger._list_resolved(producer)

    results: list[str] = []
    with session.open_producer("till") as till:
        submission = till.submit(ROWS)
        calls = {
            "flush": till.flush,
            "send": lambda: till.send(ROWS),
            "result": submission.result,
            "poll": submission.done,
            "execute": lambda: session.execute("SHOW CLUSTER STATUS;"),
        }
        monkeypatch.setattr(nervix._adapter.ledger, "_list_resolved", list_resolved)
        previous = signal.signal(signal.SIGUSR1, handle)
        try:
            assert submission.result(timeout=TIMEOUT_S).completed
        finally:
            signal.signal(signal.SIGUSR1, previous)
    assert results == ["returned" if call in ("poll", "execute") else "refused"]


def test_inherited_handles_never_enter_the_library(nervix: Any, node: LoopbackNode) -> None:
    library = nervix.library().path
    result = run_python(program("abi/fork_handles"), node.uri, NERVIX_CLIENT_LIBRARY=library)
    assert (result.returncode, result.stdout, result.stderr) == (0, "child\nparent\n", "")
