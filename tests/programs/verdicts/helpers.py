"""Fault injection and waiting helpers for journal tests."""

from __future__ import annotations

import pytest

import nervix_ffi
from nervix_ffi.enums import Admission
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import Write, WriteRejected
from tests.support import DOMAIN, TIMEOUT_S, eventually
from tests.support.endpoints import FIELDS, execute

#: The fields after `change_schema`.
OTHER_FIELDS = f"{FIELDS}, more BOOL OPTIONAL"


def suspend(node: LoopbackNode, producer: nervix_ffi.Producer) -> None:
    """Suspend the ingestor, and wait until the producer notices."""
    node.control("suspend", domain=DOMAIN, ingestor=producer.name)
    eventually(lambda: producer.admission is Admission.SUSPENDED)


def resume(node: LoopbackNode, producer: nervix_ffi.Producer) -> None:
    """Resume the ingestor."""
    node.control("resume", domain=DOMAIN, ingestor=producer.name)


def change_schema(node: LoopbackNode) -> None:
    """Add a field to the schema, which invalidates queued batches."""
    execute(node, "ALTER SCHEMA row ADD FIELD more BOOL OPTIONAL;")


def rejection(write: Write) -> WriteRejected:
    """Wait for a write and return its rejection."""
    with pytest.raises(WriteRejected) as caught:
        write.wait(timeout=TIMEOUT_S)
    return caught.value
