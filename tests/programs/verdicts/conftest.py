"""Fixtures for the write journal."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import nervix_ffi
from nervix_ffi.verdicts import WriteJournal
from tests.support import node_with
from tests.support.endpoints import GRAPH, producer

node = node_with(GRAPH)


@pytest.fixture
def quick(session: nervix_ffi.Session) -> nervix_ffi.Producer:
    """A producer whose batches complete at once."""
    return producer(session)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "writes.journal"


@pytest.fixture
def journal(path: Path) -> Iterator[WriteJournal]:
    with WriteJournal(path) as opened:
        yield opened
