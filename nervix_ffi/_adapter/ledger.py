"""Ledgers, for a library in which a batch holds its credit until its outcome is taken (B-14).

There is no thread: every call takes the outcomes that have arrived, and a waiting call polls.
"""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Callable
from dataclasses import astuple, dataclass, field, replace
from functools import cached_property
from itertools import count
from typing import TYPE_CHECKING, Any

from nervix_ffi._adapter.batches import to_stream
from nervix_ffi._adapter.calls import POLL_INTERVAL_MS, check_token
from nervix_ffi._adapter.routing import replacement
from nervix_ffi._native.library import ffi, official
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import NULL, call_with_outputs, check
from nervix_ffi._native.owner import Owner, address_of
from nervix_ffi._results.submission import (
    RowCounts,
    SubmissionOutcome,
    least_certain,
    read_submission_outcome,
    status_of,
)
from nervix_ffi.enums import ErrorKind, SubmissionResult, SubmissionUncertainty
from nervix_ffi.errors import CancelledError, ClosedError, DeadlineError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

#: These three are as in the bundled library.
MAX_LISTED = 100
WARNING_INTERVAL_S = 10.0
_ABANDONED = SubmissionOutcome(
    SubmissionResult.OUTCOME_UNKNOWN,
    "it was still in flight when the wait for it ended",
    uncertainty=SubmissionUncertainty.INTERRUPTED,
)
_MAX_CREDIT = 1024

#: The object behind each pointer that the binding owns.
_objects: dict[int, Any] = {}
_addresses = count(1)


def _put(out: CData, value: object) -> CData:
    address = next(_addresses)
    _objects[address] = value
    out[0] = ffi.cast("void *", address)
    return NULL


def _get(pointer: CData) -> Any:
    return _objects[address_of(pointer)]


def _free(pointer: CData) -> None:
    del _objects[address_of(pointer)]


@dataclass(eq=False)
class _Group:
    ledger: _Ledger
    #: The tags of the finished batches, in order.
    finished: dict[int, None] = field(default_factory=dict)
    rows: RowCounts = field(default_factory=RowCounts)
    closed: bool = False


@dataclass(eq=False)
class _Batch:
    ledger: _Ledger
    group: _Group | None = None
    tag: int = 0
    rows: int = 0
    identity: int = 0
    outcome: SubmissionOutcome | None = None
    dismissed: bool = False
    #: Its number among the ledger's failures. Zero if it is not one, or was dismissed.
    failure: int = 0

    @cached_property
    def message(self) -> CData:
        assert self.outcome is not None
        return ffi.from_buffer("uint8_t[]", self.outcome.message.encode())


@dataclass(eq=False)
class _Credit:
    """A batch whose outcome the library still has."""

    #: Keeps the native producer alive, across a close or a reopen (P-7).
    producer: CData
    native_identity: int
    size: int
    #: The library writes the outcome here, so an interrupted call cannot lose it.
    taken: Owner
    #: Whether a thread is waiting in ``nx_producer_rejoin``.
    rejoined: bool = False


@dataclass(frozen=True)
class _Failures:
    """Failed batches. Beyond the first ones, they are only counted."""

    counts: RowCounts = field(default_factory=RowCounts)
    listed: tuple[_Batch, ...] = ()
    #: The latest of each kind, to stand for those that are only counted.
    latest: dict[str, _Batch] = field(default_factory=dict)

    def add(self, batch: _Batch, outcome: SubmissionOutcome) -> _Failures:
        listed = (*self.listed, batch)[:MAX_LISTED]
        latest = {**self.latest, status_of(outcome): batch}
        return _Failures(self.counts + RowCounts._of(outcome, 1), listed, latest)

    def remove(self, batch: _Batch) -> _Failures:
        listed = tuple(other for other in self.listed if other is not batch)
        return replace(self, counts=self.counts + RowCounts._of(batch.outcome, -1), listed=listed)

    def __len__(self) -> int:
        return sum(astuple(self.counts))


@dataclass(eq=False)
class _Flush:
    ledger: _Ledger
    #: The identity of the last batch that it waits for.
    last: int
    #: The ledger's last failure when the flush was read. It then collects the later ones.
    read_at: int | None = None
    listed: list[_Batch] = field(default_factory=list)
    freed: bool = False

    def answers_for(self, batch: _Batch) -> bool:
        """Return whether dismissing a failed batch makes no difference to this flush."""
        if self.read_at is None:
            return batch.identity <= self.last
        return batch.failure <= self.read_at


class _Ledger:
    def __init__(self, name: str) -> None:
        self.name = name
        self.last_identity = 0
        self.credit: dict[_Batch, _Credit] = {}
        self.last_failure = 0
        self.last_reported = 0
        self.unreported = _Failures()
        #: Each flush has its own failures, so that one cannot hide them from another.
        self.flushes: dict[_Flush, _Failures] = {}
        self.has_new_failures = False
        self.quiet_until = -math.inf
        #: The submits that wait for credit, in order.
        self.queue: dict[_Batch, None] = {}
        self._pid = os.getpid()
        self._lock = threading.RLock()  # A signal handler may call while it is held.

    @property
    def inherited(self) -> bool:
        return os.getpid() != self._pid

    @property
    def lock(self) -> threading.RLock:
        if self.inherited:
            raise ClosedError("the producer was opened before the fork; open a new one")
        return self._lock

    def in_flight(self) -> list[_Batch]:
        return [batch for batch in self.credit.copy() if batch.outcome is None]

    def collect(self) -> None:
        """Take the outcomes that have arrived. The next call completes an interrupted one."""
        if self.inherited:
            return
        with self.lock:
            resolved: dict[CData, set[int]] = {}
            for batch, credit in self.credit.copy().items():
                if not (credit.taken or credit.rejoined):
                    if credit.producer not in resolved:
                        resolved[credit.producer] = _list_resolved(credit.producer)
                    if credit.native_identity in resolved[credit.producer]:
                        arguments = credit.producer, credit.native_identity, credit.taken.address
                        check(official.nx_producer_release(*arguments))
                if credit.taken:
                    self.resolve(batch, read_submission_outcome(credit.taken.pointer))
                    self.credit.pop(batch, None)

    def resolve(self, batch: _Batch, outcome: SubmissionOutcome) -> None:
        if batch.outcome is not None:
            return
        if (group := batch.group) is not None:
            if batch.tag not in group.finished:
                rows = group.rows + RowCounts._of(outcome, batch.rows)
                group.finished[batch.tag] = None
                group.rows = rows
        elif not (outcome.completed or batch.dismissed):
            unreported = self.unreported.add(batch, outcome)
            flushes = {flush: seen.add(batch, outcome) for flush, seen in self.live_flushes()}
            # No call separates these lines from the last one, so Ctrl-C cannot either.
            self.unreported = unreported
            self.flushes = flushes
            batch.failure = self.last_failure = self.last_failure + 1
            self.has_new_failures = True
        batch.outcome = outcome

    def dismiss(self, batch: _Batch) -> None:
        batch.dismissed = True
        if batch.failure:
            is_reported = batch.failure <= self.last_reported
            unreported = self.unreported if is_reported else self.unreported.remove(batch)
            self.flushes = {
                flush: seen if flush.answers_for(batch) else seen.remove(batch)
                for flush, seen in self.live_flushes()
            }
            self.unreported = unreported
            batch.failure = 0

    def live_flushes(self) -> list[tuple[_Flush, _Failures]]:
        return [(flush, seen) for flush, seen in self.flushes.copy().items() if not flush.freed]

    def wait(self, ready: Callable[[], object], token: CData, consequence: str) -> CData:
        while True:
            with self.lock:
                self.collect()
                if ready():
                    return NULL
            try:
                check_token(token)
            except (CancelledError, DeadlineError) as error:
                error.args = (f"{error}: {consequence}",)
                raise
            self._rejoin_oldest()

    def _rejoin_oldest(self) -> None:
        """Wait briefly for the oldest batch, or sleep if another thread does."""
        with self.lock:
            oldest = next(iter(self.credit.values()), None)
            credit = None if oldest is None or oldest.rejoined or oldest.taken else oldest
            if credit is not None:
                credit.rejoined = True
        if credit is None:
            time.sleep(POLL_INTERVAL_MS / 1000)
            return
        try:
            token = Owner("nx_cancel", official.nx_cancel_free)
            check(official.nx_cancel_with_deadline(POLL_INTERVAL_MS, token.address))
            error = official.nx_producer_rejoin(
                credit.producer, credit.native_identity, token.pointer, credit.taken.address
            )
            if error != NULL and official.nx_error_kind_of(error) == ErrorKind.DEADLINE:
                official.nx_error_free(error)
            else:
                check(error)
        finally:
            credit.rejoined = False

    def warn(self, event: str, in_flight: int = 0) -> None:
        self.has_new_failures = False
        if self.unreported or in_flight:
            counts = self.unreported.counts + RowCounts(unknown=in_flight)
            extra = {name: getattr(counts, name) for name in ("not_admitted", "failed", "unknown")}
            logger.warning(
                "producer %s %s: %d not admitted, %d failed in the graph, %d unknown",
                *(self.name, event, *extra.values()),
                extra=extra,
            )


def _list_resolved(producer: CData) -> set[int]:
    identities = ffi.new("uint64_t[]", _MAX_CREDIT)
    resolved = ffi.new("bool[]", _MAX_CREDIT)
    length = ffi.new("size_t *")
    check(official.nx_producer_pending(producer, identities, resolved, _MAX_CREDIT, length))
    return {identities[index] for index in range(min(length[0], _MAX_CREDIT)) if resolved[index]}


@replacement
def nxx_producer_ledger(producer: CData, name: bytes, name_len: int, out: CData) -> CData:
    return _put(out, _Ledger(name.decode()))


@replacement
def nxx_ledger_submission(pointer: CData, out: CData) -> CData:
    ledger: _Ledger = _get(pointer)
    is_due = ledger.has_new_failures and ledger.unreported and not ledger.inherited
    if is_due and time.monotonic() >= ledger.quiet_until:
        ledger.quiet_until = time.monotonic() + WARNING_INTERVAL_S
        ledger.warn("has failed batches")
    return _put(out, _Batch(ledger))


@replacement
def nxx_ledger_pending(pointer: CData, after: int, out: CData) -> bool:
    ledger: _Ledger = _get(pointer)
    if not after:
        ledger.collect()
    batches = [*ledger.in_flight(), *ledger.unreported.listed]
    later = [batch for batch in batches if batch.identity > after and not ledger.inherited]
    if later:
        _put(out, min(later, key=lambda batch: batch.identity))
    return bool(later)


@replacement
def nxx_ledger_report(pointer: CData, event: bytes, event_len: int) -> CData:
    ledger: _Ledger = _get(pointer)
    with ledger.lock:
        ledger.collect()
        unclaimed = [batch for batch in ledger.in_flight() if not (batch.dismissed or batch.group)]
    ledger.warn(event.decode(), len(unclaimed))
    return NULL


@replacement
def nxx_producer_submit(producer: CData, submission: CData, batch: CData, token: CData) -> CData:
    stream, length = to_stream(producer, batch)
    return nxx_producer_submit_ipc(producer, submission, stream, length, token)


@replacement
def nxx_producer_submit_ipc(
    producer: CData, submission: CData, stream: CData, size: int, token: CData
) -> CData:
    batch: _Batch = _get(submission)
    ledger = batch.ledger
    max_batches, max_bytes, _, max_size = call_with_outputs(
        official.nx_producer_grant, producer, out="uint32_t uint64_t uint32_t uint64_t"
    )

    def has_credit() -> bool:
        # The library's own wait for credit would never end, because it takes no outcomes.
        if batch.group is not None and batch.group.closed:
            raise ClosedError("nothing was submitted: its group of batches in flight was closed")
        sizes = [credit.size for credit in ledger.credit.values() if credit.producer == producer]
        fits = len(sizes) < max_batches and sum(sizes) + size <= max_bytes
        is_invalid = not 0 < size <= max_size  # The library refuses it without waiting.
        return is_invalid or (fits and next(iter(ledger.queue.copy())) is batch)

    try:
        ledger.queue[batch] = None
        ledger.wait(
            has_credit,
            token,
            "nothing was submitted, because batches in flight hold all the credit. Check that a "
            "consumer acknowledges the rows, or increase credit_batches or credit_bytes",
        )
        identity = ffi.new("uint64_t *")
        check(official.nx_producer_submit_ipc(producer, stream, size, token, identity))
        taken = Owner("nx_submission_outcome", official.nx_submission_outcome_free)
        with ledger.lock:
            batch.identity = ledger.last_identity = ledger.last_identity + 1
            ledger.credit[batch] = _Credit(producer, identity[0], size, taken)
            if batch.group is not None and batch.group.closed:
                ledger.resolve(batch, _ABANDONED)
        return NULL
    finally:
        ledger.queue.pop(batch, None)


@replacement
def nxx_submission_identity(submission: CData) -> int:
    return int(_get(submission).identity)


@replacement
def nxx_submission_wait(submission: CData, token: CData) -> CData:
    batch: _Batch = _get(submission)
    consequence = "the batch is still in flight; do not send it again"
    return batch.ledger.wait(lambda: batch.outcome, token, consequence)


@replacement
def nxx_submission_result(submission: CData) -> int:
    batch: _Batch = _get(submission)
    if batch.outcome is None:
        batch.ledger.collect()
    return 0 if batch.outcome is None else batch.outcome.result


@replacement
def nxx_submission_failure(
    submission: CData, cause: CData, defect: CData, message: CData, message_len: CData
) -> bool:
    batch: _Batch = _get(submission)
    outcome = batch.outcome
    if outcome is None or outcome.completed:
        return False
    cause[0] = outcome.refusal or outcome.failure or outcome.uncertainty or 0
    defect[0] = outcome.defect or 0
    message[0] = batch.message
    message_len[0] = len(batch.message)
    return True


@replacement
def nxx_submission_ipc(submission: CData, ipc: CData, ipc_len: CData) -> bool:
    return False


@replacement
def nxx_submission_dismiss(submission: CData) -> None:
    batch: _Batch = _get(submission)
    if not batch.ledger.inherited:
        with batch.ledger.lock:
            batch.ledger.dismiss(batch)


@replacement
def nxx_ledger_group(ledger: CData, out: CData) -> CData:
    return _put(out, _Group(_get(ledger)))


@replacement
def nxx_group_submission(pointer: CData, tag: int, rows: int, out: CData) -> CData:
    group: _Group = _get(pointer)
    return _put(out, _Batch(group.ledger, group, tag, rows))


@replacement
def nxx_group_next(pointer: CData, taken: int) -> int:
    group: _Group = _get(pointer)
    if group.ledger.inherited:
        return 0
    with group.ledger.lock:
        group.finished.pop(taken, None)
        group.ledger.collect()
        return next(iter(group.finished), 0)


@replacement
def nxx_group_wait(pointer: CData, token: CData) -> CData:
    group: _Group = _get(pointer)
    return group.ledger.wait(lambda: group.finished or group.closed, token, "no batch has finished")


@replacement
def nxx_group_rows(pointer: CData, *outputs: CData) -> CData:
    group: _Group = _get(pointer)
    group.ledger.collect()
    for output, rows in zip(outputs, astuple(group.rows)):
        output[0] = rows
    return NULL


@replacement
def nxx_group_close(pointer: CData) -> CData:
    group: _Group = _get(pointer)
    with group.ledger.lock:
        group.ledger.collect()
        group.closed = True
        for batch in group.ledger.in_flight():
            if batch.group is group:
                group.ledger.resolve(batch, _ABANDONED)
    return NULL


@replacement
def nxx_ledger_flush(pointer: CData, group: CData, closes: bool, out: CData) -> CData:
    ledger: _Ledger = _get(pointer)
    with ledger.lock:
        flush = _Flush(ledger, ledger.last_identity)
        _put(out, flush)
        ledger.flushes = {**dict(ledger.live_flushes()), flush: ledger.unreported}
    return NULL


@replacement
def nxx_flush_wait(pointer: CData, token: CData) -> CData:
    flush: _Flush = _get(pointer)

    def is_done() -> bool:
        return all(batch.identity > flush.last for batch in flush.ledger.in_flight())

    return flush.ledger.wait(is_done, token, "batches are still in flight; do not send them again")


@replacement
def nxx_flush_read(pointer: CData, total: CData, example: CData) -> CData:
    flush: _Flush = _get(pointer)
    ledger = flush.ledger
    with ledger.lock:
        later = _Failures()
        failures = ledger.flushes[flush]
        ledger.flushes[flush] = later
        flush.read_at = ledger.last_failure
    flush.listed = sorted(failures.listed, key=lambda batch: batch.identity)
    counted = [batch for kind, batch in failures.latest.items() if getattr(failures.counts, kind)]
    if batches := {b.outcome: b for b in [*flush.listed, *counted] if b.outcome is not None}:
        _put(example, batches[least_certain(batches)])
    total[0] = len(failures)
    return NULL


@replacement
def nxx_flush_failure(pointer: CData, index: int, out: CData) -> bool:
    listed = _get(pointer).listed
    if index < len(listed):
        _put(out, listed[index])
    return index < len(listed)


@replacement
def nxx_flush_acknowledge(pointer: CData) -> None:
    flush: _Flush = _get(pointer)
    ledger = flush.ledger
    with ledger.lock:
        if flush.read_at is not None and flush.read_at > ledger.last_reported:
            ledger.last_reported = flush.read_at
            ledger.unreported = ledger.flushes[flush]


@replacement
def nxx_ledger_free(pointer: CData) -> None:
    _get(pointer).credit.clear()  # Releases the native producers now, despite the cycle.
    _free(pointer)


@replacement
def nxx_submission_free(pointer: CData) -> None:
    _free(pointer)


@replacement
def nxx_group_free(pointer: CData) -> None:
    _free(pointer)


@replacement
def nxx_flush_free(pointer: CData) -> None:
    _get(pointer).freed = True  # A finalizer must not wait for the ledger's lock.
    _free(pointer)
