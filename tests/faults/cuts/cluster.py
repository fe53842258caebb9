"""Run the scripted host repeatedly against one node process, with a new domain per run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

from nervix_ffi.testing import LoopbackNode
from tests.faults.cuts.host import BATCHES, Host, graph
from tests.faults.cuts.invariants import check
from tests.faults.cuts.sites import Fault, count_frames


class Cluster:
    """Nodes with frozen time. With ``follower``, the host connects to a follower first."""

    def __init__(self, nodes: int, *, follower: bool = False, **options: Any) -> None:
        self.node = LoopbackNode(nodes, options=["--frozen-time"], **options)
        first, *others = self.node.uris
        self.uris = [*others, first] if follower else [first, *others]
        self._runs = 0
        self._sizes: list[int] = []

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *_: object) -> None:
        self.node.stop()

    def host(self, number: int, faults: Sequence[Fault]) -> Host:
        return Host(self.node, number, self.uris, faults)

    def run(self, *faults: Fault) -> Host:
        """Run the script once with these faults and check the invariants."""
        self._runs += 1
        host = self.host(self._runs, faults)
        for statement in graph(host.domain):
            domain = {} if "DOMAIN" in statement else {"domain": host.domain}
            self.node.control("execute", **domain, statement=statement)
        for fault in faults:
            fault.arm(self.node)
        try:
            host.run()
            check(host, self._sizes or self._measure(host))
        finally:
            self.node.control("clear")
            self.node.control("leader", leader=next(iter(self.node.nodes)))
        self.node.control("execute", domain=host.domain, statement="STOP;")
        self.node.control("remove_domain", domain=host.domain)
        return host

    def _measure(self, host: Host) -> list[int]:
        """Record the encoded batch sizes from a run in which every batch arrived."""
        self._sizes = [batch["bytes"] for batch in self.node.batches()[host.batches_before :]]
        assert len(set(self._sizes)) == len(BATCHES)
        return self._sizes

    def count_frames(self) -> Counter[tuple[str, str]]:
        """Count the frames of a fault-free run."""
        return count_frames(self.run().trace.entries)
