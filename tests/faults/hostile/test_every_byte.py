"""Cut a connection at any byte offset, in either direction, by FIN or RST, with or without TLS.

A normal run samples the offsets. ``python tools/stress.py bytes`` tries every fiftieth.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from tests.faults.certificates import CertificateAuthority
from tests.faults.cuts.cluster import Cluster
from tests.faults.cuts.host import Host
from tests.faults.cuts.invariants import wait_until_idle
from tests.stress.soak.residue import ResourceUsage, find_leaks
from tests.support import GRAPH, STRESS_SEED, TIMEOUT_S, connect
from tests.support.proxy import (
    FIN,
    RST,
    TO_CLIENT,
    TO_SERVER,
    FaultPlan,
    Proxy,
    ProxyConnection,
    cut,
)

#: Distance between offsets in a stress run.
STEP = 50

#: Offsets sampled per direction and close mode in a normal run.
OPENINGS, SESSIONS = 14, 6

#: Every nth cut is followed by an outage.
OUTAGE_EVERY = 5

#: Nodes tested in parallel, since most time is spent waiting to reconnect.
SHARDS = 6

WAYS = [(way, how) for way in (TO_CLIENT, TO_SERVER) for how in (FIN, RST)]


@dataclass(frozen=True)
class ByteCut:
    """A proxy cut after ``count`` bytes. With ``outage``, reconnects are refused for a while."""

    way: str
    count: int
    how: str
    outage: bool = False

    def __str__(self) -> str:
        return f"{self.how} after {self.count} bytes {self.way}{', outage' if self.outage else ''}"

    def arm(self, node: LoopbackNode) -> None:
        """Do nothing: the proxy injects this fault."""

    def plan(self) -> FaultPlan:
        return cut(self.way, self.count, self.how)


def sample_cuts(totals: dict[str, int], sample: int, outage_every: int = 0) -> list[ByteCut]:
    """Choose offsets for each direction and close mode."""
    rng = random.Random(0)
    cuts = []
    for way, how in WAYS:
        # Sample fractions, because the total varies with the length of the port number.
        counts: Iterable[int] = sorted({int(rng.random() * totals[way]) for _ in range(sample)})
        if STRESS_SEED is not None:
            counts = range(STRESS_SEED % STEP, totals[way], STEP)
        cuts += [
            ByteCut(way, count, how, outage=outage_every > 0 and number % outage_every == 0)
            for number, count in enumerate(counts)
        ]
    return cuts


#: Variation in bytes between runs, due to signature lengths and coalesced acknowledgements.
SLACK = 64


class Server:
    """Node and client options for plaintext or TLS."""

    def __init__(self, authority: CertificateAuthority | None) -> None:
        self.options: dict[str, Any] = {}
        self.trust: dict[str, Any] = {}
        if authority is not None:
            chain, key = authority.issue("127.0.0.1")
            self.options = {"tls_cert": chain, "tls_key": key}
            self.trust = {"ca_file": authority.file}


@pytest.fixture(params=["plain", "TLS"])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Server:
    return Server(None if request.param == "plain" else CertificateAuthority(tmp_path / "ours"))


def run_shards(work: Callable[[int], Counter[str]]) -> None:
    """Run the shards in parallel, check for leaks and print the totals."""
    started, before = time.monotonic(), ResourceUsage.now()
    with ThreadPoolExecutor(SHARDS) as threads:
        done = list(threads.map(work, range(SHARDS)))
    assert not find_leaks(before)
    total = sum(done, Counter())
    print(f"\n{dict(total)}, {time.monotonic() - started:.0f} s")
    assert total["cuts"] > SHARDS


def check_cut(after: ByteCut, line: ProxyConnection, total: int) -> Counter[str]:
    """Check that the cut was exact. An offset near the end may never be reached."""
    if not line.acted.is_set():
        assert after.count > total - SLACK, f"only {line.passed} passed"
        return Counter({"not due": 1})
    assert line.passed[after.way] == after.count
    return Counter({"cuts": 1})


@pytest.fixture(scope="module", autouse=True)
def started() -> None:
    """Start the runtime, so that its threads do not count as leaks."""
    with pytest.raises(nervix_ffi.ConnectError):
        nervix_ffi.connect("http://127.0.0.1:1", timeout=TIMEOUT_S)


# ---- connection setup


def connect_and_execute(node: LoopbackNode, proxy: Proxy, **options: Any) -> bool:
    """Connect, retrying once, and run a command. Return whether the first attempt succeeded."""
    message = ""
    try:
        session = connect(node, proxy.uri, **options)
    except nervix_ffi.ConnectError as error:
        message = str(error)
        # A server is tried once, and the message is one line that names it.
        assert len(proxy.lines) == 1
        session = connect(node, proxy.uri, **options)
    assert "\n" not in message
    assert not message or proxy.uri in message
    with session:
        assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed
    proxy.wait_closed()
    assert len(proxy.lines) <= 2
    return not message


@pytest.mark.rule("C-4", "D-4", "D-6", "E-3", "F-8", "T-2", "T-8", "X-7", "SM-2")
def test_cut_at_any_byte_of_setup(
    server: Server,
) -> None:
    def work(shard: int) -> Counter[str]:
        done: Counter[str] = Counter()
        with LoopbackNode(load=GRAPH, **server.options) as node, Proxy(node.uri) as proxy:
            assert connect_and_execute(node, proxy, **server.trust)
            totals = dict(proxy.lines[0].passed)
            for after in sample_cuts(totals, OPENINGS)[shard::SHARDS]:
                proxy.reset(after.plan())
                try:
                    done["refused"] += not connect_and_execute(node, proxy, **server.trust)
                    done += check_cut(after, proxy.lines[0], totals[after.way])
                except BaseException as error:
                    raise AssertionError(f"{after}: {error}") from error
            assert wait_until_idle(node)["sessions"]["ended"]["end_stream"] == 0
        return done

    run_shards(work)


# ---- a session with everything open


class ProxiedHost(Host):
    """A host whose faults come from a proxy, and so are missing from the node's trace."""

    def __init__(self, proxy: Proxy, *script: Any, **options: Any) -> None:
        super().__init__(*script, **options)
        self._proxy = proxy

    def find_faults(self, new: list[dict[str, Any]]) -> list[dict[str, Any]]:
        if (
            self.history.injected
            or not self._proxy.lines
            or not self._proxy.lines[0].acted.is_set()
        ):
            return []
        # Only the first connection is cut. During setup, it has no resources yet.
        lost = self.trace.entries[0]["session"] if self.now > 1 and self.trace.entries else 0
        after = [entry["number"] for entry in self.trace.entries if entry["session"] != lost]
        return [{"what": "cut", "session": lost, "number": min(after, default=inf)}]


class ProxiedCluster(Cluster):
    """A node behind a proxy."""

    def __init__(self, server: Server) -> None:
        super().__init__(1, **server.options)
        self._trust = server.trust
        #: Plans for the connections after the faulty ones.
        self.plans: list[FaultPlan] = []
        self.proxy = Proxy(self.uris[0])
        self.uris = [self.proxy.uri]

    def __exit__(self, *_: object) -> None:
        self.proxy.__exit__(None, None, None)
        super().__exit__()

    def host(self, number: int, faults: Sequence[Any]) -> Host:
        self.proxy.reset(*(fault.plan() for fault in faults), *self.plans)
        return ProxiedHost(self.proxy, self.node, number, self.uris, faults, **self._trust)


@pytest.mark.rule(
    "D-4",
    "D-5",
    "D-6",
    "E-2",
    "E-3",
    "X-2",
    "X-3",
    "X-5",
    "X-6",
    "X-7",
    "S-3",
    "S-7",
    "K-5",
    "P-5",
    "P-8",
    "L-3",
)
@pytest.mark.rule(
    "EC-4",
    "EC-5",
    "EC-6",
    "SM-1",
    "SM-2",
    "SM-3",
    "SM-4",
    "SM-5",
    "B-1",
    "B-7",
    "B-9",
    "B-14",
    "B-15",
    "B-16",
)
def test_cut_at_any_byte_of_session(server: Server) -> None:
    def work(shard: int) -> Counter[str]:
        done: Counter[str] = Counter()
        with ProxiedCluster(server) as cluster:
            assert cluster.run().history.injected == []
            totals = dict(cluster.proxy.lines[0].passed)
            for after in sample_cuts(totals, SESSIONS, OUTAGE_EVERY)[shard::SHARDS]:
                try:
                    history = cluster.run(after).history  # type: ignore[arg-type]
                    cluster.proxy.wait_closed()
                    done += check_cut(after, cluster.proxy.lines[0], totals[after.way])
                    # Each cut is reported at most once.
                    assert all(
                        resource.gaps <= len(history.injected)
                        for resource in history.resources.values()
                    )
                except BaseException as error:
                    raise AssertionError(f"{after}: {error}") from error
                done["gaps reported"] += sum(len(fault.resources) for fault in history.injected)
                done["commands run again"] += sum(
                    command.retries > 0 for command in history.commands
                )
        assert done["gaps reported"]
        return done

    run_shards(work)


@pytest.mark.rule("F-2", "F-7")
def test_single_byte_reads(server: Server) -> None:
    with ProxiedCluster(server) as cluster:
        cluster.run()
        cluster.plans = [FaultPlan(most=1)]
        assert cluster.run().history.injected == []
        assert len(cluster.proxy.lines) == 1
        print(f"\n{cluster.proxy.lines[0].passed}")
