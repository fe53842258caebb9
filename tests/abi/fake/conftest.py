"""Fixtures for the fake library. Run these tests through `tests/abi/test_subprocess.py`."""

from __future__ import annotations

import ctypes
import gc
from collections.abc import Iterator

import pytest

import nervix_ffi
from nervix_ffi import Batch, Consumer, Producer, Session, connect
from tests.abi.fake.support import FIELDS, ROWS, URI, fake, live_objects


@pytest.fixture(autouse=True)
def check_leaks(request: pytest.FixtureRequest) -> Iterator[None]:
    """Check that each test releases every object exactly once."""
    fake.fake_reset()
    yield
    request.node.funcargs.clear()  # pytest would keep the fixtures' values alive.
    gc.collect()
    assert live_objects() == {}
    assert fake.fake_bad_frees() == 0, "double free or use after free"


@pytest.fixture
def session() -> Iterator[Session]:
    with connect(URI, domain="lab") as session:
        yield session


@pytest.fixture
def producer(session: Session) -> Producer:
    return session.open_producer("in", FIELDS)


@pytest.fixture
def consumer(session: Session) -> Consumer:
    return session.open_consumer("out", FIELDS)


@pytest.fixture(scope="session", autouse=True)
def stream() -> bytes:
    """Set the Arrow IPC stream that every delivery contains."""
    stream = bytes(Batch.from_data(nervix_ffi.Schema(FIELDS), ROWS).ipc)
    ctypes.c_char_p.in_dll(fake, "fake_stream").value = stream
    ctypes.c_size_t.in_dll(fake, "fake_stream_len").value = len(stream)
    return stream
