"""Unsupported features and workarounds on the official library."""

from __future__ import annotations

import asyncio
import ctypes
import importlib
from typing import Any

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.abi.libraries.imitation import GENERATIONS
from tests.support import BackgroundCall, wait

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
        session.transaction,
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
        lambda: session.subscribe("sales"),
        lambda: session.subscription(outcome),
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
