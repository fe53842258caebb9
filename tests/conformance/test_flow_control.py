"""The assumptions of this package and its node about a server's flow control and lifecycle.

Check the assumptions on a disposable server with
``pytest tests/conformance -m real_server --nervix-server=URL``. A server's clock cannot be stepped,
so two tests sleep past a timeout.
"""

from __future__ import annotations

import socket
import ssl
import struct
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime, timezone
from typing import Any
from urllib.parse import urlsplit

import pytest

import nervix_ffi
from nervix_ffi import Consumer, Producer, Session
from nervix_ffi.enums import OpenRefusal, Settlement
from nervix_ffi.testing import LoopbackNode
from tests.support import eventually

pytestmark = pytest.mark.real_server

TIMEOUT_S = 30
MIB = 1024 * 1024
RETRY = "RETRY POLICY BACKOFF 50ms MAX 100ms"
ROUTE_END = "FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG"
MODELS = """
CREATE SCHEMA crate (dock STRING, kg I64, seen DATETIME);
CREATE SCHEMA dock_key (dock STRING);
CREATE PARAMETRIZER by_dock SCHEMA dock_key TTL 10m;
CREATE RELAY crates SCHEMA crate BRANCHED BY by_dock WITH MATERIALIZED STATE LAST BY TIMESTAMP;
"""


def gate(mode: str = "PARALLEL MAX 8 ACK TIMEOUT 60s", timestamp: str = "AT seen") -> str:
    return f"""
        CREATE CLIENT PRODUCER INGESTOR gate FROM SCHEMA crate MODE ACK {mode} {RETRY}
          ON QUIESCE SUSPEND TIMESTAMP {timestamp}
          TO crates INHERIT ALL BRANCHED BY by_dock SET dock = message.dock {ROUTE_END};
    """


def truck(mode: str = "PARALLEL MAX 8 ACK TIMEOUT 60s", size: str = "1MiB") -> str:
    return f"""
        CREATE CLIENT CONSUMER EMITTER truck FROM crates TO SCHEMA crate MODE ACK {mode} {RETRY}
          INHERIT ALL BATCH MAX MESSAGES 1 MAX SIZE {size} {ROUTE_END};
    """


def graph(*models: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("loopback_graph", [MODELS + "".join(models)], ids=[""])


def crate(kg: int, dock: str = "a", year: int = 2030) -> list[dict[str, Any]]:
    return [{"dock": dock, "kg": kg, "seen": datetime(year, 1, 1, tzinfo=timezone.utc)}]


def take(consumer: Consumer) -> int:
    """Acknowledge the next delivery, and return its weight."""
    with consumer.next(timeout=TIMEOUT_S) as delivery:
        return int(delivery.rows()[0]["kg"])


def await_line(session: Session, subject: str, line: str) -> None:
    """Wait until the description of ``subject`` has this line."""
    eventually(lambda: line in session.execute(f"DESCRIBE {subject};").message.splitlines())


def status(session: Session) -> str:
    return next(each.status for each in session.domains() if each.name == session.domain)


@pytest.fixture(autouse=True)
def nxel(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NERVIX_LOOPBACK_PROTOCOL", raising=False)


@pytest.fixture
def session(loopback_session: Session) -> Session:
    return loopback_session


@pytest.fixture
def producer(session: Session) -> Iterator[Producer]:
    with session.open_producer("gate", timeout=TIMEOUT_S) as opened:
        yield opened


@graph(gate(), truck())
def test_batches_are_assigned_by_credit(session: Session, producer: Producer) -> None:
    with session.open_consumer("truck") as idle, session.open_consumer("truck") as busy:
        for kg in range(4):
            producer.submit(crate(kg))
        taken = [take(busy) for _ in range(3)]
        # One of the first two batches went to the consumer that was not reading.
        assert taken[1:] == [2, 3]
        assert {taken[0], take(idle)} == {0, 1}


@pytest.mark.parametrize(
    "loopback_graph",
    [
        "CREATE PACED DOMAIN yard WITH PERIOD 100ms SKEW 1s; USE yard;"
        + MODELS
        + gate(timestamp="NOW")
        + truck("SEQUENTIAL ACK TIMEOUT 500ms")
        + "START AT NOW TIME RATE 0.0001;"
    ],
    ids=["slow_domain"],
)
def test_unread_attempt_expires_in_wall_clock_time(session: Session, producer: Producer) -> None:
    with session.open_consumer("truck") as consumer:
        producer.submit(crate(1))
        await_line(session, "EMITTER truck", "retained batches: 1")
        time.sleep(0.7)
        expired = consumer.next(timeout=TIMEOUT_S)
        assert expired.ack(check=False) is Settlement.STALE_REFERENCE
        while True:
            attempt = consumer.next(timeout=TIMEOUT_S)
            assert attempt.identity == expired.identity
            if attempt.ack(check=False) is Settlement.CONFIRMED:
                break


@graph(gate(), truck())
def test_reads_are_answered_in_order(session: Session, producer: Producer) -> None:
    with session.open_consumer("truck", credit_batches=4) as consumer, ExitStack() as unsettled:
        for kg in range(4):
            producer.submit(crate(kg))
        deliveries = [unsettled.enter_context(consumer.next(timeout=TIMEOUT_S)) for _ in range(4)]
        assert [delivery.rows()[0]["kg"] for delivery in deliveries] == [0, 1, 2, 3]


@graph(gate(), truck("SEQUENTIAL ACK TIMEOUT 60s"))
def test_window_counts_per_branch(session: Session, producer: Producer) -> None:
    with session.open_consumer("truck", credit_batches=4) as consumer:
        producer.submit(crate(1))
        with consumer.next(timeout=TIMEOUT_S):
            producer.submit(crate(2))
            producer.submit(crate(3, dock="b"))
            assert take(consumer) == 3
        assert take(consumer) == 2


@graph(gate(), truck())
@pytest.mark.parametrize("decision", [("ack",), ("retry",), ("reject", "damaged")], ids=str)
def test_repeated_settlement_is_confirmed(
    session: Session, producer: Producer, decision: tuple[str, ...]
) -> None:
    with session.open_consumer("truck") as consumer:
        submission = producer.submit(crate(1))
        settle = getattr(consumer.next(timeout=TIMEOUT_S), decision[0])
        assert [settle(*decision[1:], check=False) for _ in range(2)] == [Settlement.CONFIRMED] * 2
        if decision == ("retry",):
            take(consumer)
        submission.result(timeout=TIMEOUT_S, check=False)


@graph(truck(size="32MiB"))
def test_byte_credit_must_hold_the_largest_batch(session: Session) -> None:
    with pytest.raises(nervix_ffi.RejectedError) as caught:
        session.open_consumer("truck", credit_bytes=32 * MIB - 1)
    assert caught.value.refusal is OpenRefusal.INVALID_LIMITS
    session.open_consumer("truck", credit_bytes=32 * MIB).close()


@graph(gate("SEQUENTIAL ACK TIMEOUT 60s"), truck())
def test_batches_beyond_the_window_are_queued(session: Session, producer: Producer) -> None:
    for kg in range(3):
        producer.submit(crate(kg))
    await_line(session, "INGESTOR gate", "outstanding batches: 3")
    with session.open_consumer("truck") as consumer:
        assert [take(consumer) for _ in range(3)] == [0, 1, 2]


@graph(gate("SEQUENTIAL ACK TIMEOUT 500ms"), truck())
def test_batch_outlives_ack_timeout_without_consumer(session: Session, producer: Producer) -> None:
    submission = producer.submit(crate(1))
    await_line(session, "EMITTER truck", "retained batches: 1")
    time.sleep(0.7)
    with session.open_consumer("truck") as consumer:
        take(consumer)
    assert submission.result(timeout=TIMEOUT_S).completed


@graph(gate(), truck())
def test_endpoints_open_right_after_start(session: Session) -> None:
    session.execute("STOP;")
    session.execute("START;")
    session.open_producer("gate", timeout=TIMEOUT_S).close()
    session.open_consumer("truck", timeout=TIMEOUT_S).close()


@graph(gate(), truck())
@pytest.mark.parametrize("limit", ["0s", "50ms"])
def test_enforced_stop_lists_what_it_cut(session: Session, producer: Producer, limit: str) -> None:
    submission = producer.submit(crate(1))
    await_line(session, "EMITTER truck", "retained batches: 1")
    assert "truck" in session.execute(f"STOP ENFORCE AFTER {limit};", timeout=TIMEOUT_S).message
    assert status(session) == "stopped"
    assert not submission.result(timeout=TIMEOUT_S, check=False).completed


@graph(gate(), truck())
def test_cancelled_stop_leaves_the_domain_running(session: Session, producer: Producer) -> None:
    producer.submit(crate(1))
    await_line(session, "EMITTER truck", "retained batches: 1")
    with pytest.raises(nervix_ffi.CommandFailed):
        session.execute("STOP CANCEL AFTER 50ms;", timeout=TIMEOUT_S)
    assert status(session) == "running"
    producer.submit(crate(2), timeout=TIMEOUT_S)
    with session.open_consumer("truck") as consumer:
        assert [take(consumer), take(consumer)] == [1, 2]


@graph(gate(), truck())
def test_cancelled_stop_does_not_cancel_another(
    loopback_node: LoopbackNode, session: Session, producer: Producer
) -> None:
    with (
        session.open_consumer("truck") as consumer,
        loopback_node.connect() as other,
        ThreadPoolExecutor() as pool,
    ):
        producer.submit(crate(1))
        with consumer.next(timeout=TIMEOUT_S):
            stop = pool.submit(other.execute, "STOP;", timeout=TIMEOUT_S)
            await_line(session, "DOMAIN", "status: stopping")
            with pytest.raises(nervix_ffi.CommandFailed):
                session.execute("STOP CANCEL AFTER 50ms;", timeout=TIMEOUT_S)
            assert status(session) == "stopping"
        assert stop.result().completed
    assert status(session) == "stopped"


@graph(gate(), truck())
def test_names_come_from_both_parts_of_the_snapshot(session: Session) -> None:
    kinds = ("relay", "ingestor", "emitter", "parametrizer")
    names = [session.list_names(kind) for kind in kinds]
    assert names == [["crates"], ["gate"], ["truck"], ["by_dock"]]


@graph(gate())
def test_sampling_draws_for_each_row(session: Session, producer: Producer) -> None:
    with session.subscribe("crates", where="kg > 0", sample_rate=0.5) as sample:
        producer.send([row for kg in range(-200, 201) for row in crate(kg)], timeout=TIMEOUT_S)
        weights = [row["kg"] for row in sample.next(timeout=TIMEOUT_S).rows()]
    assert min(weights) > 0
    # Neither the whole batch, nor every second row.
    assert len(weights) < 200
    assert {weight % 2 for weight in weights} == {0, 1}


@graph(gate())
def test_state_keeps_the_latest_event_until_start(session: Session, producer: Producer) -> None:
    producer.send(crate(1, year=2031) + crate(2, year=2033) + crate(3), timeout=TIMEOUT_S)
    producer.send(crate(4, year=2032), timeout=TIMEOUT_S)
    session.execute("STOP;")
    state = session.relay_state("crates", key={"dock": "a"})
    assert state["kg"].to_pylist() == [2]
    assert state.column_names[3:] == ["ingested_at_low_watermark", "ingested_at_high_watermark"]
    session.execute("START;")
    assert session.relay_state("crates").num_rows == 0


@graph(
    """
    CREATE SCHEMA lane (id U32, ingested_at_low_watermark I64);
    CREATE SCHEMA lane_key (id U32);
    CREATE PARAMETRIZER by_lane SCHEMA lane_key TTL 10m;
    CREATE RELAY lanes SCHEMA lane BRANCHED BY by_lane WITH MATERIALIZED STATE LAST BY TIMESTAMP;
    """
)
def test_state_columns_keys_and_limit(session: Session) -> None:
    assert len(set(session.relay_state("lanes").column_names)) == 4
    with pytest.raises(nervix_ffi.CommandFailed):
        session.relay_state("lanes", key={"id": 7})
    query = "SHOW RELAY lanes MATERIALIZED STATE LIMIT {};"
    assert session.execute(query.format(1024)).completed
    assert not session.execute(query.format(1025), check=False).completed


def test_http2_windows_and_frame_size(loopback_node: LoopbackNode) -> None:
    settings_frame, window_update_frame = 4, 8
    window_setting, frame_size_setting = 4, 5
    settings = {window_setting: 65_535, frame_size_setting: 16_384}
    address = urlsplit(loopback_node.uri)
    with ExitStack() as stack:
        connection = socket.create_connection((address.hostname, address.port), TIMEOUT_S)
        if address.scheme == "https":
            ca_file = loopback_node.environ["NERVIX_CA_FILE"] or None
            context = ssl.create_default_context(cafile=ca_file)
            context.set_alpn_protocols(["h2"])
            connection = context.wrap_socket(connection, server_hostname=address.hostname)
        stack.enter_context(connection)
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0")
        frames = stack.enter_context(connection.makefile("rb"))
        while True:
            header = frames.read(9)
            payload = frames.read(int.from_bytes(header[:3], "big"))
            if header[3] == settings_frame:
                settings.update(struct.iter_unpack("!HI", payload))
            elif header[3] == window_update_frame:
                break
    assert (settings[window_setting], settings[frame_size_setting]) == (MIB, 16_384)
    assert 65_535 + int.from_bytes(payload, "big") == MIB
