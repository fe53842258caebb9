"""Run and summarize a soak test."""

from __future__ import annotations

import faulthandler
import gc
import itertools
import random
import sys
import threading
import time
from typing import Any

import nervix_ffi
from nervix_ffi.testing import LoopbackError, LoopbackNode
from tests.stress.soak.calls import TIMEOUT_S, Canceller
from tests.stress.soak.faults import Faults
from tests.stress.soak.graph import DOMAIN, GRAPH, RELAY
from tests.stress.soak.ledger import Ledger
from tests.stress.soak.residue import MAX_GROWTH_BYTES, ResourceUsage, find_leaks, rss_bytes
from tests.stress.soak.workers import WORKERS, Worker

AUDIT_INTERVAL_S = 5.0
#: A worker that makes no progress for this long is stuck.
STUCK_TIMEOUT_S = 200.0
#: Warm-up lasts this fraction of the run, up to a maximum in seconds.
WARM_SHARE, WARM = 0.35, 90.0
#: Memory samples in the summary.
SAMPLES = 12
#: In seconds.
REQUEST_TIMEOUT, RETRY_TIMEOUT = 1.5, 3.0


class Soak:
    """The node, the sessions that threads share, and the threads."""

    def __init__(self, seed: int, duration: float) -> None:
        self.seed = seed
        self.duration = duration
        self.ledger = Ledger()
        self.node = LoopbackNode(3, load=GRAPH)
        self.canceller = Canceller()
        self.ending = threading.Event()
        self.failed = threading.Event()
        self.fed = threading.Event()
        #: The numbers of rows that are submitted.
        self.rows = itertools.count(1)
        self._rng = random.Random(f"sessions {seed}")
        self._publishing = threading.Event()

    # ---- helpers for workers

    def connect_once(self, timeout: float = TIMEOUT_S) -> nervix_ffi.Session:
        """Connect to a random node, with the others as fallbacks."""
        uris = self.node.uris
        first = self._rng.choice(uris)
        return nervix_ffi.connect(
            [first, *(uri for uri in uris if uri != first)],
            domain=DOMAIN,
            request_timeout=REQUEST_TIMEOUT,
            retry_timeout=RETRY_TIMEOUT,
            timeout=timeout,
        )

    def connect(self) -> nervix_ffi.Session:
        """Connect, retrying on failure."""
        for attempt in itertools.count(1):
            try:
                return self.connect_once()
            except (nervix_ffi.ConnectError, nervix_ffi.DeadlineError):
                self.ledger.count("connect refused")
                if attempt == 50:
                    raise
                time.sleep(0.1)
        raise AssertionError

    def execute(self, statement: str) -> str:
        """Execute a statement through the control endpoint."""
        return str(self.node.control("execute", domain=DOMAIN, statement=statement)["message"])

    def exists(self, schema: str) -> bool:
        """Return whether the schema exists on the node."""
        try:
            self.execute(f"SHOW CREATE SCHEMA {schema};")
        except LoopbackError:
            return False
        return True

    # ---- the run

    def run(self) -> list[str]:
        """Run the test and return the problems found."""
        sys.unraisablehook = self._unraisable
        try:
            self._warm_up()
            start = ResourceUsage.now()
            self._soak()
            if not self.ledger.problems:
                self.ledger.problems += find_leaks(start)
            if not self.ledger.problems:
                self._check_memory()
        finally:
            self.node.stop()
        return self.ledger.problems

    def _unraisable(self, info: Any) -> None:
        self.ledger.fail(f"ignored in {info.object!r}: {info.exc_value!r} {info.err_msg or ''}")

    def _warm_up(self) -> None:
        """Start the runtime before taking the leak baseline."""
        with self.connect_once() as session:
            session.execute("LIST DOMAINS;", timeout=TIMEOUT_S)
        self.node.wait(sessions={"exactly": 0}, connections={"exactly": 0}, timeout=TIMEOUT_S)

    def _soak(self) -> None:
        self.shared = self.connect()
        self.traffic = self.connect()
        faults = Faults(self.node, self.ledger, self.seed)
        publisher = threading.Thread(target=self._publish, name="publisher", daemon=True)
        workers = [kind(self) for kind in WORKERS]
        self.canceller.start()
        publisher.start()
        for worker in workers:
            worker.thread.start()
        faults.start()
        self._watch(workers)
        faults.stop()
        self._clear_faults()
        self.ending.set()
        self._join(workers)
        self._publishing.set()
        publisher.join(TIMEOUT_S)
        self.canceller.stop()
        if self.ledger.problems:
            return
        self._audit()
        for reference in self.ledger.left_uncertain():
            self.ledger.fail(f"command {reference} was left uncertain")
        # Release the workers' handles.
        del workers
        self.shared.close()
        self.traffic.close()
        del self.shared, self.traffic
        gc.collect()
        self._check_node()

    def _publish(self) -> None:
        """Publish consecutively numbered rows."""
        for number in itertools.count(1):
            if self._publishing.wait(0.02):
                return
            row = {"id": number, "value": None if number % 2 else number, "note": f"row {number}"}
            self.node.publish(RELAY, [row], domain=DOMAIN)

    def _watch(self, workers: list[Worker]) -> None:
        begin = time.monotonic()
        audited = begin
        warm = begin + min(WARM, WARM_SHARE * self.duration)
        self.memory_warm = 0
        #: RSS samples at equal intervals.
        self.memory: list[int] = []
        while (
            time.monotonic() < begin + self.duration
            and not self.failed.is_set()
            and not self.ledger.problems
        ):
            self.failed.wait(0.25)
            now = time.monotonic()
            if now - audited > AUDIT_INTERVAL_S:
                audited = now
                self._audit()
            if not self.memory_warm and now > warm:
                self.memory_warm = rss_bytes()
            if now > begin + (len(self.memory) + 1) * self.duration / SAMPLES:
                self.memory.append(rss_bytes())
            self._check_progress(workers, now)

    def _check_progress(self, workers: list[Worker], now: float) -> None:
        stuck = [worker.name for worker in workers if now - worker.last > STUCK_TIMEOUT_S]
        if stuck:
            faulthandler.dump_traceback(all_threads=True)
            self.ledger.fail(f"no progress for {STUCK_TIMEOUT_S} s: {', '.join(stuck)}")

    def _clear_faults(self) -> None:
        for name in self.node.nodes:
            self.node.control("node", node=name, state="running")
        self.node.control("accept", mode="accept")
        self.node.control("silence", silent=False)
        self.node.control("leader", leader=next(iter(self.node.nodes)))
        self.node.control("clear")
        # The outcome of a batch whose answer was dropped never comes on that session.
        self.node.control("cut", how="abort")

    def _join(self, workers: list[Worker]) -> None:
        deadline = time.monotonic() + STUCK_TIMEOUT_S
        for worker in workers:
            worker.thread.join(max(0.0, deadline - time.monotonic()))
        late = [worker.name for worker in workers if worker.thread.is_alive()]
        if late:
            faulthandler.dump_traceback(all_threads=True)
            self.ledger.fail(f"workers did not stop: {', '.join(late)}")

    def _audit(self) -> None:
        stats = self.node.counts(references=self.ledger.begin_audit())
        self.ledger.audit(stats["executed"], stats["applied"])
        for label in ("forbidden_in_transaction", "violations"):
            if stats[label]:
                self.ledger.fail(f"the node counts {label}: {stats[label]}")
        if stats["batches"]["forbidden_resends"]:
            self.ledger.fail(f"{stats['batches']['forbidden_resends']} forbidden batch resends")
        if stats["sessions"]["ended"]["end_stream"]:
            self.ledger.fail(
                f"{stats['sessions']['ended']['end_stream']} sessions were half-closed"
            )

    def _check_node(self) -> None:
        """Check that the node holds no client resources."""
        nothing = {"exactly": 0}
        try:
            self.node.wait(
                sessions=nothing,
                connections=nothing,
                subscriptions=nothing,
                clocks=nothing,
                producers=nothing,
                consumers=nothing,
                parked_reads=nothing,
                references=[],
                timeout=TIMEOUT_S,
            )
        except LoopbackError:
            stats = self.node.counts(references=[])
            names = ("subscriptions", "clocks", "producers", "consumers", "parked_reads")
            left = {name: stats[name] for name in names if stats[name]}
            sessions = [
                session for session in stats["sessions"]["list"] if session["ended"] is None
            ]
            self.ledger.fail(
                f"leaked on node: {left}, {stats['connections']}, sessions {sessions}; "
                f"client handles: {dict(ResourceUsage.now().handles)}"
            )
        self.last_counts = self.node.counts(references=[])

    def _check_memory(self) -> None:
        self.memory_end = rss_bytes()
        if self.memory_warm and self.memory_end - self.memory_warm > MAX_GROWTH_BYTES:
            self.ledger.fail(
                f"memory grew by {(self.memory_end - self.memory_warm) >> 10} KiB "
                f"from {self.memory_warm >> 10} KiB when warm"
            )

    def summary(self) -> str:

        def line(label: str, counter: dict[str, int]) -> str:
            items = ", ".join(
                f"{name} {count:,}"
                for name, count in sorted(counter.items(), key=lambda it: (-it[1], it[0]))
            )
            return f"{label}: {items or 'none'}"

        ledger = self.ledger
        lines = [
            f"seed {self.seed}, {self.duration:.0f} s",
            line("operations", ledger.operations),
            line(f"{sum(ledger.faults.values())} faults", ledger.faults),
            line("gaps", ledger.gaps),
            line("uncertain", ledger.uncertain),
        ]
        if not ledger.problems:
            sessions, batches = self.last_counts["sessions"], self.last_counts["batches"]
            lines.append(
                f"the node saw {sessions['opened']:,} sessions, "
                f"ended: {sessions['ended']}, batches: {batches}"
            )
            between = ", ".join(f"{sample >> 10:,}" for sample in self.memory)
            lines.append(
                f"memory: {self.memory_warm >> 10:,} KiB when warm, "
                f"{self.memory_end >> 10:,} KiB at the end; between: {between}"
            )
        return "\n".join(lines)
