"""The pytest fixtures of nervix_ffi.

    @pytest.fixture
    def loopback_graph():
        return Path(__file__).with_name("shop.plexus")

    def test_sales_are_seen(loopback_node, loopback_session):
        sales = loopback_session.subscribe("sales")
        loopback_node.publish("sales", [{"item": "lamp", "cents": 4200}])
        assert sales.next(timeout=10).rows() == [{"item": "lamp", "cents": 4200}]

This module is no part of the package, so that pytest loads the client library only for tests that use a fixture.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from nervix_ffi import Session
    from nervix_ffi.testing import LoopbackNode


@pytest.fixture
def loopback_graph() -> str | os.PathLike[str] | None:
    """What ``loopback_node`` loads: a file of statements, or their text. Define a fixture of this name to load your graph."""
    return None


@pytest.fixture
def loopback_node(loopback_graph: str | os.PathLike[str] | None) -> Iterator[LoopbackNode]:
    """A loopback node for one test, without credentials."""
    from nervix_ffi.testing import LoopbackNode

    with LoopbackNode(load=loopback_graph) as node:
        yield node


@pytest.fixture
def loopback_session(loopback_node: LoopbackNode) -> Iterator[Session]:
    """A session with ``loopback_node``, in the domain that the graph used last."""
    with loopback_node.connect() as session:
        yield session
