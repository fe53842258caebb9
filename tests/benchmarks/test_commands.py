"""Command latency, with and without many open subscriptions or prepared executions."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import grpc
import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.benchmarks.support import script_server, timed
from tests.support import GRAPH, TIMEOUT_S, connect

SUBSCRIPTIONS = 1000
EXECUTIONS = 50_000

#: It has no emitter, so a batch completes without a consumer.
TILL_GRAPH = """
CREATE UNPACED DOMAIN shop;
USE shop;
CREATE SCHEMA sale (item STRING, cents I64);
CREATE RELAY sales SCHEMA sale UNBRANCHED;
CREATE CLIENT PRODUCER INGESTOR till FROM SCHEMA sale
  MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
  ON QUIESCE SUSPEND TIMESTAMP NOW
  TO sales INHERIT ALL UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
START;
"""


def command(session: nervix_ffi.Session) -> Callable[[], object]:
    return lambda: session.execute("SHOW CLUSTER STATUS;")


def test_command(compare: Callable[..., None]) -> None:
    with (
        LoopbackNode() as node,
        nervix_ffi.connect(node.uri, timeout=TIMEOUT_S) as session,
        script_server("grpc_echo") as port,
        grpc.insecure_channel(f"127.0.0.1:{port}") as channel,
    ):
        say = channel.unary_unary("/echo.Echo/Say")
        ours, theirs = timed(command(session), calls=100), timed(lambda: say(b"x" * 160), calls=100)
        compare(
            "a command's round trip",
            ours,
            "grpcio unary echo, with a Python server",
            theirs,
            goal="speed ≥ 2.2",
            rounds=30,
        )


@pytest.mark.timeout(600)
def test_command_with_subscriptions(compare: Callable[..., None]) -> None:
    with LoopbackNode(load=GRAPH) as node, connect(node) as alone, connect(node) as busy:
        subscriptions = [
            busy.subscribe("readings", name=f"s{number}") for number in range(SUBSCRIPTIONS)
        ]
        for subscription in subscriptions:
            with suppress(nervix_ffi.DeadlineError):
                subscription.next(timeout=0)  # The first read starts routing events to it.
        ours, theirs = timed(command(busy), calls=100), timed(command(alone), calls=100)
        compare(
            f"a command beside {SUBSCRIPTIONS:,} subscriptions",
            ours,
            "with none",
            theirs,
            goal="speed ≥ 0.91",
            rounds=30,
        )


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", ["command", "send"])
def test_call_with_prepared_executions(compare: Callable[..., None], name: str) -> None:
    with (
        LoopbackNode(load=TILL_GRAPH) as node,
        node.connect() as alone,
        node.connect() as busy,
        alone.open_producer("till") as alone_producer,
        busy.open_producer("till") as busy_producer,
    ):
        executions = [busy.prepare("SHOW CLUSTER STATUS;") for _ in range(EXECUTIONS)]
        rows = [{"item": "desk", "cents": 1}]
        ours, theirs = {
            "command": (command(busy), command(alone)),
            "send": (lambda: busy_producer.send(rows), lambda: alone_producer.send(rows)),
        }[name]
        compare(
            f"a {name} beside {len(executions):,} prepared executions",
            timed(ours, calls=100),
            "with none",
            timed(theirs, calls=100),
            goal="speed ≥ 0.91",
            rounds=30,
        )
