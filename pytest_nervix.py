"""The pytest fixtures of nervix_ffi. See the guide "Testing".

This module is outside the package so that pytest loads the client library only when a test uses
one of the fixtures.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, NoReturn

import pytest

if TYPE_CHECKING:
    from nervix_ffi import Session
    from nervix_ffi.testing import LoopbackNode, ScratchDomain


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add ``--nervix-server``. It never defaults to NERVIX_SERVER, which may be production."""
    parser.getgroup("nervix").addoption(
        "--nervix-server",
        metavar="URL",
        help="run the Nervix fixtures on this disposable server, with a new domain for each test",
    )


@pytest.fixture
def loopback_graph() -> str | os.PathLike[str] | None:
    """Return the graph to load, as a path or text. Override this fixture to supply your own."""
    return None


@pytest.fixture
def loopback_node(
    loopback_graph: str | os.PathLike[str] | None,
    pytestconfig: pytest.Config,
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[LoopbackNode | ScratchDomain]:
    """Run the graph on a new loopback node or, with ``--nervix-server``, in a new domain.

    During the test, the ``NERVIX_*`` variables point ``connect()`` and subprocesses at it.
    """
    from nervix_ffi.testing import LoopbackNode, ScratchDomain

    class ServerNode(ScratchDomain):
        def __getattr__(self, name: str) -> NoReturn:
            __tracebackhide__ = True
            if not name.startswith("_") and callable(getattr(LoopbackNode, name, None)):
                pytest.skip(f"{name}() needs the loopback node, but --nervix-server is set")
            raise AttributeError(f"a domain on a server has no attribute {name!r}")

    server = pytestconfig.getoption("--nervix-server")
    if server == "":
        raise pytest.UsageError("--nervix-server needs a URL")
    with (
        LoopbackNode(load=loopback_graph, start=True)
        if server is None
        else ServerNode(server, load=loopback_graph)
    ) as node:
        for name, value in node.environ.items():
            monkeypatch.setenv(name, value)
        yield node


@pytest.fixture
def loopback_session(loopback_node: LoopbackNode | ScratchDomain) -> Iterator[Session]:
    """Open a session in the domain that the graph selects last."""
    with loopback_node.connect() as session:
        yield session
