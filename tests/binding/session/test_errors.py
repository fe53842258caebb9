"""Failed connects, and commands that fail without harming the session."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import nervix_ffi
from nervix_ffi import (
    CommandFailed,
    ConnectError,
    InvalidArgumentError,
    Session,
)
from nervix_ffi.enums import Origin
from nervix_ffi.testing import LoopbackNode
from tests.support import node_with
from tests.support.garden import GRAPH

node = node_with(GRAPH)


@pytest.fixture
def session(node: LoopbackNode) -> Iterator[Session]:
    with nervix_ffi.connect(node.uri, domain="garden", timeout=30) as opened:
        yield opened


@pytest.mark.parametrize(
    "server",
    [
        "ftp://127.0.0.1:1",
        "http://",
        "http://127.0.0.1:1/path",
        "http://u:p@127.0.0.1:1",
        "http://a b",
    ],
)
def test_malformed_server_address(server: str) -> None:
    with pytest.raises(InvalidArgumentError):
        nervix_ffi.connect(server, timeout=30)


def test_wrong_password_is_refused_and_not_shown() -> None:
    with LoopbackNode(user="ann", password="right") as node:
        with pytest.raises(ConnectError) as caught:
            nervix_ffi.connect(node.uri, username="ann", password="not-this-one", timeout=30)
        assert "not-this-one" not in str(caught.value)
        with nervix_ffi.connect(node.uri, username="ann", password="right", timeout=30) as session:
            assert session.execute("LIST DOMAINS;").completed


def test_connection_refused() -> None:
    with pytest.raises(ConnectError):
        nervix_ffi.connect("http://127.0.0.1:1", timeout=30)


def test_session_survives_syntax_error(
    session: Session,
) -> None:
    with pytest.raises(CommandFailed) as caught:
        session.execute("CREATE RELAY\n  é !;")
    (diagnostic,) = caught.value.outcome.diagnostics
    assert diagnostic.span is not None
    line = str(caught.value).splitlines()
    assert line[-2].startswith("2 | ")
    assert "^" in line[-1]
    assert caught.value.reference is not None
    outcome = session.execute("SHOW CREATE RELAY plants;")
    assert (outcome.origin, outcome.already_existed) == (Origin.EXECUTED, False)


@pytest.mark.parametrize("text", ["", "a\ud800b", "SHOW CREATE RELAY a\0b;"])
def test_session_survives_invalid_query(session: Session, text: str) -> None:
    with pytest.raises((InvalidArgumentError, CommandFailed)):
        session.execute(text, timeout=30)
    assert session.execute("SHOW CREATE RELAY plants;").completed
