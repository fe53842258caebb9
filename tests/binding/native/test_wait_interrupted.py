"""Every kind of waiting call, crossed with every way to leave it.

The node holds the request or its reply, so the call is certain to be waiting when it is left.
"""

from __future__ import annotations

import _thread
import asyncio
import signal
import socket
import sys
import threading
from contextlib import suppress
from functools import partial
from operator import methodcaller

import pytest

import nervix_ffi
from nervix_ffi._native.call import Call
from nervix_ffi.errors import InterruptedReadError
from tests.support import (
    DOMAIN,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    node_with,
    wait,
)
from tests.support.endpoints import (
    FIELDS,
    GRAPH,
    consumer,
    count_forbidden_resends,
    ids,
    producer,
    rows,
)

CREATE = "CREATE SCHEMA extra (id U64);"
SUBMIT = "SubmitBatchRequest"
NOTHING_OPEN = dict.fromkeys(["subscriptions", "clocks", "producers", "consumers"], 0)

node = node_with(GRAPH)


class InjectedError(Exception):
    """An exception from outside the call, such as one that a signal handler raises."""


ERRORS = {
    "timeout": nervix_ffi.DeadlineError,
    "token": nervix_ffi.CancelledError,
    "task cancellation": asyncio.CancelledError,
    "exception": InjectedError,
    "lost connection": nervix_ffi.Error,
}

pytestmark = pytest.mark.parametrize(
    ("each_api", "way"),
    [("asyncio", way) for way in ERRORS]
    + [("blocking", way) for way in ERRORS if way != "task cancellation"],
    indirect=["each_api"],
)


@pytest.fixture
def session(each_api, node):
    """A session that must be usable after the test, and must hold nothing on the node."""
    with connect(node) as opened:
        yield opened
        opened.execute("DESCRIBE DOMAIN;", timeout=TIMEOUT_S)  # A transaction would refuse it.
        counts = wait(node, sessions={"exactly": 1}, outstanding_batches=0, **NOTHING_OPEN)
        assert counts["violations"] == {}
        assert [entry for entry in node.transactions() if entry["state"].lower() == "open"] == []
        assert count_forbidden_resends(node) == 0


@pytest.fixture
def leave(each_api, way, node, session, monkeypatch):
    """Make a call and leave it. Return its exception, or its result if it recovered."""
    token = nervix_ffi.CancelToken()
    waiting = threading.Event()
    results, interrupters = [], []
    monkeypatch.setattr("nervix_ffi._native.shutdown.EXIT_FLUSH_TIMEOUT_S", 0)

    def interrupt_task():
        task = next(iter(each_api.tasks), None)
        if task is None or task._fut_waiter is None or task._fut_waiter.done():
            each_api.loop.call_soon(interrupt_task)
        elif way == "exception":
            task._fut_waiter.set_exception(InjectedError())
        else:
            task.cancel()

    def notice_waiting(call, poll=Call.poll):
        try:
            return poll(call)
        finally:
            waiting.set()

    def interrupt(ready, cut):
        ready()
        assert way == "lost connection" or waiting.wait(TIMEOUT_S)
        if way == "token":
            token.trigger()
        elif way == "lost connection":
            if cut:
                node.control("cut")
            node.control("clear")
        elif each_api is None:
            _thread.interrupt_main()
        else:
            each_api.loop.call_soon_threadsafe(interrupt_task)

    def run(call, ready=None, cut=True, **counts):
        ready = ready or partial(wait, node, **(counts or {"held": 1}))
        options = {"timeout": 0.05 if way == "timeout" else TIMEOUT_S, "cancel": token}
        monkeypatch.setattr(Call, "poll", notice_waiting)
        try:
            if way != "timeout":
                interrupters.append(BackgroundCall(partial(interrupt, ready, cut)))
            results.append(call(**options))
            assert way == "lost connection"
        except ERRORS[way] as error:
            results.append(error)  # Cleanup must not depend on dropping the traceback.
        while interrupters:
            interrupters.pop().result()
        node.control("clear")
        return results[-1]

    def raise_injected(*_):
        raise InjectedError

    previous = signal.signal(signal.SIGINT, raise_injected)
    yield run
    signal.signal(signal.SIGINT, previous)


def begin(session, **options):
    return session.transaction(**options).__enter__()


def opener(method, *arguments, **fixed):
    return lambda session, **options: methodcaller(method, *arguments, **fixed, **options)(session)


#: How to open each resource, and the requests that open and close it.
RESOURCES = {
    "subscription": (opener("subscribe", "quiet", name="taken"), "Subscribe", None),
    "clock": (opener("attach_clock"), "AttachDomainClock", "DetachDomainClock"),
    "producer": (opener("open_producer", "quick", FIELDS), "OpenIngestor", "CloseIngestor"),
    "consumer": (opener("open_consumer", "out", FIELDS), "OpenEmitter", "CloseEmitter"),
    "transaction": (begin, "Command", None),
}


def test_connect(node, leave, way):
    """The first address accepts the connection and never responds."""
    peers = []

    def accept():
        peers.append(listener.accept()[0])
        if way == "lost connection":
            peers.pop().close()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        silent = f"127.0.0.1:{listener.getsockname()[1]}"
        servers = [silent, node.uri] if way == "lost connection" else [silent]
        result = leave(partial(connect, node, servers), ready=accept, cut=False)
    if way == "lost connection":
        result.close()
    for peer in peers:
        with peer, suppress(ConnectionResetError):
            peer.settimeout(TIMEOUT_S)
            while peer.recv(4096):  # The client must hang up.
                pass


@pytest.mark.parametrize("nth", [1, 2], ids=["begin", "append"])
def test_plan(node, session, leave, way, nth, monkeypatch):
    """A plan's own connection closes with it, so the node has to respond during the cleanup."""
    close = nervix_ffi.Plan.close

    def release_and_close(plan):
        node.control("clear")
        return close(plan)

    monkeypatch.setattr(nervix_ffi.Plan, "close", release_and_close)
    monkeypatch.setattr(
        sys.modules[nervix_ffi.Plan.apply.__module__], "REVERT_TIMEOUT_S", TIMEOUT_S
    )
    node.control("delay", nth=nth)
    result = leave(partial(session.plan, CREATE))
    if way == "lost connection":
        result.close()


@pytest.mark.parametrize("resource", RESOURCES)
def test_open(node, session, leave, way, resource):
    open_resource, request, _ = RESOURCES[resource]
    node.control("delay", kind=f"{request}Request")
    result = leave(partial(open_resource, session))
    if way == "lost connection":
        result.__exit__(InjectedError, None, None)  # The open was retried.
    session.execute("DESCRIBE DOMAIN;", timeout=TIMEOUT_S)
    wait(node, sessions={"exactly": 1}, **NOTHING_OPEN)
    open_resource(session, timeout=TIMEOUT_S).__exit__(InjectedError, None, None)


def test_execute(node, session, leave, way):
    node.control("delay")
    execution = session.prepare(CREATE)
    outcome = leave(execution.run)
    if way != "lost connection":
        assert getattr(outcome, "execution", None) is (None if way == "exception" else execution)
        outcome = execution.run(timeout=TIMEOUT_S)
    assert outcome.completed
    assert count_executions(node, outcome.reference) == 1


def test_submit_without_credit(node, session, leave, way):
    node.control("delay", kind=SUBMIT)
    with producer(session, credit_batches=1) as sender:
        first = sender.submit(rows(1))
        second = leave(partial(sender.submit, rows(2)))
        lost = way == "lost connection"
        assert first.result(timeout=TIMEOUT_S, check=False).completed != lost
        if lost:
            assert second.result(timeout=TIMEOUT_S).completed
    assert len(node.batches()) == 1 + lost


@pytest.mark.parametrize("call", ["result", "flush", "close"])
def test_wait_for_outcome(node, session, leave, way, call, caplog):
    node.control("delay", kind=SUBMIT)
    sender = producer(session)
    submission = sender.submit(rows(1))
    wait(node, held=1)
    error = leave(submission.result if call == "result" else getattr(sender, call), sessions=1)
    if way == "lost connection":
        assert isinstance(error, nervix_ffi.errors.OutcomeUnknown)
    elif call == "close":
        assert any(getattr(record, "unknown", 0) == 1 for record in caplog.records)
        return
    else:
        assert submission.result(timeout=TIMEOUT_S).completed
    sender.close(timeout=TIMEOUT_S)


def test_read_event(node, session, leave, way):
    with session.subscribe("quiet") as subscription:
        result = leave(subscription.next, subscriptions=1)
        if way == "lost connection":
            assert isinstance(result, nervix_ffi.Gap)
            wait(node, frames={"out": {"SubscribeOutcome": 2}})
        node.publish("quiet", rows(1), domain=DOMAIN)
        assert subscription.next(timeout=TIMEOUT_S).rows() == rows(1)


def test_read_delivery(node, session, leave, way):
    node.control("delay", kind="ReadEmitterBatchRequest")
    with consumer(session) as receiver:
        node.publish("watched", rows(1), domain=DOMAIN)
        error = leave(receiver.next)
        assert isinstance(error, InterruptedReadError) == (way == "lost connection")
        with receiver.next(timeout=TIMEOUT_S) as delivery:
            assert ids(delivery) == [1]


@pytest.mark.parametrize("decision", ["ack", "retry"])
def test_settle(node, session, leave, way, decision):
    node.control("delay", kind="SettleEmitterBatchRequest")
    with consumer(session) as receiver:
        node.publish("watched", rows(1), domain=DOMAIN)
        delivery = receiver.next(timeout=TIMEOUT_S)
        error = leave(getattr(delivery, decision))
        assert delivery.settlement is None
        if way == "lost connection":
            assert isinstance(error, nervix_ffi.UncertainError)
        else:
            getattr(delivery, decision)(timeout=TIMEOUT_S, check=False)
    settled = [entry for entry in node.trace()["entries"] if entry["what"] == "settled"]
    assert {entry["decision"].lower() for entry in settled} == {decision}


@pytest.mark.parametrize("resource", [name for name, row in RESOURCES.items() if row[2]])
def test_close(node, session, leave, resource):
    open_resource, _, request = RESOURCES[resource]
    opened = open_resource(session, timeout=TIMEOUT_S)
    node.control("delay", kind=f"{request}Request", when="before")
    leave(opened.close)
    opened.close(timeout=TIMEOUT_S)
    wait(node, **NOTHING_OPEN)
