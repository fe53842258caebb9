"""Helpers for tests on the fake library. `fake_library.c` lists its commands."""

from __future__ import annotations

import ctypes
import os
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import nervix_ffi
from nervix_ffi import Consumer, Delivery, Rows, Session
from nervix_ffi.enums import (
    BatchDefect,
    ErrorKind,
    ProcessingFailure,
    Settlement,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
)
from tests.support import eventually

URI = "http://fake"
REFERENCE = "reference-1"
FIELDS = "id U32, name STRING OPTIONAL, secret BYTES SENSITIVE"
ROWS = [{"id": 1, "name": "name", "secret": b"\xff"}, {"id": 2, "name": None, "secret": b"\xff"}]
# In the order of the enum in fake_library.c.
KINDS = (
    "session",
    "execution",
    "outcome",
    "schema",
    "event",
    "cancel",
    "error",
    "suggestions",
    "clock event",
    "clock",
    "fields",
    "producer",
    "submission outcome",
    "consumer",
    "delivery",
    "batch",
    "builder",
)

Cause = SubmissionRefusal | BatchDefect | ProcessingFailure | SubmissionUncertainty
RESULTS = {
    SubmissionRefusal: SubmissionResult.NOT_ADMITTED,
    BatchDefect: SubmissionResult.NOT_ADMITTED,
    ProcessingFailure: SubmissionResult.PROCESSING_FAILED,
    SubmissionUncertainty: SubmissionResult.OUTCOME_UNKNOWN,
}
# As in fake_endpoints.c.
FIRST_DEFECT_CODE = 10
FIRST_ERROR_CODE = 100

fake = ctypes.CDLL(nervix_ffi.library().path)


def live_objects() -> dict[str, int]:
    """Count the library's unreleased objects by kind."""
    return {kind: count for index, kind in enumerate(KINDS) if (count := fake.fake_live(index))}


def wait_until_blocked(calls: int = 1) -> None:
    eventually(lambda: fake.fake_waiting() >= calls)


@contextmanager
def signal_when_blocked(signum: int = signal.SIGINT) -> Iterator[None]:
    """Send a signal once a call blocks in the library, and check that the call ends promptly."""

    def send() -> float:
        wait_until_blocked()
        os.kill(os.getpid(), signum)
        return time.monotonic()

    with ThreadPoolExecutor(1) as pool:
        sent_at = pool.submit(send)
        try:
            yield
        finally:
            assert time.monotonic() - sent_at.result() < 2, "the call did not end in time"


def receive_rows(session: Session) -> Rows:
    session.execute("rows s 1 3")
    return session.next_event()


def deliver(session: Session, consumer: Consumer) -> Delivery:
    session.execute(f"deliver {len(ROWS)}")
    return consumer.next()


def resolve(session: Session, identity: int, cause: Cause | None = None) -> None:
    """Give a submission its outcome: completed, or failed for ``cause``."""
    result = SubmissionResult.COMPLETED if cause is None else RESULTS[type(cause)]
    code = 0 if cause is None else cause.value
    if isinstance(cause, BatchDefect):
        code += FIRST_DEFECT_CODE
    session.execute(f"outcome {identity} {result.value} {code}")


def answer_settlements(session: Session, answer: Settlement | ErrorKind) -> None:
    """Choose the result, or the error, of every later settlement."""
    offset = FIRST_ERROR_CODE if isinstance(answer, ErrorKind) else 0
    session.execute(f"settle {answer.value + offset}")
