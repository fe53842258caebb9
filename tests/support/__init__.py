"""Shared test helpers: a small graph, and shortcuts for driving a node and reading events."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Generic, TypeVar

import pytest

import nervix_ffi
from nervix_ffi._data.batch import to_batch
from nervix_ffi._data.schema import batch_schema
from nervix_ffi._native.call import Call
from nervix_ffi._native.deadline import _clock
from nervix_ffi.enums import ClockEventKind, EventKind
from nervix_ffi.testing import LoopbackNode

#: Upper bound for any wait. Only a failing test reaches it.
TIMEOUT_S = 30.0

#: A `request_timeout` and a `retry_timeout` for tests that let them expire. They leave room for a
#: busy machine and for a second of reconnect backoff.
REQUEST_TIMEOUT_S, RETRY_TIMEOUT_S = 1.5, 4.0

#: The seed that tools/stress.py sets, or None in an ordinary run.
STRESS_SEED = int(os.environ["NERVIX_STRESS_SEED"]) if "NERVIX_STRESS_SEED" in os.environ else None

DOMAIN = "lab"

#: An unbranched and a branched relay in a running domain.
GRAPH = """
CREATE UNPACED DOMAIN lab;
USE lab;
CREATE SCHEMA reading (id U32, value I64 OPTIONAL, note STRING);
CREATE RELAY readings SCHEMA reading UNBRANCHED;
CREATE SCHEMA sited (id U32, site STRING, secret STRING SENSITIVE);
CREATE SCHEMA site_key (site STRING);
CREATE PARAMETRIZER by_site SCHEMA site_key TTL 10m;
CREATE RELAY sites SCHEMA sited BRANCHED BY by_site;
START;
"""

T = TypeVar("T")


def connect(
    node: LoopbackNode, uri: str | Sequence[str] | None = None, **options: Any
) -> nervix_ffi.Session:
    """Connect to the test domain."""
    options.setdefault("domain", DOMAIN)
    options.setdefault("timeout", TIMEOUT_S)
    return nervix_ffi.connect(uri or node.uri, **options)


def node_with(graph: str) -> Any:
    """Create a ``node`` fixture that loads `graph`."""

    @pytest.fixture(name="node")
    def node_fixture() -> Iterator[LoopbackNode]:
        with LoopbackNode(load=graph) as node:
            yield node

    return node_fixture


def seeds(sample: int, stress: int) -> range:
    """Return `sample` seeds in an ordinary run, or `stress` different ones in a stress run."""
    return (
        range(sample)
        if STRESS_SEED is None
        else range(sample + STRESS_SEED * stress, sample + (STRESS_SEED + 1) * stress)
    )


def reading(number: int, note: str = "") -> dict[str, Any]:
    """A row of `readings`."""
    return {"id": number, "value": None if number % 2 else number, "note": note}


def publish(node: LoopbackNode, *ids: int, relay: str = "readings") -> None:
    """Publish rows of `readings` as one batch."""
    node.publish(relay, [reading(number) for number in ids], domain=DOMAIN)


def flood(node: LoopbackNode, relay: str, data: Any, times: int, domain: str = DOMAIN) -> None:
    """Publish the same batch repeatedly, at the node's full speed."""
    action = f"publish?domain={domain}&relay={relay}"
    batch = to_batch(batch_schema(node._request("GET", action)["fields"]), data, False)
    node._request("POST", f"{action}&times={times}", batch.ipc)


def wait(node: LoopbackNode, **conditions: Any) -> dict[str, Any]:
    """Block until the node's counters meet all conditions."""
    return node.control("wait", timeout_ms=int(TIMEOUT_S * 1000), **conditions)


def eventually(condition: Callable[[], object], timeout: float = TIMEOUT_S) -> None:
    """Block until a condition holds that nothing announces."""
    deadline = time.monotonic() + timeout
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.002)


@contextmanager
def timeouts_paused(until: Callable[[], object] = lambda: True) -> Iterator[None]:
    """Stop the clock of timeouts until a call is pending and `until` holds.

    A short timeout then ends the wait that the test means, even if the machine stalls before it.
    """
    poll, pending, paused_at = Call.poll, threading.Event(), _clock.now()

    def watched_poll(call: Call) -> bool:
        if not (is_done := poll(call)):
            pending.set()
        return is_done

    def resume() -> None:
        try:
            eventually(lambda: pending.is_set() and until())
        finally:
            patch.undo()

    patch = pytest.MonkeyPatch()
    patch.setattr(Call, "poll", watched_poll)
    patch.setattr(_clock, "now", lambda: paused_at)
    resumed = BackgroundCall(resume)
    try:
        yield
    finally:
        resumed.result()


@contextmanager
def interrupting_thread_checks() -> Iterator[None]:
    """Raise KeyboardInterrupt where it corrupts ``Thread.is_alive``, before Python 3.13."""

    def interrupt(frame: Any, event: str, _: object) -> None:
        if event == "c_return" and frame.f_code.co_name == "_wait_for_tstate_lock":
            raise KeyboardInterrupt

    previous = sys.getprofile()
    sys.setprofile(interrupt)
    try:
        yield
    finally:
        sys.setprofile(previous)


def wait_for_restore(
    node: LoopbackNode, subscriptions: int = 1, replies: int | None = None
) -> None:
    """Wait until subscriptions are restored. `replies` is the total of subscribe replies."""
    wait(
        node,
        sessions={"exactly": 1},
        sessions_opened=2,
        subscriptions={"exactly": subscriptions},
        frames={"out": {"SubscribeOutcome": replies or 2 * subscriptions}},
    )


def counts(node: LoopbackNode) -> dict[str, Any]:
    counters: dict[str, Any] = node.counts()
    return counters


def count_requests(node: LoopbackNode, kind: str) -> int:
    """Count the requests of a kind that reached the node."""
    number: int = counts(node)["frames"]["in"].get(kind, 0)
    return number


def count_executions(node: LoopbackNode, reference: str | None) -> int:
    """Count how often the node executed the command with this reference."""
    number: int = counts(node)["executed"].get(reference, 0)
    return number


def was_refused(node: LoopbackNode) -> bool:
    """Whether a client has tried to connect during an outage."""
    return bool(counts(node)["connections"]["refused"])


def next_event(source: nervix_ffi.Subscription) -> nervix_ffi.Event:
    return source.next(timeout=TIMEOUT_S)


def is_gap(event: object, kind: EventKind | ClockEventKind) -> bool:
    return isinstance(event, (nervix_ffi.Gap, nervix_ffi.ClockGap)) and event.kind is kind


def row_ids(event: nervix_ffi.Event) -> list[Any]:
    """The `id` of every row of a Rows event."""
    assert isinstance(event, nervix_ffi.Rows), event
    return event.column("id").to_list()


def read_ids(source: nervix_ffi.Subscription, count: int) -> list[Any]:
    """Read the ids of `count` rows. Any event other than Rows fails the test."""
    ids: list[Any] = []
    while len(ids) < count:
        ids += row_ids(next_event(source))
    return ids


class BackgroundCall(Generic[T]):
    """Runs a call in a thread. `result` returns its value or raises its exception."""

    def __init__(self, call: Callable[[], T]) -> None:
        self._call = call
        self._value: T | None = None
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._value = self._call()
        except BaseException as error:
            self._error = error

    def is_running_after(self, seconds: float) -> bool:
        self._thread.join(seconds)
        return self._thread.is_alive()

    def result(self) -> T:
        self._thread.join(TIMEOUT_S)
        assert not self._thread.is_alive(), "the call did not return"
        if self._error is not None:
            raise self._error
        return self._value  # type: ignore[return-value]


def expect_line(process: subprocess.Popen[str], line: str) -> None:
    """Assert that the process prints `line` next."""
    assert process.stdout is not None
    actual = process.stdout.readline().rstrip("\n")
    if actual != line:
        _, errors = process.communicate(timeout=TIMEOUT_S)
        raise AssertionError(f"expected {line!r}, got {actual!r}\n{errors}")


def finish(process: subprocess.Popen[str]) -> tuple[str, str]:
    """Wait for exit and return the remaining (stdout, stderr)."""
    assert process.stdin is not None
    assert process.stdout is not None
    assert process.stderr is not None
    process.stdin.close()
    # communicate() would lose the data that readline() has buffered.
    pipes = [BackgroundCall(process.stdout.read), BackgroundCall(process.stderr.read)]
    output, errors = (pipe.result() for pipe in pipes)
    process.wait(TIMEOUT_S)
    process.stdout.close()
    process.stderr.close()
    return output, errors


def flatten(events: Iterable[nervix_ffi.Event]) -> list[Any]:
    """The ids of the rows of several Rows events."""
    return [number for event in events for number in row_ids(event)]


@contextmanager
def full_disk(after: int) -> Iterator[None]:
    """Simulate a full disk by limiting this process's files to ``after`` bytes."""
    import resource  # Unix only.

    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (after, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))
