"""Fixtures for inspecting frames on the wire."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from nervix_ffi.testing import LoopbackNode
from tests.support.tap import Tap


@pytest.fixture(scope="session", autouse=True)
def read(generated: None) -> None:
    """Generate the FlatBuffers classes for every test in this directory."""


@pytest.fixture
def tap(node: LoopbackNode) -> Iterator[Tap]:
    """A recording proxy in front of the node."""
    with Tap(node.uri) as proxy:
        yield proxy
