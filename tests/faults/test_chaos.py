"""Under seeded random faults, commands execute once, calls return and gaps are reported."""

from __future__ import annotations

import random
import threading
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import Rows
from nervix_ffi.testing import LoopbackNode
from tests.support import GRAPH, TIMEOUT_S, BackgroundCall, connect, counts, publish, seeds, wait

STEPS = 60

HOW = ["close", "abort", "reset", "goaway", "status"]


def inject_fault(node: LoopbackNode, rng: random.Random, nodes: list[str]) -> None:
    """Inject or arm one random fault."""
    kind = rng.choice(
        [
            "CommandOutcome",
            "SubscribeOutcome",
            "SubscriptionRows",
            "LeadershipObserved",
            "DomainsObserved",
        ]
    )
    direction, when = rng.choice(["in", "out"]), rng.choice(["before", "after"])
    faults: list[tuple[str, dict[str, Any]]] = [
        ("cut", {"how": rng.choice(HOW)}),
        (
            "cut",
            {
                "how": rng.choice(HOW),
                "direction": direction,
                "when": when,
                "nth": rng.randint(1, 4),
            },
        ),
        (
            "corrupt",
            {
                "what": rng.choice(
                    ["identifier", "truncated", "union_tag", "required", "oversize"]
                ),
                "kind": kind,
            },
        ),
        ("parts", {"bytes": rng.randint(1, 40), "notices": True, "count": 3}),
        (
            "parts",
            {"bad": rng.choice(["offset_gap", "other_total", "malformed", "other_request"])},
        ),
        (
            "reject",
            {
                "reason": rng.choice(["TooManyRequestsInFlight", "ServerBusy"]),
                "count": rng.randint(1, 3),
            },
        ),
        ("refuse_subscribe", {"count": rng.randint(1, 2)}),
        ("disposition", {"disposition": "OutcomeUnknown", "execute": rng.random() < 0.5}),
        ("wrong_reference", {}),
        ("auth", {"answer": "unavailable", "count": rng.randint(1, 3)}),
        ("delay", {"millis": rng.randint(1, 30), "when": rng.choice(["before", "after"])}),
        ("end", {"reason": rng.choice(["ServerShuttingDown", "ProtocolViolated"])}),
        ("leader", {"leader": rng.choice(nodes)}),
    ]
    action, body = rng.choice(faults)
    node.control(action, **body)


def follow(subscription: nervix_ffi.Subscription, last: int, stopped: threading.Event) -> list[int]:
    """Read up to row `last`, checking that rows are consecutive unless a gap was reported."""
    seen: list[int] = []
    gap = True
    while not seen or seen[-1] != last:
        event = subscription.next(timeout=TIMEOUT_S)
        if not isinstance(event, Rows):
            assert not isinstance(event, nervix_ffi.SubscriptionEnded)
            gap = True
            continue
        for number in event.column("id").to_list():
            assert isinstance(number, int)
            assert gap or number == seen[-1] + 1, f"{number} follows {seen[-1]} without a gap"
            assert not seen or number > seen[-1]
            seen.append(number)
            gap = False
    stopped.set()
    return seen


@pytest.mark.rule("E-2", "E-3", "S-5", "S-7", "D-6", "F-8", "SM-2", "SM-4", "N-1")
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("seed", seeds(sample=3, stress=100))
def test_random_faults(seed: int, nodes: int) -> None:
    rng = random.Random(seed)
    with LoopbackNode(nodes, load=GRAPH) as node:
        names = list(node.nodes)
        with connect(node, node.uris) as session:
            subscription = session.subscribe("readings", name="kept")
            stopped = threading.Event()
            reader = BackgroundCall(lambda: follow(subscription, STEPS, stopped))
            references = []
            for step in range(STEPS):
                inject_fault(node, rng, names)
                publish(node, step)
                outcome = session.execute(f"CREATE SCHEMA made{step} (id U32);", timeout=TIMEOUT_S)
                assert outcome.completed
                references.append(outcome.reference)
            node.control("clear")
            # Republish the last row until it is read, since the client may be reconnecting.
            while not stopped.wait(0.05):
                wait(node, subscriptions=1)
                publish(node, STEPS)
            assert reader.result()[-1] == STEPS
        stats = counts(node)
        assert [stats["executed"][reference] for reference in references] == [1] * STEPS
        assert stats["sessions"]["ended"]["end_stream"] == 0
