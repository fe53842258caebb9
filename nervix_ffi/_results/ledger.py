"""The core's account of a producer's batches, shared by the blocking and asyncio APIs.

The core takes every outcome as it arrives and returns its credit (Client manual, B-14).
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict
from itertools import count
from typing import TYPE_CHECKING

from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.handle import TOKEN, Handle
from nervix_ffi._native.library import lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import call_with_outputs, check
from nervix_ffi._native.owner import Owner
from nervix_ffi._native.wait import wait
from nervix_ffi._results.submission import RowCounts, read_submission
from nervix_ffi.errors import Error

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData


def _submission_owner() -> Owner:
    return Owner("nxx_submission", lib.nxx_submission_free)


class Ledger:
    """The batches of one producer (B-14). It stays readable after the producer is closed."""

    def __init__(self, producer: Handle, name: str) -> None:
        self.name = name
        #: The session's log, until the producer is closed.
        self.log = producer.log
        ledger = Owner("nxx_ledger", lib.nxx_ledger_free)
        encoded = name.encode()
        check(lib.nxx_producer_ledger(producer.pointer, encoded, len(encoded), ledger.address))
        self.pointer = ledger.pointer
        self._pid = os.getpid()

    @property
    def is_inherited(self) -> bool:
        """Whether this process was forked from the one that submitted the batches."""
        return os.getpid() != self._pid

    def new_submission(self) -> CData:
        """Create a submission whose failure the ledger reports."""
        submission = _submission_owner()
        check(lib.nxx_ledger_submission(self.pointer, submission.address))
        return submission.pointer

    def pending(self) -> Iterator[CData]:
        """Yield the batches in flight and the listed failures, ordered by identity."""
        identity = 0
        while lib.nxx_ledger_pending(
            self.pointer, identity, (owner := _submission_owner()).address
        ):
            identity = lib.nxx_submission_identity(owner.pointer)
            yield owner.pointer

    def begin_flush(self) -> CData:
        """Create a flush, which collects the unreported failures and all that follow."""
        flush = Owner("nxx_flush", lib.nxx_flush_free)
        check(lib.nxx_ledger_flush(self.pointer, flush.address))
        return flush.pointer

    def handle(self, pointer: CData) -> Handle:
        """Return a handle for waiting on a submission, a group or a flush."""
        return Handle("producer", pointer, self.log)

    def read_log(self) -> None:
        """Deliver the warnings that the core has recorded."""
        if (log := self.log) is not None:
            log.read()

    def start_flush(self) -> None:
        """Do nothing: submitted batches are sent without delay."""

    def wait(self, deadline: Deadline) -> None:
        """Block until the batches in flight have their outcomes."""
        wait(self.handle(self.begin_flush()), lib.nxx_flush_wait, deadline, TOKEN)

    def report(self, event: str) -> None:
        """Warn about every batch that is not known to be completed, if there is one."""
        encoded = f"{event} with unfinished batches".encode()
        with suppress(Error):  # After a fork, the batches belong to the parent.
            check(lib.nxx_ledger_report(self.pointer, encoded, len(encoded)))
        self.read_log()


def read_failures(flush: CData) -> tuple[int, list[CData]]:
    """Return the number of failures that a flush has collected, and the first of them."""
    (total,) = call_with_outputs(lib.nxx_flush_read, flush, out="uint64_t")
    listed = []
    for index in count():
        submission = _submission_owner()
        if not lib.nxx_flush_failure(flush, index, submission.address):
            break
        listed.append(submission.pointer)
    return total, listed


class Group:
    """The native side of an ``InFlight``."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        group = Owner("nxx_group", lib.nxx_group_free)
        check(lib.nxx_ledger_group(ledger.pointer, group.address))
        self.pointer = group.pointer
        #: The batches whose outcomes were not returned yet, by key.
        self.submissions: dict[int, CData] = {}

    def new_submission(self, key: int, rows: int) -> CData:
        """Create a submission in the group."""
        submission = _submission_owner()
        check(lib.nxx_group_submission(self.pointer, key, rows, submission.address))
        return submission.pointer

    def submitted(self) -> list[CData]:
        """Return the batches that no longer wait for credit."""
        return list(filter(lib.nxx_submission_identity, self.submissions.copy().values()))

    def start_flush(self) -> None:
        """Do nothing: submitted batches are sent without delay."""

    def wait(self, deadline: Deadline) -> None:
        """Block until the batches in flight have their outcomes."""
        for submission in self.submitted():
            wait(self._ledger.handle(submission), lib.nxx_submission_wait, deadline, TOKEN)

    def report(self, event: str) -> None:
        """Warn about the batches that were not returned and are not known to be completed."""
        outcomes = map(read_submission, self.submitted())
        batches = sum((RowCounts._of(outcome, 1) for outcome in outcomes), RowCounts())
        if batches.not_admitted or batches.failed or batches.unknown:
            logger.warning(
                "an InFlight of producer %s %s with unfinished batches: %s",
                *(self._ledger.name, event, batches),
                extra=asdict(batches),
            )
