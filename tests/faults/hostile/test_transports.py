"""Every transport failure against every kind of blocked call. A proxy injects the failures."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from enum import Enum, auto
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

import pytest

import nervix_ffi
from nervix_ffi import ClockChanged, ClockTick
from nervix_ffi.enums import ClockEventKind, EventKind, Origin, Settlement, SubmissionUncertainty
from nervix_ffi.testing import LoopbackNode
from tests.faults.certificates import CertificateAuthority
from tests.faults.cuts.host import graph
from tests.faults.cuts.invariants import wait_until_idle
from tests.stress.soak.residue import ResourceUsage, find_leaks
from tests.support import (
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_executions,
    expect_line,
    finish,
    is_gap,
    row_ids,
    wait,
)
from tests.support.endpoints import FIELDS, execute, ids
from tests.support.programs import program, start_python
from tests.support.proxy import (
    ANY_STREAM,
    FIN,
    NO_STREAM,
    RST,
    STREAM,
    TO_CLIENT,
    FaultPlan,
    Proxy,
    ProxyConnection,
    go_away,
    headers,
    reset_stream,
)

pytestmark = pytest.mark.rule("C-4", "D-4", "D-6", "F-8", "T-8", "SM-1", "SM-2")

#: Request timeout for the tests with a silent server.
SHORT_TIMEOUT_S = 1.0


class Effect(Enum):
    """The effect of a transport failure on the session."""

    NOTHING = auto()
    LOST = auto()
    #: The session is lost, and requests in flight are not retried automatically (T-6).
    NO_RETRY = auto()
    #: The session cannot reconnect (T-5).
    REFUSED = auto()


T = TypeVar("T")

Action = Callable[[ProxyConnection], None]


def inject(data: bytes, *, last: bool = False) -> Action:
    """Inject bytes towards the client. With ``last``, forward nothing afterwards."""
    return lambda line: line.inject_and_mute(data) if last else line.inject(data)


def inject_and_close(data: bytes, how: str) -> Action:

    def act(line: ProxyConnection) -> None:
        line.inject(data)
        line.end(how)

    return act


def close(line: ProxyConnection) -> None:
    line.end(FIN)


def abort(line: ProxyConnection) -> None:
    line.end(RST)


def status(code: int) -> bytes:
    """Build trailers with a gRPC status."""
    return headers(grpc_status=str(code), grpc_message="so be it")


def answer(http: int, **fields: str) -> bytes:
    """Build a trailers-only response."""
    return headers(status=str(http), content_type="application/grpc", **fields)


GARBAGE = bytes(range(256)) * 4


@dataclass(frozen=True)
class TransportFault:
    """A fault on the open connection, and in ``then`` on the following ones."""

    act: Action
    end: Effect = Effect.LOST
    then: tuple[Action, ...] = ()
    #: The next connection reaches a TLS server instead of a plaintext one, or vice versa.
    tls_mismatch: bool = False
    #: Only a timeout can detect the failure.
    silent: bool = False
    #: Use TLS, which rules out injecting valid frames.
    secure: bool = False


FAULTS = {
    "close": TransportFault(close),
    "abort": TransportFault(abort),
    "silence": TransportFault(ProxyConnection.mute, silent=True),
    "half a frame and close": TransportFault(inject_and_close(b"\0\0\x40\0\0\0\0\0\x01half", FIN)),
    "garbage": TransportFault(inject(GARBAGE, last=True)),
    "GOAWAY excluding stream": TransportFault(inject(go_away(NO_STREAM, 0), last=True)),
    "GOAWAY excluding stream and close": TransportFault(
        inject_and_close(go_away(NO_STREAM, 0), FIN)
    ),
    "GOAWAY excluding stream, code 11": TransportFault(inject(go_away(NO_STREAM, 11), last=True)),
    "GOAWAY including stream": TransportFault(inject(go_away(STREAM, 0)), Effect.NOTHING),
    "GOAWAY including stream, code 2": TransportFault(inject(go_away(STREAM, 2)), Effect.NOTHING),
    "a graceful GOAWAY": TransportFault(
        inject(go_away(ANY_STREAM, 0) + go_away(STREAM, 0)), Effect.NOTHING
    ),
    "GOAWAY including stream and close": TransportFault(inject_and_close(go_away(STREAM, 0), FIN)),
    **{
        f"RST_STREAM {code}": TransportFault(inject(reset_stream(code), last=True))
        for code in (0, 2, 7, 8, 11)
    },
    **{
        f"grpc-status {code}": TransportFault(inject(status(code), last=True))
        for code in (0, 1, 8, 14)
    },
    **{
        f"grpc-status {code}": TransportFault(inject(status(code), last=True), Effect.NO_RETRY)
        for code in (11, 13)
    },
    "grpc-status 16": TransportFault(inject(status(16), last=True), Effect.REFUSED),
    "HTTP 503 in the middle": TransportFault(inject(answer(503), last=True)),
    "HTTP 503 on reconnect": TransportFault(close, then=(inject(answer(503), last=True),)),
    "grpc-status 14 on two reconnects": TransportFault(
        abort, then=(inject(answer(200, grpc_status="14"), last=True),) * 2
    ),
    "grpc-status 13 on reconnect": TransportFault(
        close, then=(inject(answer(200, grpc_status="13"), last=True),)
    ),
    "grpc-status 16 on reconnect": TransportFault(
        close, Effect.REFUSED, (inject(answer(200, grpc_status="16"), last=True),)
    ),
    "HTTP 401 on reconnect": TransportFault(
        abort, Effect.REFUSED, (inject(answer(401), last=True),)
    ),
    "garbage on reconnect": TransportFault(close, then=(inject(GARBAGE, last=True),)),
    "GOAWAY on reconnect": TransportFault(abort, then=(inject(go_away(NO_STREAM, 0), last=True),)),
    "TLS: close": TransportFault(close, secure=True),
    "TLS: abort": TransportFault(abort, secure=True),
    "TLS: silence": TransportFault(ProxyConnection.mute, silent=True, secure=True),
    "TLS: garbage": TransportFault(inject(GARBAGE, last=True), secure=True),
    "TLS: forged record": TransportFault(
        inject(b"\x17\x03\x03\0\x40" + bytes(64), last=True), secure=True
    ),
    "TLS: garbage on reconnect": TransportFault(
        abort, then=(inject(GARBAGE, last=True),), secure=True
    ),
    "plaintext instead of TLS": TransportFault(close, tls_mismatch=True, secure=True),
    "TLS instead of plaintext": TransportFault(abort, tls_mismatch=True),
}


# ---- fixtures


class Server:
    """A node with frozen time behind a proxy."""

    def __init__(self, **tls: Path) -> None:
        self.trust = {"ca_file": tls.pop("ca_file")} if tls else {}
        self.node = LoopbackNode(options=["--frozen-time"], **tls)  # type: ignore[arg-type]
        self.proxy = Proxy(self.node.uri)

    def __enter__(self) -> Server:
        return self

    def __exit__(self, *_: object) -> None:
        self.proxy.__exit__(None, None, None)
        self.node.stop()


class Servers:
    """A plaintext server and a TLS server."""

    def __init__(self, plain: Server, secure: Server) -> None:
        self.plain, self._secure = plain, secure

    def pair(self, secure: bool) -> tuple[Server, Server]:
        """Return the requested server, then the other."""
        return (self._secure, self.plain) if secure else (self.plain, self._secure)


@pytest.fixture(scope="module")
def server_pool(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[Servers]]:
    """Yield servers for each waiter, and check for leaks at teardown."""
    authority = CertificateAuthority(tmp_path_factory.mktemp("tls") / "ours")
    chain, key = authority.issue("127.0.0.1")
    tls = {"tls_cert": chain, "tls_key": key, "ca_file": authority.file}
    with ExitStack() as stack:
        pool = [
            Servers(stack.enter_context(Server()), stack.enter_context(Server(**tls)))
            for _ in WAITERS
        ]
        # Start the runtime before taking the baseline.
        connect(pool[0].plain.node).close()
        wait_until_idle(pool[0].plain.node)
        before, failed = ResourceUsage.now(), request.session.testsfailed
        yield pool
        # A failed test's traceback keeps its handles alive.
        assert request.session.testsfailed > failed or not find_leaks(before)


@pytest.fixture
def servers(server_pool: list[Servers]) -> Servers:
    return server_pool[0]


NUMBERS = count(1)


class Scenario:
    """A proxied session in its own running domain."""

    def __init__(self, server: Server, **options: Any) -> None:
        self.node, self.proxy = server.node, server.proxy
        self._trust = server.trust
        number = next(NUMBERS)
        self.domain = f"place{number}"
        #: Row IDs are unique, because the node identifies batches by content.
        self.base = number * 100
        for statement in graph(self.domain):
            domain = {} if "DOMAIN" in statement else {"domain": self.domain}
            self.node.control("execute", **domain, statement=statement)
        self.expected_losses = 0
        #: Handles that keep a session alive until released.
        self._opened: list[Any] = []
        self._others: list[nervix_ffi.Session] = []
        self.proxy.reset()
        self.before = self.node.counts()
        self.session = connect(
            self.node, self.proxy.uri, domain=self.domain, **self._trust, **options
        )

    def __enter__(self) -> Scenario:
        return self

    def __exit__(self, *_: object) -> None:
        self.node.control("clear")
        for opened in reversed(self._opened):
            (opened if isinstance(opened, nervix_ffi.Delivery) else opened._handle).close()
            if isinstance(opened, nervix_ffi.Producer):
                opened._stop_reporting()
        for session in (self.session, *self._others):
            session.close()
        self.proxy.wait_closed()
        execute(self.node, "STOP;", domain=self.domain)
        self.node.control("remove_domain", domain=self.domain)

    def check_clean(self) -> None:
        """Check for leaks, protocol violations and half-closes (X-7)."""
        now = wait_until_idle(self.node)
        assert now["sessions"]["ended"]["end_stream"] == 0
        assert now["batches"]["forbidden_resends"] == 0
        assert now["violations"] == self.before["violations"]

    def direct_session(self) -> nervix_ffi.Session:
        """Open a session that bypasses the proxy."""
        self._others.append(connect(self.node, domain=self.domain, **self._trust))
        return self._others[-1]

    def rows(self, *numbers: int) -> list[dict[str, Any]]:
        return [{"id": self.base + number, "note": "x"} for number in numbers]

    def ids(self, *numbers: int) -> list[int]:
        return [self.base + number for number in numbers]

    def producer(self, session: nervix_ffi.Session) -> nervix_ffi.Producer:
        return self.keep(session.open_producer("gated", FIELDS, timeout=TIMEOUT_S))

    def consumer(self, session: nervix_ffi.Session) -> nervix_ffi.Consumer:
        return self.keep(session.open_consumer("out", FIELDS, timeout=TIMEOUT_S))

    def keep(self, opened: T) -> T:
        """Register a handle for release on exit."""
        self._opened.append(opened)
        return opened

    def acknowledge(self, *numbers: int) -> None:
        """Acknowledge one batch per row number on a direct session."""
        with self.consumer(self.direct_session()) as reader:
            for number in numbers:
                with reader.next(timeout=TIMEOUT_S) as delivery:
                    assert ids(delivery) == self.ids(number)
                    delivery.ack(timeout=TIMEOUT_S)

    def feed(self, number: int) -> nervix_ffi.Submission:
        """Submit one row on a direct session."""
        return self.producer(self.direct_session()).submit(self.rows(number), timeout=TIMEOUT_S)

    def reopened(self, **expected: int) -> None:
        """Wait until only the new session remains, with these resource counts."""
        ended = self.before["sessions"]["ended"]
        wait(
            self.node,
            sessions={"exactly": 1},
            sessions_ended=sum(ended.values()) + self.expected_losses,
            **{name: {"exactly": number} for name, number in expected.items()},
        )

    def seen(self, kind: str) -> int:
        """Return the request count from before this scenario."""
        number: int = self.before["frames"]["in"].get(kind, 0)
        return number

    def hold(self, kind: str = "CommandRequest") -> None:
        """Make the node execute the next such request but delay its reply."""
        self.node.control("delay", kind=kind, when="after")

    def await_held(self) -> None:
        wait(self.node, held={"exactly": 1})

    def publish(self, number: int) -> None:
        self.node.publish("news", self.rows(number), domain=self.domain)

    def executed(self, execution: nervix_ffi.Execution) -> int:
        return count_executions(self.node, execution.reference)


# ---- blocked calls


class Waiter(ABC):
    """A blocked call and its expected result after each kind of failure."""

    def __init__(self, scenario: Scenario) -> None:
        self.scenario, self.node, self.session = scenario, scenario.node, scenario.session

    @abstractmethod
    def begin(self) -> None:
        """Start the call and leave it blocked."""

    @abstractmethod
    def check_unaffected(self) -> None:
        """Check that the call completes normally."""

    @abstractmethod
    def check_lost(self) -> None:
        """Check that the call recovers or reports the loss, and works after reconnecting."""

    def check_no_retry(self) -> None:
        """Like ``check_lost``, but without an automatic retry."""
        self.check_lost()

    @abstractmethod
    def check_refused(self) -> None:
        """Check the error raised when the session cannot reconnect."""


class Command(Waiter):
    """An executed command awaiting its reply."""

    query = "CREATE SCHEMA made (id U32);"

    def begin(self) -> None:
        self.execution = self.session.prepare(self.query)
        self.scenario.hold()
        self.call = BackgroundCall(lambda: self.execution.run(timeout=TIMEOUT_S))
        self.scenario.await_held()

    def check_executed_once(self, outcome: nervix_ffi.Outcome, origin: Origin) -> None:
        assert (outcome.completed, outcome.origin, outcome.reference) == (
            True,
            origin,
            self.execution.reference,
        )
        assert self.scenario.executed(self.execution) == 1

    def check_unaffected(self) -> None:
        self.node.control("release")
        self.check_executed_once(self.call.result(), Origin.EXECUTED)

    def check_lost(self) -> None:
        self.check_executed_once(self.call.result(), Origin.RECOVERED)

    def uncertain(self) -> None:
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            self.call.result()
        assert (caught.value.reference, caught.value.execution) == (
            self.execution.reference,
            self.execution,
        )
        assert self.scenario.executed(self.execution) == 1

    def check_no_retry(self) -> None:
        self.uncertain()
        self.check_executed_once(self.execution.run(timeout=TIMEOUT_S), Origin.RECOVERED)

    def check_refused(self) -> None:
        self.uncertain()
        # Another session recovers it.
        again = self.scenario.direct_session().prepare(
            self.query, reference=self.execution.reference
        )
        self.check_executed_once(again.run(timeout=TIMEOUT_S), Origin.RECOVERED)


class Commit(Waiter):
    """An executed commit awaiting its reply."""

    def begin(self) -> None:
        self.transaction = self.session.transaction()
        self.transaction.begin(timeout=TIMEOUT_S)
        self.transaction.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
        self.scenario.hold()
        self.call = BackgroundCall(lambda: self.transaction.commit(timeout=TIMEOUT_S))
        self.scenario.await_held()

    def check_executed_once(self, outcome: nervix_ffi.Outcome) -> None:
        assert outcome.completed
        transactions = [
            entry for entry in self.node.transactions() if entry["domain"] == self.scenario.domain
        ]
        assert [(entry["state"], entry["applied"]) for entry in transactions] == [("COMMITTED", 1)]

    def check_unaffected(self) -> None:
        self.node.control("release")
        self.check_executed_once(self.call.result())

    def check_lost(self) -> None:
        self.check_executed_once(self.call.result())

    def check_no_retry(self) -> None:
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            self.call.result()
        assert caught.value.execution is not None
        self.check_executed_once(caught.value.execution.run(timeout=TIMEOUT_S))

    def check_refused(self) -> None:
        with pytest.raises(nervix_ffi.UncertainError):
            self.call.result()


class Rows(Waiter):
    """A subscription that waits for rows."""

    def begin(self) -> None:
        self.subscription = self.session.subscribe("news", name="news", timeout=TIMEOUT_S)
        self.call = BackgroundCall(lambda: self.subscription.next(timeout=TIMEOUT_S))

    def check_unaffected(self) -> None:
        self.scenario.publish(1)
        event = self.call.result()
        assert row_ids(event) == self.scenario.ids(1)
        assert event.generation == self.subscription.generation

    def check_lost(self) -> None:
        gap = self.call.result()
        assert is_gap(gap, EventKind.INTERRUPTED)
        assert gap.generation == self.subscription.generation
        self.scenario.reopened(subscriptions=1)
        self.scenario.publish(2)
        event = self.subscription.next(timeout=TIMEOUT_S)
        assert row_ids(event) == self.scenario.ids(2)
        assert event.generation == gap.generation

    def check_refused(self) -> None:
        assert is_gap(self.call.result(), EventKind.INTERRUPTED)
        with pytest.raises(nervix_ffi.ClosedError):
            self.subscription.next(timeout=TIMEOUT_S)


class Subscribing(Waiter):
    """A subscription that is being opened."""

    def begin(self) -> None:
        self.scenario.hold("SubscribeRequest")
        self.call = BackgroundCall(
            lambda: self.session.subscribe("news", name="news", timeout=TIMEOUT_S)
        )
        self.scenario.await_held()

    def read(self, subscription: nervix_ffi.Subscription) -> None:
        self.scenario.publish(1)
        event = subscription.next(timeout=TIMEOUT_S)
        assert row_ids(event) == self.scenario.ids(1)
        assert event.generation == subscription.generation

    def check_unaffected(self) -> None:
        self.node.control("release")
        self.read(self.call.result())

    def check_lost(self) -> None:
        subscription = self.call.result()
        self.scenario.reopened(subscriptions=1)
        self.read(subscription)

    def check_no_retry(self) -> None:
        with pytest.raises(nervix_ffi.RejectedError) as caught:
            self.call.result()
        assert caught.value.execution is not None
        assert caught.value.reference == caught.value.execution.reference
        subscription = self.session.subscribe("news", name="news", timeout=TIMEOUT_S)
        self.scenario.reopened(subscriptions=1)
        self.read(subscription)

    def check_refused(self) -> None:
        with pytest.raises(nervix_ffi.ClosedError, match="no subscription was opened"):
            self.call.result()


class Ticks(Waiter):
    """A clock that waits for its tick."""

    def begin(self) -> None:
        self.clock = self.session.attach_clock(timeout=TIMEOUT_S)
        self.first = self.clock.next(timeout=TIMEOUT_S)
        assert isinstance(self.first, ClockTick)
        self.call = BackgroundCall(lambda: self.clock.next(timeout=TIMEOUT_S))

    def ticked(self, event: object) -> None:
        assert isinstance(event, ClockTick)
        assert isinstance(self.first, ClockTick)
        assert event.generation == self.first.generation
        assert event.id > self.first.id

    def check_unaffected(self) -> None:
        self.node.control("clock", advance="100ms")
        self.ticked(self.call.result())

    def check_lost(self) -> None:
        assert is_gap(self.call.result(), ClockEventKind.INTERRUPTED)
        assert isinstance(self.clock.next(timeout=TIMEOUT_S), ClockChanged)
        # The latest tick is repeated.
        again = self.clock.next(timeout=TIMEOUT_S)
        assert isinstance(again, ClockTick)
        self.node.control("clock", advance="100ms")
        self.ticked(self.clock.next(timeout=TIMEOUT_S))

    def check_refused(self) -> None:
        assert is_gap(self.call.result(), ClockEventKind.INTERRUPTED)
        with pytest.raises(nervix_ffi.ClosedError):
            self.clock.next(timeout=TIMEOUT_S)


class Attach(Waiter):
    """A clock that is being attached."""

    def begin(self) -> None:
        self.scenario.hold("AttachDomainClockRequest")
        self.call = BackgroundCall(lambda: self.session.attach_clock(timeout=TIMEOUT_S))
        self.scenario.await_held()

    def attached(self, clock: nervix_ffi.Clock) -> None:
        assert clock.read().generation == 1
        assert isinstance(clock.next(timeout=TIMEOUT_S), ClockTick)
        wait(self.node, clocks={"exactly": 1})

    def check_unaffected(self) -> None:
        self.node.control("release")
        self.attached(self.call.result())

    def check_lost(self) -> None:
        self.attached(self.call.result())

    def check_no_retry(self) -> None:
        with pytest.raises(nervix_ffi.RejectedError):
            self.call.result()
        self.attached(self.session.attach_clock(timeout=TIMEOUT_S))

    def check_refused(self) -> None:
        with pytest.raises(nervix_ffi.ClosedError, match="no clock was attached"):
            self.call.result()


class Outcome(Waiter):
    """A submission that waits for its outcome."""

    def begin(self) -> None:
        self.producer = self.scenario.producer(self.session)
        self.submission = self.producer.submit(self.scenario.rows(1), timeout=TIMEOUT_S)
        wait(self.node, outstanding_batches={"exactly": 1})
        self.call = BackgroundCall(lambda: self.submission.result(timeout=TIMEOUT_S, check=False))

    def check_unaffected(self) -> None:
        self.scenario.acknowledge(1)
        assert self.call.result().completed

    def unknown(self) -> None:
        outcome = self.call.result()
        assert outcome.uncertainty is SubmissionUncertainty.SESSION_LOST
        assert self.submission.result(timeout=TIMEOUT_S, check=False) == outcome

    def check_lost(self) -> None:
        self.unknown()
        again = self.producer.submit(self.scenario.rows(2), timeout=TIMEOUT_S)
        # The first batch was processed exactly once.
        self.scenario.acknowledge(1, 2)
        assert again.result(timeout=TIMEOUT_S).completed

    def check_refused(self) -> None:
        self.unknown()
        with pytest.raises(nervix_ffi.ClosedError):
            self.producer.submit(self.scenario.rows(2), timeout=TIMEOUT_S)
        self.scenario.acknowledge(1)


class Closing(Waiter):
    """A producer that is being closed, which waits for its batches' outcomes."""

    def begin(self) -> None:
        self.producer = self.scenario.producer(self.session)
        self.submission = self.producer.submit(self.scenario.rows(1), timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.DeadlineError):
            self.producer.close(timeout=0)
        self.call = BackgroundCall(lambda: self.producer.close(timeout=TIMEOUT_S))
        wait(
            self.node,
            frames={"in": {"CloseIngestorRequest": self.scenario.seen("CloseIngestorRequest") + 1}},
        )

    def check_unaffected(self) -> None:
        self.scenario.acknowledge(1)
        self.call.result()
        assert self.submission.result(timeout=TIMEOUT_S).completed

    def check_lost(self) -> None:
        with pytest.raises(nervix_ffi.errors.OutcomeUnknown):
            self.call.result()
        with pytest.raises(nervix_ffi.errors.OutcomeUnknown):
            self.submission.result(timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.ClosedError):
            self.producer.submit(self.scenario.rows(2), timeout=TIMEOUT_S)
        self.scenario.acknowledge(1)

    def check_refused(self) -> None:
        self.check_lost()


class Opening(Waiter):
    """A producer that is being opened."""

    def begin(self) -> None:
        self.scenario.hold("OpenIngestorRequest")
        self.call = BackgroundCall(lambda: self.scenario.producer(self.session))
        self.scenario.await_held()

    def check_unaffected(self) -> None:
        self.node.control("release")
        self.used(self.call.result())

    def used(self, producer: nervix_ffi.Producer) -> None:
        submission = producer.submit(self.scenario.rows(1), timeout=TIMEOUT_S)
        wait(self.node, producers={"exactly": 1})
        self.scenario.acknowledge(1)
        assert submission.result(timeout=TIMEOUT_S).completed

    def check_lost(self) -> None:
        self.used(self.call.result())  # The open is retried.

    def check_no_retry(self) -> None:
        with pytest.raises(nervix_ffi.TransportError):
            self.call.result()
        self.used(self.scenario.producer(self.session))

    def check_refused(self) -> None:
        with pytest.raises((nervix_ffi.ConnectError, nervix_ffi.ClosedError)):
            self.call.result()
        with pytest.raises(nervix_ffi.ClosedError):
            self.scenario.producer(self.session)


class Read(Waiter):
    """A consumer that waits for a delivery."""

    def begin(self) -> None:
        self.consumer = self.scenario.consumer(self.session)
        self.call = BackgroundCall(lambda: self.consumer.next(timeout=TIMEOUT_S))
        wait(self.node, parked_reads={"exactly": 1})

    def taken(self, submission: nervix_ffi.Submission, delivery: nervix_ffi.Delivery) -> None:
        with delivery:
            assert ids(delivery) == self.scenario.ids(1)
            assert delivery.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED
        assert submission.result(timeout=TIMEOUT_S).completed

    def check_unaffected(self) -> None:
        self.taken(self.scenario.feed(1), self.call.result())

    def check_lost(self) -> None:
        with pytest.raises(nervix_ffi.InterruptedReadError):
            self.call.result()
        self.taken(self.scenario.feed(1), self.consumer.next(timeout=TIMEOUT_S))

    def check_refused(self) -> None:
        with pytest.raises(nervix_ffi.InterruptedReadError):
            self.call.result()
        with pytest.raises(nervix_ffi.ClosedError):
            self.consumer.next(timeout=TIMEOUT_S)


class Settling(Waiter):
    """An acknowledgement that took effect and waits for its answer."""

    def begin(self) -> None:
        self.submission = self.scenario.feed(1)
        self.consumer = self.scenario.consumer(self.session)
        self.delivery = self.scenario.keep(self.consumer.next(timeout=TIMEOUT_S))
        assert ids(self.delivery) == self.scenario.ids(1)
        self.scenario.hold("SettleEmitterBatchRequest")
        self.call = BackgroundCall(lambda: self.delivery.ack(timeout=TIMEOUT_S))
        self.scenario.await_held()

    def check_unaffected(self) -> None:
        self.node.control("release")
        assert self.call.result() is Settlement.CONFIRMED
        assert self.submission.result(timeout=TIMEOUT_S).completed

    def uncertain(self) -> None:
        with pytest.raises(nervix_ffi.UncertainError):
            self.call.result()
        assert self.submission.result(timeout=TIMEOUT_S).completed
        # Its attachment is gone, and nothing is sent to another.
        with pytest.raises(nervix_ffi.RejectedError):
            self.delivery.ack(timeout=TIMEOUT_S)

    def check_lost(self) -> None:
        self.uncertain()
        with pytest.raises(nervix_ffi.InterruptedReadError):
            self.consumer.next(timeout=TIMEOUT_S)
        self.scenario.feed(2)
        with self.consumer.next(timeout=TIMEOUT_S) as delivery:
            assert ids(delivery) == self.scenario.ids(2)
            assert delivery.ack(timeout=TIMEOUT_S) is Settlement.CONFIRMED

    def check_refused(self) -> None:
        self.uncertain()
        # The gap is only reported if the read precedes the session's closure.
        with suppress(nervix_ffi.InterruptedReadError, nervix_ffi.ClosedError):
            self.consumer.next(timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.ClosedError):
            self.consumer.next(timeout=TIMEOUT_S)


class Completion(Waiter):
    """A completion request awaiting its reply."""

    def begin(self) -> None:
        self.scenario.hold("SuggestRequest")
        self.call = BackgroundCall(lambda: self.session.suggest("SHOW ", timeout=TIMEOUT_S))
        self.scenario.await_held()

    def check_unaffected(self) -> None:
        self.node.control("release")
        assert self.call.result() is not None

    def check_lost(self) -> None:
        self.check_transport_error()
        assert self.session.suggest("SHOW ", timeout=TIMEOUT_S) is not None

    def check_transport_error(self) -> None:
        with pytest.raises(nervix_ffi.TransportError) as caught:
            self.call.result()
        assert "\n" not in str(caught.value)

    def check_refused(self) -> None:
        self.check_transport_error()


WAITERS = [
    Command,
    Commit,
    Rows,
    Subscribing,
    Ticks,
    Attach,
    Outcome,
    Closing,
    Opening,
    Read,
    Settling,
    Completion,
]


@pytest.mark.rule(
    "T-2",
    "T-5",
    "T-6",
    "D-5",
    "E-2",
    "E-3",
    "X-3",
    "X-5",
    "S-7",
    "K-5",
    "P-5",
    "P-8",
    "EC-5",
    "EC-6",
)
@pytest.mark.rule("B-1", "B-7", "B-9", "B-14", "B-15", "B-16", "N-4", "N-6", "N-7", "N-8")
@pytest.mark.parametrize("name", FAULTS)
def test_blocked_calls_recover_or_raise(server_pool: list[Servers], name: str) -> None:
    """Waiters run in parallel, since most time is spent waiting to reconnect."""
    fault = FAULTS[name]
    with ThreadPoolExecutor(len(WAITERS)) as threads:
        futures = {
            waiter.__name__: threads.submit(run_scenario, servers, fault, waiter)
            for servers, waiter in zip(server_pool, WAITERS)
            if not (waiter is Attach and fault.end is Effect.NO_RETRY)
        }
    for waiting, future in futures.items():
        if (error := future.exception()) is not None:
            raise AssertionError(f"{waiting}: {error}") from error


@pytest.mark.rule("T-6", "K-5")
@pytest.mark.parametrize(
    "name", [name for name, fault in FAULTS.items() if fault.end is Effect.NO_RETRY]
)
def test_clock_attach_is_not_retried(servers: Servers, name: str) -> None:
    run_scenario(servers, FAULTS[name], Attach)


def run_scenario(servers: Servers, fault: TransportFault, waiter: type[Waiter]) -> None:
    """Block a call, break its transport and check the result."""
    server, other = servers.pair(fault.secure)
    options = {"request_timeout": SHORT_TIMEOUT_S} if fault.silent else {}
    with Scenario(server, **options) as scenario:
        waiting = waiter(scenario)
        waiting.begin()
        # The proxy cannot parse TLS traffic, so it acts after the first byte.
        then = [
            FaultPlan(act, after=(TO_CLIENT, 1) if fault.secure else None) for act in fault.then
        ]
        if fault.tls_mismatch:
            then.append(FaultPlan(upstream=other.node.uri))
        # Over TLS, the later connections fail before opening a session.
        scenario.expected_losses = 1 + (0 if fault.secure else len(fault.then))
        scenario.proxy.plan(*then)
        scenario.proxy.apply(fault.act)
        lines = scenario.proxy.lines
        if fault.end is Effect.NOTHING:
            waiting.check_unaffected()
            assert len(lines) == 1
            # The client reconnects once the draining connection closes.
            scenario.proxy.apply(close)
        elif fault.end is Effect.NO_RETRY:
            waiting.check_no_retry()
        elif fault.end is Effect.LOST:
            waiting.check_lost()
        else:
            waiting.check_refused()
            with pytest.raises(nervix_ffi.ClosedError):
                scenario.session.suggest("SHOW ", timeout=TIMEOUT_S)
            # Rejected credentials are not retried.
            assert len(lines) == 1 + len(then)
        if fault.end is not Effect.REFUSED:
            assert scenario.session.execute("SHOW CREATE RELAY news;", timeout=TIMEOUT_S).completed
            # One connection follows the failed ones. A short timeout may cause more.
            assert len(lines) == 2 + len(then) or (fault.silent and len(lines) > 2)
    scenario.check_clean()


# ---- closing


#: Faults that affect only the open plaintext connection.
SIMPLE_FAULTS = {
    name: fault
    for name, fault in FAULTS.items()
    if not fault.then and not fault.tls_mismatch and not fault.secure
}


@pytest.mark.timing
@pytest.mark.rule("X-7", "N-4")
@pytest.mark.parametrize("name", SIMPLE_FAULTS)
def test_close_is_prompt_after_fault(servers: Servers, name: str) -> None:
    with Scenario(servers.plain) as scenario:
        rows, command = Rows(scenario), Command(scenario)
        rows.begin()
        command.begin()
        # Refuse reconnects, so that the command cannot recover first.
        scenario.node.control("accept", mode="refuse")
        try:
            scenario.proxy.apply(FAULTS[name].act)
            started = time.monotonic()
            scenario.session.close()
            elapsed = time.monotonic() - started
        finally:
            scenario.node.control("accept", mode="accept")
        # A generous bound: close() does not wait for the peer.
        assert elapsed < 2.0, elapsed
        print(f"\nclosed in {elapsed * 1000:.1f} ms")
        # The error depends on whether the fault or the close came first.
        with pytest.raises((nervix_ffi.ClosedError, nervix_ffi.UncertainError)) as caught:
            command.call.result()
        assert caught.value.reference == command.execution.reference
        with suppress(nervix_ffi.ClosedError):
            assert is_gap(rows.call.result(), EventKind.INTERRUPTED)
        assert scenario.executed(command.execution) == 1
    scenario.check_clean()


@pytest.mark.timing
@pytest.mark.rule("X-7")
def test_exit_with_broken_sessions(servers: Servers) -> None:
    server = servers.plain
    with Scenario(server) as scenario:
        first = len(server.proxy.lines)
        child = start_python(
            program("faults/exit_with_sessions"),
            server.proxy.uri,
            scenario.domain,
            str(len(SIMPLE_FAULTS)),
        )
        expect_line(child, "OPEN")
        wait(server.node, parked_reads={"exactly": len(SIMPLE_FAULTS)})
        for number, fault in enumerate(SIMPLE_FAULTS.values()):
            server.proxy.apply(fault.act, server.proxy.lines[first + number])
        started = time.monotonic()
        assert finish(child) == ("", "")
        assert child.returncode == 0
        elapsed = time.monotonic() - started
        print(f"\nended in {elapsed:.2f} s")
        # A generous bound: shutdown abandons blocked calls after one second.
        assert elapsed < 10.0
    scenario.check_clean()


# ---- connecting


@dataclass(frozen=True)
class ConnectCase:
    """A server's first response and the expected result of connecting."""

    act: Action | None
    error: type[nervix_ffi.Error] | None
    #: The expected number of connection attempts.
    connections: int = 1
    pattern: str = "."
    secure: bool = False


CONNECT_CASES = {
    "close": ConnectCase(close, nervix_ffi.ConnectError),
    "abort": ConnectCase(abort, nervix_ffi.ConnectError),
    "silence": ConnectCase(ProxyConnection.mute, nervix_ffi.DeadlineError),
    "garbage": ConnectCase(inject(GARBAGE, last=True), nervix_ffi.ConnectError),
    "GOAWAY excluding stream": ConnectCase(
        inject(go_away(NO_STREAM, 0), last=True), nervix_ffi.ConnectError
    ),
    "GOAWAY including stream": ConnectCase(inject(go_away(STREAM, 0)), None),
    "GOAWAY including stream and close": ConnectCase(
        inject_and_close(go_away(STREAM, 0), FIN), nervix_ffi.ConnectError
    ),
    **{
        f"RST_STREAM {code}": ConnectCase(
            inject(reset_stream(code), last=True), nervix_ffi.ConnectError
        )
        for code in (0, 7, 8)
    },
    **{
        f"grpc-status {code}": ConnectCase(
            inject(answer(200, grpc_status=str(code)), last=True), nervix_ffi.ConnectError
        )
        for code in (0, 12, 13, 16)
    },
    "grpc-status 14": ConnectCase(inject(answer(200, grpc_status="14"), last=True), None, 2),
    "HTTP 401": ConnectCase(inject(answer(401), last=True), nervix_ffi.ConnectError),
    "HTTP 404": ConnectCase(inject(answer(404), last=True), nervix_ffi.ConnectError, pattern="404"),
    "HTTP 503": ConnectCase(inject(answer(503), last=True), None, 2),
    "plaintext instead of TLS": ConnectCase(
        None, nervix_ffi.ConnectError, pattern=r"TLS.*http://", secure=True
    ),
    "TLS instead of plaintext": ConnectCase(
        None, nervix_ffi.ConnectError, pattern=r"TLS.*https://"
    ),
}


@pytest.mark.rule("T-2", "T-4", "T-5")
@pytest.mark.parametrize("name", CONNECT_CASES)
def test_fault_during_connect(servers: Servers, name: str) -> None:
    start = CONNECT_CASES[name]
    server, other = servers.pair(start.secure)
    options = {"username": "ada", "password": "correct-horse-battery", **server.trust}
    if start.error is nervix_ffi.DeadlineError:
        options["timeout"] = SHORT_TIMEOUT_S
    proxy = server.proxy
    proxy.reset(FaultPlan(start.act, upstream=other.node.uri if start.act is None else None))
    if start.error is None:
        session = connect(server.node, proxy.uri, **options)
    else:
        with pytest.raises(start.error, match=start.pattern) as caught:
            connect(server.node, proxy.uri, **options)
        message = str(caught.value)
        assert "correct-horse" not in message
        assert "\n" not in message
        assert len(proxy.lines) == start.connections
        # The failure does not affect the next attempt.
        session = connect(server.node, proxy.uri, **{**options, "timeout": TIMEOUT_S})
    with session:
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed
    assert len(proxy.lines) == start.connections + (start.error is not None)
    proxy.wait_closed()
    assert wait_until_idle(server.node)["sessions"]["ended"]["end_stream"] == 0
