"""A faulty first candidate, a server or one address of a name, never hides a healthy second."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.faults.certificates import CertificateAuthority
from tests.support import expect_line, finish
from tests.support.programs import ROOT, program, start_python
from tests.support.proxy import FIN, TO_SERVER, FaultPlan, Proxy, ProxyConnection, cut

pytestmark = [
    pytest.mark.rule("T-2", "D-3"),
    pytest.mark.timing,
    pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD and all of 127.0.0.0/8"),
]

READ = "SHOW CREATE RELAY readings;"


@dataclass(frozen=True)
class Cluster:
    """Nodes whose certificates name neither address of cluster.test."""

    healthy: LoopbackNode
    unavailable: LoopbackNode
    untrusted: LoopbackNode
    ca_file: Path
    resolver: Path

    @contextmanager
    def client(self, server: str) -> Iterator[subprocess.Popen[str]]:
        arguments = program("faults/execute_lines"), server, self.ca_file
        with start_python(*arguments, LD_PRELOAD=str(self.resolver)) as child:
            yield child
            assert finish(child) == ("", "")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("candidates")
    source = ROOT / "tests/faults/subprocesses/two_addresses.c"
    resolver = folder / "resolver.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", resolver, source, "-ldl"], check=True)
    ours = CertificateAuthority(folder / "ours")
    names = "cluster.test", "127.0.0.1"
    with (
        ours.node(names=names) as healthy,
        ours.node(names=names) as unavailable,
        CertificateAuthority(folder / "theirs").node(names=names) as untrusted,
    ):
        unavailable.control("auth", answer="unavailable", count=1000)
        yield Cluster(healthy, unavailable, untrusted, ours.file, resolver)


def execute(child: subprocess.Popen[str], statement: str) -> None:
    print(statement, file=child.stdin, flush=True)
    expect_line(child, "DONE")


@contextmanager
def faulty(fault: str, address: tuple[str, int], cluster: Cluster) -> Iterator[None]:
    """Put a fault at an address."""
    with ExitStack() as stack:
        if fault == "drops":
            # Linux drops connection requests while the backlog is full.
            stack.enter_context(socket.create_server(address, backlog=0))
            stack.enter_context(socket.create_connection(address))
        elif fault == "stays mute":
            stack.enter_context(socket.create_server(address))
        elif fault != "refuses":
            node = cluster.untrusted if fault == "has a bad certificate" else cluster.unavailable
            proxy = stack.enter_context(Proxy(node.uri, address))
            if fault == "accepts and closes":
                proxy.plan(*[cut(TO_SERVER, 0, FIN)] * 100)
            stack.callback(lambda: proxy.lines or pytest.fail("the first candidate was not tried"))
        yield


@pytest.mark.parametrize("when", ["connect", "reconnect"])
@pytest.mark.parametrize("candidate", ["server", "address"])
@pytest.mark.parametrize(
    "fault",
    [
        "refuses",
        "drops",
        "stays mute",
        "accepts and closes",
        "answers UNAVAILABLE",
        "has a bad certificate",
    ],
)
def test_second_candidate_connects(cluster: Cluster, fault: str, candidate: str, when: str) -> None:
    is_name = candidate == "address"
    with ExitStack() as stack, ExitStack() as before_fault:
        hosts = ["127.0.0.2", "127.0.0.3"] if is_name else ["127.0.0.1"] * 2
        # A reconnect tries the lost candidate last, so there the healthy one is listed first.
        order = slice(None, None, -1 if when == "reconnect" else 1)
        host, healthy_host = hosts[order]
        first = before_fault.enter_context(Proxy(cluster.healthy.uri, (host, 0)))
        port = urlsplit(first.uri).port or 0
        address = (healthy_host, port if is_name else 0)
        second = stack.enter_context(Proxy(cluster.healthy.uri, address))
        listed = ",".join([first.uri, second.uri][order])
        server = f"https://cluster.test:{port}" if is_name else listed
        child = None
        if when == "reconnect":
            child = stack.enter_context(cluster.client(server))
            execute(child, READ)
        before_fault.close()
        stack.enter_context(faulty(fault, (host, port), cluster))
        second.reset()
        cluster.healthy.control("cut")
        execute(child or stack.enter_context(cluster.client(server)), READ)
        assert len(second.lines) == 1


@pytest.mark.rule("U-1")
def test_transfer_passes_a_mute_address(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "weights").write_bytes(b"1")
    with Proxy(cluster.healthy.uri, ("127.0.0.2", 0)) as first:
        port = urlsplit(first.uri).port or 0
        with (
            Proxy(cluster.healthy.uri, ("127.0.0.3", port)) as second,
            cluster.client(f"https://cluster.test:{port}") as child,
        ):
            execute(child, "CREATE RESOURCE model;")
            first.reset(FaultPlan(ProxyConnection.mute, after=(TO_SERVER, 0)))
            second.reset()
            execute(child, f"UPLOAD RESOURCE model VERSION '{tmp_path}';")
            assert (len(first.lines), len(second.lines)) == (1, 1)
