"""Protocol version detection, nxel features and rolling upgrades."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path
from typing import TypeVar

import pytest

import nervix_ffi
from nervix_ffi.enums import Origin, Type
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    DOMAIN,
    REQUEST_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    counts,
    publish,
    wait,
)
from tests.support.endpoints import COMBINED_GRAPH, rows
from tests.support.plexus import for_protocol

T = TypeVar("T")

PROTOCOLS = ("nxsm", "nxel")


@pytest.fixture
def newer() -> Iterator[LoopbackNode]:
    """An nxel node with relays and endpoints."""
    with LoopbackNode(load=COMBINED_GRAPH, protocol="nxel") as node:
        yield node


@pytest.mark.rule("F-10")
@pytest.mark.parametrize(
    ("protocol", "limits", "message"),
    [
        ("nxsm", "all", "version"),
        ("nxel", "none", "limits.*F-10"),
        ("nxel", "missing", "nesting-depth.*missing"),
        ("nxel", "repeated", "nesting-depth.*repeated"),
        ("nxel", "malformed", "nesting-depth.*number"),
        ("nxel", "inconsistent", "limits"),
    ],
)
def test_invalid_handshake_is_reported_and_retried(
    protocol: str, limits: str, message: str
) -> None:
    with LoopbackNode(load=for_protocol(COMBINED_GRAPH, protocol), protocol=protocol) as node:
        node.control("opening", limits=limits, count=1000)
        with pytest.raises(nervix_ffi.ConnectError, match=message):
            connect(node, timeout=1)
    with (
        LoopbackNode(load=for_protocol(COMBINED_GRAPH, protocol), protocol=protocol) as node,
        connect(node) as session,
    ):
        node.control("opening", limits=limits, count=1)
        node.control("cut")
        assert session.execute("LIST DOMAINS;", timeout=TIMEOUT_S).completed


@pytest.mark.rule("C-12", "T-8")
def test_progress_reports_extend_timeout(
    newer: LoopbackNode,
) -> None:
    with connect(newer, request_timeout=REQUEST_TIMEOUT_S) as session:
        newer.control("delay", when="before")
        call = BackgroundCall(
            lambda: session.execute("CREATE SCHEMA late (id U8);", timeout=TIMEOUT_S)
        )
        wait(newer, held=1)
        wait(
            newer, frames={"out": {"RequestProgress": 8}}
        )  # At most four come within a request timeout.
        newer.control("release")
        assert call.result().completed
        assert session.stats()["connections"] == 1


@pytest.mark.rule("R-3", "S-1")
def test_duration_round_trip(newer: LoopbackNode) -> None:
    with connect(newer) as session:
        session.run_script(
            "CREATE SCHEMA trip (took DURATION); CREATE RELAY trips SCHEMA trip UNBRANCHED;"
        )
        trips = session.subscribe("trips")
        newer.publish(
            "trips",
            [{"took": timedelta(minutes=3)}, {"took": nervix_ffi.Duration(5)}],
            domain=DOMAIN,
        )
        event = trips.next(timeout=TIMEOUT_S)
        assert event.schema.fields[0].levels[0].type is Type.DURATION
        assert event.rows() == [{"took": 180 * 10**9}, {"took": 5}]
        assert event.rows(datetimes=True)[0] == {"took": timedelta(minutes=3)}


@pytest.mark.rule("S-7")
def test_relay_change_during_outage_ends_subscription() -> None:
    graph = (
        "CREATE UNPACED DOMAIN lab; USE lab; CREATE SCHEMA s ({});"
        " CREATE RELAY readings SCHEMA s UNBRANCHED; START;"
    )
    with LoopbackNode(load=graph.format("id U32"), protocol="nxel") as node:
        port = node.uri.rpartition(":")[2]
        session = connect(node)
        readings = session.subscribe("readings")
    with (
        session,
        LoopbackNode(
            load=graph.format("id U64"), protocol="nxel", options=["--listen", f"127.0.0.1:{port}"]
        ),
    ):
        events = [readings.next(timeout=TIMEOUT_S) for _ in range(2)]
        assert isinstance(events[0], nervix_ffi.Gap)
        assert isinstance(events[1], nervix_ffi.SubscriptionEnded)
        assert events[1].reason is nervix_ffi.enums.EndReason.RELAY_CHANGED


@pytest.mark.rule("B-17")
def test_notice_details(newer: LoopbackNode) -> None:
    with connect(newer) as session:
        details = {"kind": "Runtime", "class": "Codec", "model_kind": "Ingestor", "model": "gated"}
        newer.control("notice", level="Error", message="no such column", **details)
        session.execute("LIST DOMAINS;", timeout=TIMEOUT_S)
        (notice,) = session.notices()
        assert (notice.kind, notice.error_class, notice.node_kind, notice.node) == (
            "runtime",
            "codec",
            "ingestor",
            "gated",
        )


STATE = """
CREATE UNPACED DOMAIN lab; USE lab;
CREATE SCHEMA price (desk STRING, amount I64);
CREATE SCHEMA desk_key (desk STRING);
CREATE PARAMETRIZER by_desk SCHEMA desk_key TTL 10m;
CREATE RELAY prices SCHEMA price BRANCHED BY by_desk WITH MATERIALIZED STATE LAST BY TIMESTAMP;
CREATE RELAY plain SCHEMA price UNBRANCHED;
START;
"""


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_relay_state(protocol: str) -> None:
    with (
        LoopbackNode(load=for_protocol(STATE, protocol), protocol=protocol) as node,
        connect(node) as session,
    ):
        if protocol == "nxsm":
            with pytest.raises(nervix_ffi.RejectedError, match="owner: node-1"):
                session.relay_state("prices")
            return
        assert session.relay_state("prices").num_rows == 0
        node.publish(
            "prices",
            [{"desk": f"desk {number}", "amount": number} for number in range(1100)],
            domain=DOMAIN,
        )
        table = session.relay_state("prices")
        assert sorted(table["amount"].to_pylist()) == list(range(1100)), (
            "more rows than one page has"
        )
        assert session.relay_state("prices", key={"desk": "desk 7"})["amount"].to_pylist() == [7]
        with pytest.raises(nervix_ffi.CommandFailed):
            session.relay_state("plain")


# ---- an upgrade


@pytest.mark.rule("F-10", "B-1", "X-5")
@pytest.mark.parametrize("forms", [("nxsm", "nxel"), ("nxel", "nxsm")], ids=" to ".join)
def test_recovery_across_versions(
    forms: tuple[str, str],
) -> None:
    first, then = forms
    with (
        LoopbackNode(nodes=3, load=COMBINED_GRAPH, protocol=[first, then, then]) as cluster,
        connect(cluster, cluster.uris) as session,
    ):
        old, new, _ = cluster.nodes

        def move_leader_after(kind: str) -> None:
            """Move the leader after the request executes but before its reply."""
            cluster.control("leader", leader=new, direction="in", kind=kind, when="after")

        cluster.control("leader", leader=old)
        move_leader_after("CommandRequest")
        assert session.execute("CREATE SCHEMA late (id U8);", timeout=TIMEOUT_S).completed
        cluster.control("leader", leader=old)
        with session.transaction(timeout=TIMEOUT_S) as transaction:
            transaction.execute("CREATE SCHEMA later (id U8);")
            move_leader_after("CommandRequest")
        assert "later" in session.execute("SHOW CREATE SCHEMA later;", timeout=TIMEOUT_S).message


@pytest.mark.rule("F-10", "U-5", "W-5")
@pytest.mark.parametrize("forms", [("nxsm", "nxel"), ("nxel", "nxsm")], ids=" to ".join)
@pytest.mark.parametrize("kind", ["UploadResource", "RestoreBackup"])
def test_archive_recovery_across_versions(
    kind: str, forms: tuple[str, str], tmp_path: Path
) -> None:
    first, then = forms
    backup = tmp_path / "lab.backup"
    statements = {
        "UploadResource": f"UPLOAD RESOURCE prices VERSION '{tmp_path}';",
        "RestoreBackup": f"RESTORE DOMAIN lab AS copy FROM '{backup}';",
    }
    with (
        LoopbackNode(nodes=3, load=COMBINED_GRAPH, protocol=[first, then, then]) as cluster,
        connect(cluster, cluster.uris) as session,
    ):
        session.execute("CREATE RESOURCE prices;", timeout=TIMEOUT_S)
        session.execute(f"BACKUP DOMAIN lab TO '{backup}';", timeout=TIMEOUT_S)
        cluster.control("call", kind=kind, hold=True, execute=True)
        call = BackgroundCall(lambda: session.execute(statements[kind], timeout=TIMEOUT_S))
        wait(cluster, held=1)
        cluster.control("leader", leader="node-2")
        cluster.control("node", node="node-1", state="stopped")
        outcome = call.result()
        assert outcome.completed
        assert outcome.origin is Origin.RECOVERED
        assert [
            entry["node"] for entry in counts(cluster)["sessions"]["list"] if entry["ended"] is None
        ] == ["node-2"]
        assert counts(cluster)["calls"][kind] == 2


def open_with_retry(opening: Callable[[], T]) -> T:
    """Open a resource, retrying if the connection is lost."""
    while True:
        try:
            return opening()
        except nervix_ffi.TransportError:
            continue


class Traffic:
    """Eight threads that exercise the whole API until stopped."""

    def __init__(self, session: nervix_ffi.Session) -> None:
        self.session = session
        self.over = threading.Event()
        self.drained = threading.Event()
        self.commands = 0
        self.submissions: list[nervix_ffi.Submission] = []
        self.deliveries = self.ticks = self.gaps = 0

    def start(self) -> list[BackgroundCall[None]]:
        loops: list[Callable[[], None]] = [
            lambda: self.command("a"),
            lambda: self.command("b"),
            lambda: self.produce("quick"),
            lambda: self.produce("gated"),
            self.watch,
            self.follow,
        ]
        return [BackgroundCall(loop) for loop in loops]

    def command(self, thread: str) -> None:
        number = 0
        while not self.over.is_set():
            number += 1
            execution = self.session.prepare(f"CREATE SCHEMA {thread}{number} (id U8);")
            while True:
                try:
                    outcome = execution.run(timeout=TIMEOUT_S)
                    break
                except nervix_ffi.CommandFailed:
                    raise
                except nervix_ffi.Error:
                    time.sleep(0.05)
            assert outcome.completed
            assert not outcome.already_existed, "it ran twice"
            self.commands += 1

    def produce(self, name: str) -> None:
        producer = open_with_retry(lambda: self.session.open_producer(name, timeout=TIMEOUT_S))
        while not self.over.is_set():
            try:
                self.submissions.append(producer.submit(rows(1, 2), timeout=TIMEOUT_S))
                time.sleep(0.005)
            except nervix_ffi.ReopenRequiredError:
                producer = open_with_retry(
                    lambda: self.session.open_producer(name, timeout=TIMEOUT_S)
                )

    def consume(self) -> None:
        while not self.drained.is_set():
            try:
                consumer = open_with_retry(
                    lambda: self.session.open_consumer("out", timeout=TIMEOUT_S)
                )
                while not self.drained.is_set():
                    try:
                        with consumer.next(timeout=0.2):
                            self.deliveries += 1
                    except (nervix_ffi.DeadlineError, nervix_ffi.InterruptedReadError):
                        continue
            except nervix_ffi.ReopenRequiredError:
                continue

    def watch(self) -> None:
        with self.session.subscribe("readings", timeout=TIMEOUT_S) as readings:
            while not self.over.is_set():
                try:
                    self.gaps += isinstance(readings.next(timeout=0.2), nervix_ffi.Gap)
                except nervix_ffi.DeadlineError:
                    continue

    def follow(self) -> None:
        with self.session.attach_clock(timeout=TIMEOUT_S) as clock:
            while not self.over.is_set():
                clock.read()
                self.ticks += 1
                time.sleep(0.01)


@pytest.mark.rule("B-1", "F-10", "N-1")
def test_rolling_upgrade_under_load() -> None:
    with (
        LoopbackNode(
            nodes=3, load=for_protocol(COMBINED_GRAPH, "nxsm"), protocol="nxsm"
        ) as cluster,
        connect(cluster, cluster.uris) as session,
    ):
        traffic = Traffic(session)
        threads = traffic.start()
        # Consumers stop last, because a batch of `gated` has no outcome until it is acknowledged.
        consumers = [BackgroundCall(traffic.consume) for _ in range(2)]
        names = list(cluster.nodes)
        for name in names:
            before = traffic.commands
            other = next(entry for entry in names if entry != name)
            cluster.control("leader", leader=other)
            cluster.control("node", node=name, state="stopped")
            cluster.control("node", node=name, state="running", protocol="nxel")
            cluster.control(
                "leader", leader=name
            )  # Move the session to the new protocol version too.
            deadline = time.monotonic() + TIMEOUT_S
            while traffic.commands < before + 20 and time.monotonic() < deadline:
                publish(cluster, 1)
                time.sleep(0.02)
            assert traffic.commands >= before + 20
        traffic.over.set()
        for thread in threads:
            thread.result()
        outcomes = [
            submission.result(timeout=TIMEOUT_S, check=False) for submission in traffic.submissions
        ]
        traffic.drained.set()
        for thread in consumers:
            thread.result()
        assert outcomes
        assert sum(outcome.completed for outcome in outcomes) > len(outcomes) / 2
        assert traffic.gaps >= 1
        assert traffic.deliveries
        assert session.stats()["connections"] >= 3
