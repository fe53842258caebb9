"""Events and sessions do not leak."""

from __future__ import annotations

import gc
from pathlib import Path

import pytest

from nervix_ffi import Rows
from nervix_ffi.enums import EventKind
from nervix_ffi.testing import LoopbackNode
from tests.stress.memory import SLACK, rss_bytes
from tests.support import (
    DOMAIN,
    GRAPH,
    STRESS_SEED,
    TIMEOUT_S,
    connect,
    eventually,
    flood,
    is_gap,
    reading,
)
from tests.support.programs import run_python

EVENTS = 40_000 if STRESS_SEED is None else 1_000_000
WARM = 1_000
#: Events published before they are read: fewer than the session keeps for one subscription (128).
ROUND = 100


def measure() -> tuple[int, int]:
    """Return the RSS after warm-up and at the end."""
    rows = [reading(number, "x" * 20) for number in range(4)]
    with (
        LoopbackNode(load=GRAPH) as node,
        connect(node) as session,
        session.subscribe("readings") as subscription,
    ):

        def read(count: int) -> None:
            for _ in range(count // ROUND):
                flood(node, "readings", rows, ROUND)
                for turn in range(ROUND):
                    event = subscription.next(timeout=TIMEOUT_S)
                    assert isinstance(event, Rows), event
                    use(event, turn)

        read(WARM)
        gc.collect()
        before = rss_bytes()
        read(EVENTS - WARM)
        gc.collect()
        return before, rss_bytes()


@pytest.mark.unix
@pytest.mark.rule("B-2", "B-3", "S-8")
@pytest.mark.skipif(
    not Path("/proc/self/status").exists(), reason="reads the memory in use from /proc"
)
def test_events_do_not_leak() -> None:
    """Use a subprocess, so that other tests do not affect the measurement."""
    result = run_python("-m", "tests.stress.test_memory")
    assert result.returncode == 0, result.stderr
    before, after = (int(number) for number in result.stdout.split())
    print(f"{before >> 10} KiB after {WARM} events, {after >> 10} KiB after {EVENTS}")
    assert after - before < SLACK


def use(event: Rows, turn: int) -> None:
    """Read an event through a different accessor on each turn."""
    if turn % 8 == 0:
        assert event.to_arrow().num_rows == 4
    elif turn % 8 == 1:
        assert len(event.rows()) == 4
    elif turn % 8 == 2:
        assert event.column("note").to_list() == ["x" * 20] * 4
    elif turn % 8 == 3:
        assert bytes(event.frame[4:8]) in (b"NXSM", b"NXEL")


@pytest.mark.unix
@pytest.mark.rule("B-2")
@pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="counts descriptors in /proc")
def test_sessions_do_not_leak_descriptors_or_threads() -> None:
    with LoopbackNode(load=GRAPH) as node:

        def open_and_end(turn: int) -> None:
            session = connect(node)
            subscription = session.subscribe("readings")
            if turn % 3 == 0:
                node.control("cut", how="abort")
                assert is_gap(subscription.next(timeout=TIMEOUT_S), EventKind.INTERRUPTED)
            if turn % 2:
                session.close()
            del session, subscription
            gc.collect()
            node.control(
                "wait", sessions={"exactly": 0}, connections={"exactly": 0}, timeout_ms=30_000
            )

        for turn in range(3):
            open_and_end(turn)
        before = descriptors(), threads()
        for turn in range(30):
            open_and_end(turn)
        # A session's thread releases its descriptors after the node has seen the connection end.
        eventually(lambda: descriptors() <= before[0] and threads() <= before[1])


def descriptors() -> int:
    return len(list(Path("/proc/self/fd").iterdir()))


def threads() -> int:
    """Count threads, including native ones."""
    return len(list(Path("/proc/self/task").iterdir()))


def test_objects_are_freed_in_every_order() -> None:
    with LoopbackNode(load=GRAPH) as node:
        for backwards in (False, True):
            session = connect(node)
            execution = session.prepare("SHOW CLUSTER STATUS;")
            subscription = session.subscribe("readings")
            node.publish("readings", [reading(1, "note")], domain=DOMAIN)
            event = subscription.next(timeout=TIMEOUT_S)
            assert isinstance(event, Rows)
            view = event.frame
            column = event.column("id")
            batch = event.to_arrow()
            alive = [session, execution, subscription, event, view, column, batch]
            del session, execution, subscription, event, view, column, batch
            if backwards:
                alive.reverse()
            while alive:
                alive.pop(0)
                gc.collect()
                check(alive)


def check(alive: list[object]) -> None:
    """Check that the remaining objects are still readable."""
    for obj in alive:
        if isinstance(obj, memoryview):
            assert bytes(obj) == b"note" or bytes(obj[4:8]) in (b"NXSM", b"NXEL")
        elif isinstance(obj, Rows):
            assert obj.rows()[0]["note"] == "note"


if __name__ == "__main__":
    print(*measure())
