"""Invalid input raises a specific error and leaves the session usable."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import Rows
from nervix_ffi.enums import Part
from nervix_ffi.testing import LoopbackNode
from tests.support import DOMAIN, TIMEOUT_S, connect, next_event

pytestmark = pytest.mark.usefixtures("each_api")


@pytest.fixture
def usable(session: nervix_ffi.Session) -> Iterator[nervix_ffi.Session]:
    """A session that must still work after the test."""
    yield session
    assert session.execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S).completed


@pytest.fixture
def rows(node: LoopbackNode, usable: nervix_ffi.Session) -> Iterator[Rows]:
    """An event with two rows of one branch."""
    with usable.subscribe("sites") as subscription:
        data = [{"id": 1, "site": "a", "secret": "x"}, {"id": 2, "site": "a", "secret": "y"}]
        node.publish("sites", data, domain=DOMAIN)
        event = next_event(subscription)
        assert isinstance(event, Rows)
        yield event


# ---- connecting


@pytest.mark.rule("T-2")
@pytest.mark.parametrize(
    "server",
    [
        "",
        "ftp://127.0.0.1",
        "http://",
        "http://127.0.0.1:47391/path",
        "http://127.0.0.1:47391/?query=1",
        "http://127.0.0.1:47391/#fragment",
        "http://user@127.0.0.1:47391",
        "http://user:hunter2@127.0.0.1:47391",
        "http://127.0.0.1:99999",
        "http://127.0.0.1:port",
        "http://[::1",
        "http://host name/",
        "http://127.0.0.1\0/",
    ],
)
def test_invalid_server_address(server: str) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError) as caught:
        nervix_ffi.connect(server, timeout=TIMEOUT_S)
    assert isinstance(caught.value, ValueError)
    assert "hunter2" not in str(caught.value)


@pytest.mark.rule("T-2")
def test_address_with_trailing_slash(node: LoopbackNode) -> None:
    with connect(node, f"{node.uri}/") as session:
        assert session.execute("SHOW CLUSTER STATUS;", timeout=TIMEOUT_S).completed


@pytest.mark.rule("T-4")
def test_username_needs_a_password(node: LoopbackNode) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        connect(node, username="ada")


def test_connection_refused() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    with pytest.raises(nervix_ffi.ConnectError) as caught:
        nervix_ffi.connect(f"http://127.0.0.1:{port}", timeout=TIMEOUT_S)
    assert str(port) in str(caught.value)


def test_unresolvable_host() -> None:
    with pytest.raises(nervix_ffi.ConnectError):
        nervix_ffi.connect("http://no-such-host.invalid:47391", timeout=TIMEOUT_S)


def test_peer_with_wrong_protocol() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        from tests.support import BackgroundCall

        def answer() -> None:
            peer, _ = listener.accept()
            with peer:
                peer.recv(64)
                peer.sendall(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")

        served = BackgroundCall(answer)
        with pytest.raises(nervix_ffi.ConnectError):
            nervix_ffi.connect(f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=TIMEOUT_S)
        served.result()


@pytest.mark.parametrize("domain", ["no domain", "a;b", "\0", "ü"])
def test_invalid_domain_name(node: LoopbackNode, domain: str) -> None:
    with pytest.raises(nervix_ffi.Error):
        connect(node, domain=domain).execute("SHOW CREATE RELAY readings;", timeout=TIMEOUT_S)


@pytest.mark.parametrize("method", ["subscribe", "open_producer", "open_consumer", "relay_state"])
def test_missing_domain(node: LoopbackNode, method: str) -> None:
    with (
        connect(node, domain="") as session,
        pytest.raises(nervix_ffi.InvalidArgumentError, match="pass domain="),
    ):
        getattr(session, method)("readings")


# ---- commands


@pytest.mark.rule("E-6")
@pytest.mark.parametrize(
    ("text", "span"),
    [
        ("CREATE RELAY;", (12, 12)),
        ("SHOW CREATE RELAY nowhere;", (18, 25)),
        ("CREATE  NONSENSE x;", (8, 16)),
        ("CREATE SCHEMA é (id U99);", (14, 16)),
    ],
)
def test_syntax_error_is_underlined(
    usable: nervix_ffi.Session, text: str, span: tuple[int, int]
) -> None:
    with pytest.raises(nervix_ffi.CommandFailed) as caught:
        usable.execute(text, timeout=TIMEOUT_S)
    (diagnostic,) = caught.value.outcome.diagnostics
    assert diagnostic.message
    assert diagnostic.span == span
    rendered = str(caught.value).splitlines()
    position = next(index for index, line in enumerate(rendered) if text.rstrip() in line)
    column = rendered[position].index(text[0]) + len(text.encode()[: span[0]].decode())
    assert rendered[position + 1][column] == "^"
    assert rendered[position + 1].count("^") == max(
        1, len(text.encode()[span[0] : span[1]].decode())
    )


@pytest.mark.rule("B-4")
@pytest.mark.parametrize("text", ["SHOW CREATE RELAY \udcff;", "\ud800"])
def test_unencodable_query(usable: nervix_ffi.Session, text: str) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        usable.execute(text, timeout=TIMEOUT_S)


def test_empty_command(usable: nervix_ffi.Session) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        usable.execute("", timeout=TIMEOUT_S)


@pytest.mark.rule("B-4")
@pytest.mark.parametrize(
    "text", ["SHOW CREATE RELAY read\0ings;", "CREATE SUBSCRIPTION a\0b TO readings;", "USE la\0b;"]
)
def test_nul_in_name(usable: nervix_ffi.Session, text: str) -> None:
    with pytest.raises((nervix_ffi.CommandFailed, nervix_ffi.InvalidArgumentError)):
        usable.execute(text, timeout=TIMEOUT_S)


@pytest.mark.parametrize("text", [" ", ";", "// nothing", "x" * 100_000, "'unended"])
@pytest.mark.blocking_only
def test_invalid_statement(usable: nervix_ffi.Session, text: str) -> None:
    with pytest.raises((nervix_ffi.CommandFailed, nervix_ffi.InvalidArgumentError)):
        usable.execute(text, timeout=TIMEOUT_S)


@pytest.mark.rule("F-6")
def test_oversized_command_is_not_sent(node: LoopbackNode, usable: nervix_ffi.Session) -> None:
    from tests.support import count_requests, counts

    with pytest.raises(nervix_ffi.InvalidArgumentError):
        usable.execute(f"CREATE SCHEMA s (id U32); // {'x' * (5 << 20)}", timeout=TIMEOUT_S)
    assert count_requests(node, "CommandRequest") == 0
    assert counts(node)["sessions"]["opened"] == 1


@pytest.mark.parametrize(
    "call",
    [
        lambda session: session.subscribe("a b"),
        lambda session: session.subscribe("readings", name="a b"),
        lambda session: session.subscribe("CREATE SUBSCRIPTION a TO readings;", where="id > 1"),
        lambda session: session.suggest("SHOW", 5),
        lambda session: session.suggest("SHOW", -1),
        lambda session: session.suggest("SHOW", page_size=0),
        lambda session: session.suggest("SHOW", page_size=101),
        lambda session: session.execute("SHOW CLUSTER STATUS;", timeout=-1),
        lambda session: session.execute("SHOW CLUSTER STATUS;", timeout=float("nan")),
    ],
)
def test_arguments_out_of_range(
    usable: nervix_ffi.Session, call: Callable[[nervix_ffi.Session], object]
) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        call(usable)


@pytest.mark.parametrize(
    "options", [{"request_timeout": 0}, {"retry_timeout": -1}, {"request_timeout": float("nan")}]
)
def test_connect_options_out_of_range(node: LoopbackNode, options: dict[str, Any]) -> None:
    with pytest.raises(nervix_ffi.InvalidArgumentError):
        connect(node, **options)


# ---- tokens


def test_already_cancelled_token(usable: nervix_ffi.Session) -> None:
    cancel = nervix_ffi.CancelToken()
    cancel.trigger()
    execution = usable.prepare("SHOW CLUSTER STATUS;")
    for _ in range(2):
        with pytest.raises(nervix_ffi.CancelledError) as caught:
            execution.run(cancel=cancel)
        assert caught.value.reference == execution.reference
    assert execution.run(timeout=TIMEOUT_S).completed
    with pytest.raises(nervix_ffi.CancelledError):
        usable.next_event(cancel=cancel)


def test_expired_token(node: LoopbackNode, usable: nervix_ffi.Session) -> None:
    cancel = nervix_ffi.CancelToken(timeout=0)
    for _ in range(2):
        with pytest.raises(nervix_ffi.DeadlineError) as caught:
            usable.execute("SHOW CLUSTER STATUS;", cancel=cancel)
        assert isinstance(caught.value, TimeoutError)
        assert caught.value.reference is not None
    with pytest.raises(nervix_ffi.DeadlineError):
        connect(node, timeout=None, cancel=cancel)


# ---- rows


def test_index_out_of_range(rows: Rows) -> None:
    for read in (
        lambda: rows.column(3),
        lambda: rows.column(-1),
        lambda: rows.column("nothing"),
        lambda: rows.column(1, Part.BRANCH_KEY),
    ):
        with pytest.raises(nervix_ffi.InvalidArgumentError):
            read()


# ---- closed objects


@pytest.mark.rule("B-2")
def test_closed_session(node: LoopbackNode) -> None:
    session = connect(node)
    execution = session.prepare("SHOW CLUSTER STATUS;")
    subscription = session.subscribe("sites")
    node.publish("sites", [{"id": 1, "site": "a", "secret": "x"}], domain=DOMAIN)
    event = next_event(subscription)
    session.close()
    session.close()
    for call in (
        lambda: session.execute("SHOW CLUSTER STATUS;"),
        lambda: session.prepare("SHOW CLUSTER STATUS;"),
        lambda: execution.run(),
        lambda: session.next_event(timeout=TIMEOUT_S),
        lambda: subscription.next(timeout=TIMEOUT_S),
        lambda: session.suggest("SHOW "),
        lambda: session.subscribe("readings"),
    ):
        with pytest.raises(nervix_ffi.ClosedError):
            call()
    # Events outlive their session.
    assert isinstance(event, Rows)
    assert event.rows()[0]["site"] == "a"


def test_closed_subscription(usable: nervix_ffi.Session) -> None:
    subscription = usable.subscribe("readings")
    subscription.close()
    subscription.close()
    assert list(subscription) == []
    with pytest.raises(nervix_ffi.ClosedError):
        subscription.next(timeout=TIMEOUT_S)
