"""Ways to bring a write into trouble."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest

import nervix_ffi
from nervix_ffi.enums import Admission
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import Write, WriteRejected
from tests.support import DOMAIN, TIMEOUT_S
from tests.support.endpoints import FIELDS, execute

#: The fields after `change_schema`.
OTHER_FIELDS = f"{FIELDS}, more BOOL OPTIONAL"


def until(condition: Callable[[], object]) -> None:
    """Waits for something that another thread is about to do."""
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "it did not happen"
        time.sleep(0.001)


def suspend(node: LoopbackNode, producer: nervix_ffi.Producer) -> None:
    """Has an ingestor take no batches, and waits until its producer knows."""
    node.control("suspend", domain=DOMAIN, ingestor=producer.name)
    until(lambda: producer.admission is Admission.SUSPENDED)


def resume(node: LoopbackNode, producer: nervix_ffi.Producer) -> None:
    """Has an ingestor take batches again."""
    node.control("resume", domain=DOMAIN, ingestor=producer.name)


def change_schema(node: LoopbackNode) -> None:
    """Gives the rows of every ingestor another field. What was made before does not fit any more."""
    execute(node, "ALTER SCHEMA row ADD FIELD more BOOL OPTIONAL;")


def rejection(write: Write) -> WriteRejected:
    """The verdict on a write, which must be a rejection."""
    with pytest.raises(WriteRejected) as caught:
        write.wait(timeout=TIMEOUT_S)
    return caught.value
