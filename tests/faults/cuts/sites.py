"""Locate frames in the node's trace and arm faults at them."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

from nervix_ffi.testing import LoopbackNode

#: The number of ticks is not deterministic.
RELEASES = (
    "UnsubscribeRequest",
    "UnsubscribeOutcome",
    "DetachDomainClockRequest",
    "DomainClockDetachOutcome",
)
TICK = "DomainClockTicked"

#: Ways to end a connection or stream other than an abort.
OTHER_WAYS: list[dict[str, Any]] = [
    {"how": "close"},
    {"how": "goaway"},
    {"how": "reset", "code": 8},
    {"how": "status", "code": 14},
]


@dataclass(frozen=True)
class FaultSite:
    """The point before or after the ``nth`` frame of a kind. Directions are the node's."""

    direction: str
    kind: str
    nth: int
    when: str

    def __str__(self) -> str:
        return f"{self.when} {self.direction}:{self.kind}#{self.nth}"


@dataclass(frozen=True)
class Fault:
    """A disconnect or leader change. With ``outage``, reconnects are refused for a while."""

    site: FaultSite
    how: str = "abort"
    code: int | None = None
    leader: str | None = None
    outage: bool = False

    def __str__(self) -> str:
        action = (
            f"leader to {self.leader}"
            if self.leader
            else self.how + (" with outage" if self.outage else "")
        )
        return f"{action} {self.site}"

    def arm(self, node: LoopbackNode) -> None:
        site = self.site
        where: dict[str, Any] = {
            "direction": site.direction,
            "kind": site.kind,
            "nth": site.nth,
            "when": site.when,
        }
        if self.leader is not None:
            node.control("leader", leader=self.leader, **where)
        else:
            code = {} if self.code is None else {"code": self.code}
            node.control("cut", how=self.how, **code, **where)


class Trace:
    """The node's trace since this object was created."""

    def __init__(self, node: LoopbackNode) -> None:
        self._node = node
        self._next = self._read(2**62)["next"]
        self.entries: list[dict[str, Any]] = []

    def _read(self, since: int) -> dict[str, Any]:
        return self._node.trace(since)

    def poll(self) -> list[dict[str, Any]]:
        """Return the entries added since the last call."""
        answer = self._read(self._next)
        self._next = answer["next"]
        new: list[dict[str, Any]] = answer["entries"]
        self.entries += new
        return new


def frames(entries: Iterable[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    return (entry for entry in entries if entry["what"] == "frame")


def faults(entries: Iterable[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    return (entry for entry in entries if entry["what"] in ("cut", "leader"))


def count_frames(entries: Iterable[dict[str, Any]]) -> Counter[tuple[str, str]]:
    """Count the frames that every run has, by direction and kind.

    Ticks vary. So do the releases on a connection that the session has left, which may close first.
    """
    counted = [entry for entry in frames(entries) if entry["kind"] != TICK]
    last_session = max((entry["session"] for entry in counted), default=None)
    return Counter(
        (entry["direction"], entry["kind"])
        for entry in counted
        if entry["session"] == last_session or entry["kind"] not in RELEASES
    )


def sites(counted: Counter[tuple[str, str]]) -> list[FaultSite]:
    """Return the sites before and after every frame."""
    return [
        FaultSite(direction, kind, nth, when)
        for (direction, kind), total in sorted(counted.items())
        for nth in range(1, total + 1)
        for when in ("before", "after")
    ]


def cuts(sites: Iterable[FaultSite]) -> list[Fault]:
    return [Fault(site) for site in sites]


def leader_changes(sites: Iterable[FaultSite], leader: str) -> list[Fault]:
    return [Fault(site, leader=leader) for site in sites]


def next_sites(entries: list[dict[str, Any]], first: FaultSite, within: int) -> list[FaultSite]:
    """Return the sites of up to ``within`` frames after the first fault."""
    counted: Counter[tuple[str, str]] = Counter()
    sites: list[FaultSite] = []
    seen = False
    for entry in entries:
        if entry["what"] in ("cut", "leader"):
            seen = True
            # A frame suppressed by a cut is not traced, but still counts.
            counted[entry["direction"], entry["kind"]] += (
                entry["what"] == "cut" and entry["when"] == "before"
            )
        elif entry["what"] == "frame":
            way = entry["direction"], entry["kind"]
            counted[way] += 1
            if seen and entry["kind"] != TICK:
                sites += [FaultSite(*way, counted[way], when) for when in ("before", "after")]
    return sites[: 2 * within]


def with_random_close(faults: Iterable[Fault], rng: random.Random) -> list[Fault]:
    return [replace(fault, **rng.choice(OTHER_WAYS)) for fault in faults]


def with_outage(faults: Iterable[Fault]) -> list[Fault]:
    return [replace(fault, outage=True) for fault in faults]
