"""Record operations and outcomes, and detect violations of the client's guarantees.

Records are dropped once checked, so memory use does not depend on the duration.
"""

from __future__ import annotations

import threading
from collections import Counter, OrderedDict
from collections.abc import Hashable, Sequence
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

MAX_PROBLEMS = 20


class Recent(Generic[K, V]):
    """A mapping that keeps the newest entries."""

    def __init__(self, capacity: int) -> None:
        self._entries: OrderedDict[K, V] = OrderedDict()
        self._capacity = capacity

    def __contains__(self, key: K) -> bool:
        return key in self._entries

    def get(self, key: K) -> V | None:
        return self._entries.get(key)

    def put(self, key: K, value: V) -> None:
        self._entries[key] = value
        if len(self._entries) > self._capacity:
            self._entries.popitem(last=False)

    def drop(self, key: K) -> None:
        self._entries.pop(key, None)


class Ledger:
    """The records of one run. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.operations: Counter[str] = Counter()
        self.faults: Counter[str] = Counter()
        self.gaps: Counter[str] = Counter()
        self.uncertain: Counter[str] = Counter()
        self.problems: list[str] = []
        #: References of commands that may have happened and have no outcome yet.
        self._open: set[str] = set()
        #: Expected execution count per reference, for the next audit.
        self._executed: dict[str, int] = {}
        #: Expected count of applied statements per append.
        self._applied: dict[str, int] = {}
        self._due_executed: dict[str, int] = {}
        self._due_applied: dict[str, int] = {}
        #: The delivery in which each row was seen.
        self._row_delivery: Recent[int, bytes] = Recent(40_000)
        self._delivery_rows: Recent[bytes, tuple[int, ...]] = Recent(8_000)
        #: Rows of batches that were reported to have had no effect.
        self._never: Recent[int, str] = Recent(20_000)
        self._perhaps_settled: Recent[bytes, None] = Recent(8_000)
        #: The attempt of each delivery that was confirmed.
        self._settled: Recent[bytes, bytes] = Recent(8_000)

    def count(self, operation: str, times: int = 1) -> None:
        with self._lock:
            self.operations[operation] += times

    def fault(self, name: str) -> None:
        with self._lock:
            self.faults[name] += 1

    def gap(self, name: str) -> None:
        with self._lock:
            self.gaps[name] += 1

    def fail(self, problem: str) -> None:
        with self._lock:
            self._fail(problem)

    def _fail(self, problem: str) -> None:
        if len(self.problems) < MAX_PROBLEMS:
            self.problems.append(problem)

    # ---- commands

    def mark_uncertain(self, reference: str, kind: str) -> None:
        """A call ended without the command's outcome."""
        with self._lock:
            self.uncertain[kind] += 1
            self._open.add(reference)

    def mark_resolved(self, reference: str) -> None:
        """The command's outcome is known."""
        with self._lock:
            if reference in self._open:
                self._open.discard(reference)
                self.uncertain["recovered"] += 1

    def expect_executed(self, reference: str | None, times: int = 1) -> None:
        if reference is None:
            self.fail("an outcome of the server has no reference")
            return
        with self._lock:
            self._executed[reference] = times

    def expect_applied(self, reference: str, times: int) -> None:
        with self._lock:
            self._applied[reference] = times

    def audit(self, executed: dict[str, int], applied: dict[str, int]) -> None:
        """Compare the node's counters with the snapshot from ``begin_audit``."""
        with self._lock:
            self._compare("executed", self._due_executed, executed)
            self._compare("applied", self._due_applied, applied)

    def _compare(self, verb: str, expected: dict[str, int], actual: dict[str, int]) -> None:
        for reference, times in expected.items():
            if actual.get(reference, 0) != times:
                self._fail(
                    f"command {reference} was {verb} {actual.get(reference, 0)} times, not {times}"
                )

    def begin_audit(self) -> set[str]:
        """Snapshot the expectations for the next ``audit`` and return their references."""
        with self._lock:
            self._due_executed, self._executed = self._executed, {}
            self._due_applied, self._applied = self._applied, {}
            return self._due_executed.keys() | self._due_applied.keys()

    def left_uncertain(self) -> list[str]:
        with self._lock:
            return sorted(self._open)

    # ---- batches

    def expect_undelivered(self, rows: Sequence[int], reason: str) -> None:
        """Record that these rows must never be delivered."""
        with self._lock:
            for row in rows:
                if row in self._row_delivery:
                    self._fail(f"row {row} was delivered, but its batch had no effect: {reason}")
                self._never.put(row, reason)

    def delivered(self, identity: bytes, rows: tuple[int, ...]) -> bool:
        """Record a delivery. Return True if it is stale because another attempt was settled."""
        with self._lock:
            self.operations["delivery"] += 1
            before = self._delivery_rows.get(identity)
            if before is not None and before != rows:
                self._fail(f"delivery {identity.hex()} changed from {before} to {rows}")
            self._delivery_rows.put(identity, rows)
            for row in rows:
                reason = self._never.get(row)
                if reason is not None:
                    self._fail(f"row {row} was delivered, but its batch had no effect: {reason}")
                other = self._row_delivery.get(row)
                if other is not None and other != identity:
                    self._fail(
                        f"row {row} is in two deliveries, {other.hex()} and {identity.hex()}"
                    )
                self._row_delivery.put(row, identity)
            return identity in self._settled

    def settling(self, identity: bytes) -> bool:
        """Record a settlement attempt and return whether there was an earlier one."""
        with self._lock:
            before = identity in self._perhaps_settled
            self._perhaps_settled.put(identity, None)
            return before

    def not_settled(self, identity: bytes) -> None:
        """The acknowledgement was never sent."""
        with self._lock:
            self._perhaps_settled.drop(identity)

    def settled(self, identity: bytes, reference: bytes) -> None:
        """Record a confirmed acknowledgement or rejection."""
        with self._lock:
            before = self._settled.get(identity)
            if before is not None and before != reference:
                self._fail(f"delivery {identity.hex()} was settled twice")
            self._settled.put(identity, reference)

    def completed(self, rows: Sequence[int]) -> None:
        """A batch completed, so each of its rows was acknowledged."""
        with self._lock:
            for row in rows:
                identity = self._row_delivery.get(row)
                if identity is None:
                    self._fail(f"row {row} completed without being delivered")
                elif identity not in self._perhaps_settled:
                    self._fail(f"row {row} completed without an ack of delivery {identity.hex()}")
                self._row_delivery.drop(row)
