"""Authentication, timeouts, multipart replies and the request limit."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

import nervix_ffi
from nervix_ffi.enums import EventKind
from nervix_ffi.testing import LoopbackNode
from tests.support import (
    GRAPH,
    REQUEST_TIMEOUT_S,
    TIMEOUT_S,
    BackgroundCall,
    connect,
    count_requests,
    counts,
    is_gap,
    next_event,
    publish,
    read_ids,
    timeouts_paused,
    wait,
)


@pytest.fixture
def auth_node() -> Iterator[LoopbackNode]:
    """A node that asks for credentials."""
    with LoopbackNode(user="ada", password="pass:wörd ü", load=GRAPH) as node:
        yield node


CREDENTIALS = {"username": "ada", "password": "pass:wörd ü"}


@pytest.mark.rule("T-4")
def test_credentials_accompany_every_session(auth_node: LoopbackNode) -> None:
    with connect(auth_node, **CREDENTIALS) as session:
        auth_node.control("cut", how="abort")
        assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed
    counters = counts(auth_node)
    assert [entry["user"] for entry in counters["sessions"]["list"]] == ["ada", "ada"]
    assert counters["calls"]["unauthenticated"] == 0


@pytest.mark.rule("T-5")
@pytest.mark.parametrize(
    "credentials",
    [{}, {"username": "ada", "password": "hunter2"}, {"username": "bob", "password": "x"}],
)
def test_bad_credentials_are_not_retried(
    auth_node: LoopbackNode, credentials: dict[str, str]
) -> None:
    with pytest.raises(nervix_ffi.ConnectError) as caught:
        connect(auth_node, **credentials)
    assert counts(auth_node)["calls"]["unauthenticated"] == 1
    for value in credentials.values():
        assert value not in str(caught.value).split() or value == "ada"


@pytest.mark.rule("T-5", "D-6")
def test_bad_credentials_on_reconnect_end_session(auth_node: LoopbackNode) -> None:
    with connect(auth_node, **CREDENTIALS) as session:
        subscription = session.subscribe("readings")
        auth_node.control("auth", answer="unauthenticated", count=1000)
        auth_node.control("cut", direction="in", when="before", kind="CommandRequest", how="abort")
        with pytest.raises(nervix_ffi.UncertainError) as caught:
            session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
        assert caught.value.reference is not None
        refused = counts(auth_node)["calls"]["unauthenticated"]
        assert refused == 1

        def drain() -> None:
            while True:
                assert is_gap(next_event(subscription), EventKind.INTERRUPTED)

        with pytest.raises(nervix_ffi.ClosedError):
            drain()
        with pytest.raises(nervix_ffi.ClosedError):
            session.suggest("SHOW ", timeout=TIMEOUT_S)
        with pytest.raises(nervix_ffi.Error):
            session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S)
        assert counts(auth_node)["calls"]["unauthenticated"] == refused
        assert "wörd" not in str(caught.value)


@pytest.mark.rule("T-5")
def test_unavailable_auth_is_retried(node: LoopbackNode) -> None:
    node.control("auth", answer="unavailable", count=3)
    with connect(node) as session:
        assert counts(node)["calls"]["unavailable"] == 3
        node.control("auth", answer="unavailable", count=2)
        node.control("cut", how="reset")
        assert session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S).completed
    assert counts(node)["calls"]["unavailable"] == 5


@pytest.mark.rule("T-5", "T-8")
def test_unavailable_auth_times_out(node: LoopbackNode) -> None:
    node.control("auth", answer="unavailable", count=100_000)
    with (
        timeouts_paused(until=lambda: counts(node)["calls"]["unavailable"] >= 2),
        pytest.raises(nervix_ffi.DeadlineError),
    ):
        connect(node, timeout=0.5)


@pytest.mark.rule("T-8", "D-4")
def test_silent_node_times_out(
    node: LoopbackNode,
) -> None:
    node.control("accept", mode="stall")
    with pytest.raises(nervix_ffi.DeadlineError):
        connect(node, timeout=0.5)


@pytest.mark.rule("T-8", "D-4", "D-6")
def test_request_timeout_drops_connection(
    node: LoopbackNode,
) -> None:
    with connect(node, request_timeout=REQUEST_TIMEOUT_S) as session:
        node.control("drop_reply", kind="SuggestRequest")
        with pytest.raises(nervix_ffi.TransportError):
            session.suggest("SHOW ", timeout=TIMEOUT_S)
        assert session.suggest("SHOW ", timeout=TIMEOUT_S) is not None
    assert counts(node)["sessions"]["opened"] == 2


@pytest.mark.rule("F-1", "W-4a")
def test_list_domains(node: LoopbackNode) -> None:
    with connect(node) as session:
        session.execute("CREATE UNPACED DOMAIN another;", timeout=TIMEOUT_S)
        session.execute(
            "CREATE PACED DOMAIN ticking WITH PERIOD 100ms SKEW 50ms;", timeout=TIMEOUT_S
        )
        listed = session.execute("LIST DOMAINS;", timeout=TIMEOUT_S)
        assert [name for name in ("another", "lab", "ticking") if name in listed.message] == [
            "another",
            "lab",
            "ticking",
        ]
        domains = dict(line.split(": ", 1) for line in listed.message.splitlines())
        assert domains["lab"] == "running, unpaced, start version 1"
        assert domains["another"] == "stopped, unpaced, start version 0"
        assert domains["ticking"].startswith("stopped, paced with ")
    assert counts(node)["sessions"]["opened"] == 1


# ---- multipart replies


@pytest.mark.rule("F-7", "C-3", "SM-1")
@pytest.mark.parametrize("notices", [False, True])
@pytest.mark.parametrize("size", [1, 7, 64, 100_000])
def test_multipart_reply(
    node: LoopbackNode, session: nervix_ffi.Session, size: int, notices: bool
) -> None:
    whole = session.execute("SHOW CREATE SCHEMA reading;", timeout=TIMEOUT_S).message
    node.control("parts", bytes=size, notices=notices, count=1000)
    assert session.execute("SHOW CREATE SCHEMA reading;", timeout=TIMEOUT_S).message == whole
    assert "lab" in session.execute("LIST DOMAINS;", timeout=TIMEOUT_S).message
    with session.subscribe("sites", name="s") as subscription:
        assert subscription.schema.names == ("id", "site", "secret")
        node.publish(
            "sites",
            [{"id": number, "site": "a", "secret": "b"} for number in range(3)],
            domain="lab",
        )
        assert read_ids(subscription, 3) == [0, 1, 2]
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("F-7", "C-3")
def test_multipart_replies_interleave_with_rows(
    node: LoopbackNode, session: nervix_ffi.Session
) -> None:
    node.control("parts", bytes=5, notices=True, count=100_000)
    with session.subscribe("readings") as subscription:
        stop = threading.Event()

        def suggest() -> None:
            while not stop.is_set():
                session.suggest("SHOW ", timeout=TIMEOUT_S)

        calls = [BackgroundCall(suggest) for _ in range(3)]
        for number in range(50):
            publish(node, number)
            assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed
        stop.set()
        for call in calls:
            call.result()
        assert read_ids(subscription, 50) == list(range(50))
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.rule("F-7", "C-4", "D-6")
def test_partial_reply_is_discarded(node: LoopbackNode, session: nervix_ffi.Session) -> None:
    node.control("parts", bytes=16)
    node.control("cut", direction="out", when="after", kind="TransferPart", nth=2, how="abort")
    outcome = session.execute("CREATE SCHEMA made (id U32);", timeout=TIMEOUT_S)
    assert outcome.completed
    assert outcome.origin == nervix_ffi.enums.Origin.RECOVERED


# ---- concurrent requests


@pytest.mark.rule("C-6")
def test_no_more_than_64_requests_are_in_flight(node: LoopbackNode) -> None:
    """The client queues requests beyond the 64 that the node accepts."""
    with connect(node) as session:
        node.control("delay", kind="SuggestRequest", when="before", count=64)
        calls = [
            BackgroundCall(lambda: session.suggest("SHOW ", timeout=TIMEOUT_S)) for _ in range(100)
        ]
        wait(node, held=64)
        assert count_requests(node, "SuggestRequest") <= 64
        node.control("release")
        for call in calls:
            assert call.result() is not None
        assert counts(node)["frames"]["out"].get("RequestRejected", 0) == 0
    assert counts(node)["sessions"]["opened"] == 1
