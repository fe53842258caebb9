"""Unsupported features and workarounds on the official library."""

from __future__ import annotations

import _thread
import asyncio
import ctypes
import importlib
import itertools
import signal
import sys
import threading
import time
import weakref
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from typing import Any
from unittest.mock import patch

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.abi.libraries.imitation import GENERATIONS, PROTOCOLS
from tests.abi.libraries.test_portable import find_schemas
from tests.support import TIMEOUT_S, BackgroundCall, eventually, wait
from tests.support.programs import program, run_python

pytestmark = pytest.mark.parametrize("nervix", GENERATIONS, indirect=True)

ROWS = [{"item": "lamp", "cents": 4200}]
OUTAGE_ERRORS = ["ConnectError", "TransportError", "DeadlineError"]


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


@pytest.fixture
def outages(nervix: Any, error: str) -> Iterator[ctypes.c_int]:
    """The number of the library's next calls that fail with the error of that name."""
    library = ctypes.CDLL(nervix.library().path)
    kind = nervix.enums.ErrorKind[error.removesuffix("Error").upper()]
    ctypes.c_int.in_dll(library, "imitation_outage_kind").value = kind
    count = ctypes.c_int.in_dll(library, "imitation_outages")
    yield count
    count.value = 0


@pytest.mark.parametrize("error", OUTAGE_ERRORS)
def test_reads_outlast_an_outage(
    nervix: Any, node: LoopbackNode, session: Any, monkeypatch: Any, outages: Any, error: str
) -> None:
    session.execute("CREATE SUBSCRIPTION watch TO sales;")
    with session.open_consumer("ledger") as ledger:
        session.run_script("USE simulation; ATTACH DOMAIN CLOCK;")
        node.publish("sales", ROWS, domain="shop")
        for read in (session.next_event, session.next_clock_event, lambda: ledger.next().ack()):
            outages.value = 3
            monkeypatch.setattr(nervix._adapter.calls, "MIN_OUTAGE_S", 3600)
            # A loop would take a DeadlineError for its idle timeout.
            with pytest.raises(getattr(nervix, error.replace("Deadline", "Connect"))):
                read()
            monkeypatch.setattr(nervix._adapter.calls, "MIN_OUTAGE_S", 0)
            read()
            assert outages.value == 0


@pytest.mark.parametrize("error", OUTAGE_ERRORS)
@pytest.mark.parametrize("is_refused", [False, True])
def test_outage_never_ends_a_loop_quietly(
    nervix: Any, node: LoopbackNode, session: Any, monkeypatch: Any, outages: Any, is_refused: bool
) -> None:
    monkeypatch.setattr(nervix._adapter.calls, "MIN_OUTAGE_S", 3600 if is_refused else 0)
    outcome = session.execute("CREATE SUBSCRIPTION watch TO sales;")
    outages.value = 1
    with session.subscription(outcome) as sales:
        node.publish("sales", ROWS, domain="shop")
        with pytest.raises(nervix.SubscriptionEndedError) if is_refused else nullcontext():
            assert next(sales.rows()) == ROWS[0]


@pytest.mark.parametrize("error", ["ConnectError", "TransportError"])
@pytest.mark.parametrize("query", ["CREATE SCHEMA late (n I64);", "COMMIT;"])
def test_failed_rerun_stays_uncertain(
    nervix: Any, node: LoopbackNode, session: Any, outages: Any, error: str, query: str
) -> None:
    if query == "COMMIT;":
        session.execute("BEGIN;")
    execution = session.prepare(query)
    outages.value = 1
    with pytest.raises(getattr(nervix, error)):
        execution.run()
    node.control("delay", kind="CommandRequest", when="after")
    cancel = nervix.CancelToken()
    run = BackgroundCall(lambda: execution.run(cancel=cancel))
    wait(node, held=1)
    cancel.trigger()
    with pytest.raises(nervix.UncertainError):
        run.result()
    node.control("release")
    for _ in range(2):
        outages.value = 1
        with pytest.raises(nervix.UncertainError) as caught:
            execution.run()
    assert caught.value.execution.run().completed


def test_clean_up_sends_nothing_in_a_transaction(
    nervix: Any, node: LoopbackNode, session: Any
) -> None:
    """The library would send the DELETE, which L-3 forbids."""
    executions = nervix._adapter.executions.Execution
    sales = session.subscribe("sales")
    with session.transaction() as transaction:
        with patch.object(executions, "run", autospec=True, side_effect=executions.run) as run:
            sales.close()
            eventually(lambda: sales._cursor._feed.has_stopped)
            transaction.execute("CREATE SCHEMA note (text STRING);")
        assert "DELETE SUBSCRIPTION" not in [call.args[0].kind for call in run.call_args_list]


def test_call_runs_in_place_if_no_thread_can_start(
    nervix: Any, session: Any, monkeypatch: Any
) -> None:
    monkeypatch.setattr(nervix._adapter.calls, "_idle_workers", [])
    with patch.object(threading.Thread, "start", side_effect=RuntimeError):
        assert session.execute("SHOW CLUSTER STATUS;").completed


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
        wait(node, subscriptions={"exactly": 0})
        node.control("cut")
        rows = sales.rows()
        assert next(rows) == ROWS[0]
        for read in (rows.__next__, sales.next):
            with pytest.raises(nervix.SubscriptionEndedError, match="unread"):
                read()


def test_imitation_reads_one_protocol_version(nervix: Any) -> None:
    (other,) = {"nxsm", "nxel"} - {PROTOCOLS[nervix.library().generation]}
    with LoopbackNode(protocol=other) as node, pytest.raises(nervix.ConnectError):
        nervix.connect(node.uri, timeout=TIMEOUT_S)


def test_imitation_loses_an_unread_overflow(nervix: Any, node: LoopbackNode, session: Any) -> None:
    session.execute("CREATE SUBSCRIPTION watch TO sales;")
    node.publish("sales", [{"item": "x" * (2 << 20), "cents": 1}], domain="shop")
    wait(node, frames={"out": {"SubscriptionRows": 1}})
    session.execute("SHOW CLUSTER STATUS;")
    node.control("cut")
    session.execute("SHOW CLUSTER STATUS;")
    node.publish("sales", ROWS, domain="shop")
    with pytest.raises(nervix.DeadlineError):
        session.next_event(timeout=0.1)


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
