"""Replies arrive and memory stays bounded when the node floods the client or stops reading."""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import ClockTick, DeadlineError, Rows
from nervix_ffi.enums import EventKind
from nervix_ffi.testing import LoopbackNode
from tests.conformance.wire import reader
from tests.conformance.wire.writer import cell, encoded, rows_frame, server_frame
from tests.faults.processes import MAX_LATENCY_S, interrupt
from tests.support import (
    DOMAIN,
    STRESS_SEED,
    TIMEOUT_S,
    connect,
    counts,
    endpoints,
    expect_line,
    finish,
    is_gap,
    next_event,
    reading,
    row_ids,
    wait,
)
from tests.support.programs import program, start_python

pytestmark = pytest.mark.usefixtures("generated")

MIB = 1 << 20

#: Limits on unread data, per subscription and per session.
SUBSCRIPTION_BYTES, SESSION_BYTES = 32 * MIB, 64 * MIB
#: Receive buffers: the window, a frame's chunks and assembled copy, and its cell index.
RECEIVE_BUFFER_BYTES = 2 * MIB + 2 * 4 * MIB + 2 * 4 * MIB
#: Memory retained by the allocators.
SLACK_BYTES = 32 * MIB
#: Each of eight waiting threads may decode a full log of notices at the same time.
LOG_BYTES = 8 * 5 * MIB

GRAPH = (
    endpoints.GRAPH
    + """
USE lab;
CREATE SCHEMA reading (id U32, value I64 OPTIONAL, note STRING);
CREATE RELAY readings SCHEMA reading UNBRANCHED;
CREATE PACED DOMAIN beat WITH PERIOD 1s SKEW 1s;
USE beat;
START;
"""
)


@pytest.fixture
def node() -> Iterator[LoopbackNode]:
    """A node whose clocks tick only in a flood."""
    with LoopbackNode(load=GRAPH, options=["--frozen-time"]) as loopback:
        yield loopback


@contextmanager
def growth_below(bound: int, label: str) -> Iterator[None]:
    """Assert that peak RSS grows by less than `bound` bytes within the block."""

    def status(name: str) -> int:
        lines = Path("/proc/self/status").read_text(encoding="ascii").splitlines()
        return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(name))

    Path("/proc/self/clear_refs").write_text("5", encoding="ascii")  # Reset the peak.
    before = status("VmRSS")
    yield
    growth = status("VmHWM") - before
    print(f"{label}: {growth / MIB:.1f} MiB of {bound / MIB:.0f}")
    assert growth < bound


def latest_session_id(node: LoopbackNode) -> int:
    number: int = counts(node)["sessions"]["list"][-1]["id"]
    return number


@contextmanager
def flood(
    node: LoopbackNode, frames: list[bytes], session: int | None = None, **options: Any
) -> Iterator[dict[str, Any]]:
    """Flood a session during the block. The yielded dict receives the totals on exit."""
    number = latest_session_id(node) if session is None else session
    node.control(
        "flood_frames", session=number, frames=[encoded(frame) for frame in frames], **options
    )
    sent: dict[str, Any] = {}
    yield sent
    sent.update(node.control("flood_end", session=number))


def sized_frame(subscription: nervix_ffi.Subscription, size: int) -> bytes:
    """Build a single-row frame of about `size` bytes."""
    assert subscription.generation is not None
    row = [
        cell("U32Cell", value=1),
        cell("NullCell"),
        cell("StringCell", value="x" * max(1, size - 256)),
    ]
    return rows_frame(subscription.name, subscription.generation, [row])


def handle(name: str, generation: int) -> tuple[str, dict[str, Any]]:
    return ("SubscriptionHandle", {"name": name, "generation": generation})


def lost_frame(name: str, generation: int, rows: int) -> bytes:
    return server_frame(
        (
            "SubscriptionDeliveryLost",
            {"subscription": handle(name, generation), "dropped_rows": rows},
        )
    )


def skipped_frame(name: str, generation: int, rows: int, message: str = "no time") -> bytes:
    fields = {
        "subscription": handle(name, generation),
        "cause": 1,
        "skipped_rows": rows,
        "message": message,
    }
    return server_frame(("SubscriptionRowsSkipped", fields))


def ended_frame(name: str, generation: int) -> bytes:
    return server_frame(
        (
            "SubscriptionEnded",
            {"subscription": handle(name, generation), "reason": 1, "message": "changed"},
        )
    )


def unmatched_frames() -> list[bytes]:
    """Build valid frames that refer to unknown subscriptions, producers, clocks and requests."""
    frames = []
    for number in range(300):
        unknown = 1_000_000 + number
        frames += [
            lost_frame(f"unknown{number}", unknown, 1),
            skipped_frame(f"unknown{number}", unknown, 1),
            ended_frame(f"unknown{number}", unknown),
            rows_frame(f"unknown{number}", unknown, [[cell("U32Cell", value=1)]]),
            server_frame(
                ("ProducerAdmissionChanged", {"producer": unknown, "admission": number % 2})
            ),
            server_frame(("ProducerEnded", {"producer": unknown, "reason": 0, "message": "gone"})),
            server_frame(
                ("DomainClockTicked", {"domain": f"d{number}", "generation": 1, "tick_id": unknown})
            ),
            server_frame(("DomainClockAttachmentEnded", {"domain": f"d{number}", "reason": 0})),
            server_frame(
                ("Reply", {"request_id": unknown, "body": ("RequestCancelled", {"stage": 0})})
            ),
            server_frame(("ServerNotice", {"level": 0, "message": f"notice {number}" * 100})),
            server_frame(("DomainsObserved", {"domains": []})),
        ]
        # Leaders that do not exist, a few of which are remembered (D-3).
        uri = f"http://{'long' * 60}-{number}:1"
        leader = (
            reader.named("NodeEndpoints", "LeaderEndpoints"),
            {"node": f"node-{number}", "grpc_uri": uri},
        )
        frames.append(
            server_frame(
                ("LeadershipObserved", {"leadership": ("LeaderIsRemote", {"leader": leader})})
            )
        )
    return frames


def run_in_threads(count: int, work: Callable[[int], None]) -> None:
    failures: list[BaseException] = []

    def run(index: int) -> None:
        try:
            work(index)
        except BaseException as error:
            failures.append(error)

    threads = [threading.Thread(target=run, args=(index,), daemon=True) for index in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(3 * TIMEOUT_S)  # For all of its calls.
        assert not thread.is_alive(), "a call did not return"
    for error in failures:
        raise error


def check_replies(session: nervix_ffi.Session, producer: nervix_ffi.Producer) -> None:
    """Check that eight threads each receive the replies to their own requests."""

    def work(index: int) -> None:
        for number in range(1 if STRESS_SEED is None else 2):
            name = f"made_{index}_{number}"
            assert session.execute(f"CREATE SCHEMA {name} (id U32);", timeout=TIMEOUT_S).completed
            assert name in (
                session.execute(f"SHOW CREATE SCHEMA {name};", timeout=TIMEOUT_S).message or ""
            )
            with pytest.raises(nervix_ffi.CommandFailed, match=f"missing_{index}_{number}"):
                session.execute(f"SHOW CREATE SCHEMA missing_{index}_{number};", timeout=TIMEOUT_S)
            assert session.suggest("CREATE ", timeout=TIMEOUT_S).items
            submission = producer.submit(endpoints.rows(index, number), timeout=TIMEOUT_S)
            assert submission.result(timeout=TIMEOUT_S).completed

    run_in_threads(8, work)


@pytest.mark.unix
@pytest.mark.rule("C-3", "C-7", "S-8", "K-3")
@pytest.mark.parametrize("size", [64, 64 << 10, 4 * MIB - 4096])
def test_replies_arrive_during_unread_flood(node: LoopbackNode, size: int) -> None:
    with connect(node) as session, session.subscribe("readings", name="s") as subscription:
        producer = session.open_producer("quick", endpoints.FIELDS, timeout=TIMEOUT_S)
        clock = session.attach_clock("beat", timeout=TIMEOUT_S)
        frame = sized_frame(subscription, size)
        with growth_below(
            SUBSCRIPTION_BYTES + RECEIVE_BUFFER_BYTES + SLACK_BYTES, f"frames of {size} bytes"
        ):
            with flood(node, [frame], tick="beat", generation=1, after=10) as sent:
                check_replies(session, producer)
                wait(node, frames={"in": {"UnsubscribeRequest": 1}})
            # This reply follows the flood, so all of the flood has arrived.
            assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
        assert is_gap(next_event(subscription), EventKind.CONSUMER_OVERFLOW)
        tick = clock.next(timeout=TIMEOUT_S)
        assert isinstance(tick, ClockTick)
        assert tick.id == 10 + sent["ticks"]
        for source in (subscription, clock):
            with pytest.raises(DeadlineError):
                source.next(timeout=0)
        assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.unix
@pytest.mark.rule("C-3", "C-7", "D-3", "K-2", "P-2", "S-3")
def test_unmatched_frames_use_bounded_memory(node: LoopbackNode) -> None:
    with connect(node) as session:
        producer = session.open_producer("quick", endpoints.FIELDS, timeout=TIMEOUT_S)
        frames = unmatched_frames()
        with (
            growth_below(RECEIVE_BUFFER_BYTES + LOG_BYTES + SLACK_BYTES, "unmatched frames"),
            flood(node, frames),
        ):
            check_replies(session, producer)
            wait(node, frames={"out": {"Injected": 2 * len(frames)}})
        with pytest.raises(DeadlineError):
            session.next_event(timeout=0)
        with pytest.raises(DeadlineError):
            session.next_clock_event(timeout=0)
        assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.unix
@pytest.mark.rule("C-7", "S-8")
def test_subscriptions_share_session_limit(node: LoopbackNode) -> None:
    with connect(node) as session:
        subscriptions = [session.subscribe("readings") for _ in range(12)]
        frames = [sized_frame(subscription, 64 << 10) for subscription in subscriptions]
        with (
            growth_below(
                SESSION_BYTES + RECEIVE_BUFFER_BYTES + SLACK_BYTES, "twelve subscriptions"
            ),
            flood(node, frames),
        ):
            wait(node, frames={"out": {"Injected": 7000}})
            assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
        for subscription in subscriptions:
            assert is_gap(next_event(subscription), EventKind.CONSUMER_OVERFLOW)
        for subscription in subscriptions:
            subscription.close()


@pytest.mark.rule("S-5", "S-8")
def test_loss_counts_add_up(node: LoopbackNode) -> None:
    """A slow reader gets every row and loss count in order, or an overflow gap."""
    with connect(node) as session, session.subscribe("readings", name="s") as subscription:
        assert subscription.generation is not None
        kinds = [
            lost_frame("s", subscription.generation, 3),
            skipped_frame("s", subscription.generation, 5),
            sized_frame(subscription, 300),
        ]
        node.control(
            "flood_frames",
            session=latest_session_id(node),
            frames=[encoded(frame) for frame in kinds],
            rounds=40,
        )
        wait(node, frames={"out": {"Injected": 120}})
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
        for _ in range(40):
            first, second, third = (next_event(subscription) for _ in kinds)
            assert is_gap(first, EventKind.DELIVERY_LOST)
            assert is_gap(second, EventKind.ROWS_SKIPPED)
            assert (first.count, second.count, row_ids(third)) == (3, 5, [1])
        with pytest.raises(DeadlineError):
            subscription.next(timeout=0)
        node.control(
            "flood_frames",
            session=latest_session_id(node),
            frames=[encoded(frame) for frame in kinds],
            rounds=20_000,
        )
        wait(node, frames={"out": {"Injected": 60_120}})
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
        overflow = next_event(subscription)
        assert is_gap(overflow, EventKind.CONSUMER_OVERFLOW)
        assert overflow.count == 9 * 20_000
        # The next read resubscribes.
        with pytest.raises(DeadlineError):
            subscription.next(timeout=0)
        wait(node, subscriptions=1, frames={"in": {"SubscribeRequest": 2}})
        node.publish("readings", [reading(9)], domain=DOMAIN)
        assert row_ids(next_event(subscription)) == [9]


@pytest.mark.unix
@pytest.mark.rule("C-7")
def test_flood_does_not_starve_other_sessions(node: LoopbackNode) -> None:
    """More sessions are flooded than the library has threads."""
    flooded = [connect(node) for _ in range(3)]
    numbers = [entry["id"] for entry in counts(node)["sessions"]["list"]]
    for number, other in zip(numbers, flooded):
        frame = sized_frame(other.subscribe("readings"), 64 << 10)
        node.control("flood_frames", session=number, frames=[encoded(frame)])
    with connect(node) as session:
        for _ in range(20):
            assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
        # close() does not block on the flood.
        for other in flooded:
            other.close()
        wait(node, sessions={"exactly": 1})
    assert counts(node)["sessions"]["ended"]["end_stream"] == 0
    threads = [
        task
        for task in Path("/proc/self/task").iterdir()
        if "nervix-client" in (task / "comm").read_text()
    ]
    assert len(threads) <= 2 + 8  # Two I/O threads, plus the DNS resolver pool.


@pytest.mark.unix
@pytest.mark.rule("C-7", "S-8")
def test_reading_flood_uses_bounded_memory(node: LoopbackNode) -> None:
    """The reader either keeps up or gets an overflow gap."""
    with connect(node) as session, session.subscribe("readings", name="s") as subscription:
        frame = sized_frame(subscription, 64 << 10)
        with (
            growth_below(
                SUBSCRIPTION_BYTES + RECEIVE_BUFFER_BYTES + SLACK_BYTES, "a host that reads"
            ),
            flood(node, [frame]),
        ):
            read = 0
            while read < 2000:
                event = next_event(subscription)
                if is_gap(event, EventKind.CONSUMER_OVERFLOW):
                    break
                assert isinstance(event, Rows)
                read += 1
        print(f"{read} events were read before the overflow")


# ---- a peer that stops reading


@pytest.fixture
def suspend_node(node: LoopbackNode) -> Iterator[Callable[[], None]]:
    """Yield a function that suspends the node's process until teardown."""
    yield lambda: os.kill(node.pid, signal.SIGSTOP)
    os.kill(node.pid, signal.SIGCONT)


@pytest.mark.timing
@pytest.mark.unix
@pytest.mark.rule("B-14", "P-4", "T-8")
def test_stalled_peer_applies_backpressure(
    node: LoopbackNode, suspend_node: Callable[[], None]
) -> None:
    ids = list(range(30_000))
    with connect(node) as session:
        producer = session.open_producer(
            "quick", endpoints.FIELDS, credit_bytes=16 * MIB, timeout=TIMEOUT_S
        )
        batch = producer.batch(endpoints.rows(*ids))
        size = len(batch.ipc)
        assert MIB // 2 < size < 2 * MIB
        capacity = min(producer.grant.batches, producer.grant.bytes // size)
        submitted: list[nervix_ffi.Submission] = []
        slowest = [0.0]
        suspend_node()

        def work(_: int) -> None:
            for _ in range(8):
                started_at = time.monotonic()
                try:
                    submitted.append(producer.submit(batch, timeout=0.2))
                except DeadlineError:
                    slowest[0] = max(slowest[0], time.monotonic() - started_at)

        # Each batch that has credit waits as a frame, and its bytes are kept for its outcome.
        with growth_below(2 * 16 * MIB + SLACK_BYTES, "batches for a stalled peer"):
            run_in_threads(8, work)
        assert 0 < slowest[0] < 0.2 + MAX_LATENCY_S
        assert len(submitted) == capacity
        with pytest.raises(DeadlineError):
            session.execute("SHOW CLUSTER STATUS;", timeout=0.2)
        os.kill(node.pid, signal.SIGCONT)
        assert all(submission.result(timeout=TIMEOUT_S).completed for submission in submitted)
        # Calls that timed out submitted nothing.
        assert counts(node)["batches"]["received"] == capacity
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed


@pytest.mark.timing
@pytest.mark.unix
@pytest.mark.rule("B-14")
def test_interrupt_submit_to_stalled_peer(
    node: LoopbackNode, suspend_node: Callable[[], None]
) -> None:
    process = start_python(program("faults/interrupt_submit"), node.uri)
    assert process.stdin is not None
    expect_line(process, "READY")
    suspend_node()
    process.stdin.write("\n")
    process.stdin.flush()
    interrupt(process, "submit")
    os.kill(node.pid, signal.SIGCONT)
    process.stdin.write("\n")
    assert finish(process) == ("True\n", "")
    assert process.returncode == 0
