"""The ledger, for a library in which a batch holds its credit until its outcome is taken (B-14).

There is no thread: every call takes the outcomes that have arrived, and a waiting call polls.
"""

from __future__ import annotations

import math
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import astuple, dataclass, field, replace
from functools import partial

from nervix_ffi._adapter.batches import read_grant, to_stream
from nervix_ffi._adapter.calls import check_token, new_token
from nervix_ffi._native.atomic import call_atomically
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.library import CData, ffi, official
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import NULL, call_with_outputs, check, unsupported_error
from nervix_ffi._native.owner import Owner
from nervix_ffi._results.ledger import Flush, Group, Ledger, Ticket
from nervix_ffi._results.submission import RowCounts, SubmissionOutcome, least_certain, status_of
from nervix_ffi._util.enum import E, enum_or_int
from nervix_ffi.enums import (
    BatchDefect,
    ProcessingFailure,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
)
from nervix_ffi.errors import CancelledError, ClosedError, DeadlineError

#: The library can wait for only one batch. This is how long a later one can go unnoticed.
POLL_INTERVAL_S = 0.005

#: These four are as in the bundled library.
MAX_LISTED = 100
MAX_CREDIT = 1024
WARNING_INTERVAL_S = 10.0
_ABANDONED = SubmissionOutcome(
    SubmissionResult.OUTCOME_UNKNOWN,
    "it was still in flight when the wait for it ended",
    uncertainty=SubmissionUncertainty.INTERRUPTED,
)


@dataclass(eq=False)
class _Credit:
    """A batch whose outcome the library still has."""

    #: Keeps the native producer alive after it is closed (P-7).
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
    listed: tuple[_Ticket, ...] = ()
    #: The latest of each kind, to stand for those that are only counted.
    latest: dict[str, _Ticket] = field(default_factory=dict)

    def add(self, ticket: _Ticket, outcome: SubmissionOutcome) -> _Failures:
        listed = (*self.listed, ticket)[:MAX_LISTED]
        latest = {**self.latest, status_of(outcome): ticket}
        return _Failures(self.counts + RowCounts._of(outcome, 1), listed, latest)

    def remove(self, ticket: _Ticket) -> _Failures:
        listed = tuple(other for other in self.listed if other is not ticket)
        return replace(self, counts=self.counts + RowCounts._of(ticket.outcome, -1), listed=listed)

    def __len__(self) -> int:
        return sum(astuple(self.counts))


class EmulatedLedger(Ledger):
    """Its tickets refer to it weakly, because a cycle would keep the session connected."""

    def _open(self, producer: CData) -> CData:
        self.last_identity = 0
        self.credit: dict[_Ticket, _Credit] = {}
        #: The submits that wait for credit, in order.
        self.queue: dict[_Ticket, None] = {}
        self.last_failure = 0
        self.last_reported = 0
        self.unreported = _Failures()
        #: Each flush has its own failures, so that one cannot hide them from another.
        self.flushes: dict[weakref.ref[_Flush], _Failures] = {}
        #: The dismissed and the acknowledged. Ctrl-C could follow the release of a lock.
        self.reported: deque[_Ticket | _Flush] = deque()
        self._warned_failure = 0
        self._quiet_until = -math.inf
        self._lock = threading.RLock()
        return NULL

    def new_ticket(self) -> Ticket:
        self.lock()  # Raises now, because the submit runs on a worker.
        is_due = self.last_failure > self._warned_failure and time.monotonic() >= self._quiet_until
        if is_due and self.try_collect() and self.unreported:
            self._quiet_until = time.monotonic() + WARNING_INTERVAL_S
            self._warn("has failed batches")
        return _Ticket(self)

    def new_group(self) -> Group:
        return _Group(self)

    def begin_flush(self, *, closes: bool = False) -> Flush:
        return _Flush(self)

    def pending(self) -> Iterator[Ticket]:
        if self.try_collect():
            yield from sorted({*self.in_flight(), *self.unreported.listed}, key=_Ticket.identity)

    def report_batches(self, event: str) -> None:
        if self.try_collect():
            unclaimed = [each for each in self.in_flight() if not (each.dismissed or each.group)]
            self._warn(f"{event} with unfinished batches", len(unclaimed))

    def lock(self) -> threading.RLock:
        """Return the lock. Raises if waiting for it, here or on a worker, would never end."""
        if self.is_inherited:
            raise ClosedError("the producer was opened before the fork; open a new one")
        if self._is_locked_here():
            raise unsupported_error("a producer's call from a handler that interrupted another one")
        return self._lock

    def _is_locked_here(self) -> bool:
        return self._lock._is_owned()  # type: ignore[attr-defined,no-any-return]

    def try_collect(self) -> bool:
        """Collect, unless this interrupts a collection. Return False in a forked child."""
        if not (self.is_inherited or self._is_locked_here()):
            with self._lock:
                self.collect()
        return not self.is_inherited

    def collect(self) -> None:
        """Take the outcomes that have arrived. The next call completes an interrupted one."""
        while self.reported:
            self.reported[0].mark_reported(self)
            self.reported.popleft()
        resolved = None
        for ticket, credit in self.credit.copy().items():
            if not (credit.taken or credit.rejoined):
                resolved = _list_resolved(credit.producer) if resolved is None else resolved
                if credit.native_identity in resolved:
                    arguments = credit.producer, credit.native_identity, credit.taken.address
                    check(official.nx_producer_release(*arguments))
            if credit.taken:
                self.resolve(ticket, _read_outcome(credit.taken.pointer))
                del self.credit[ticket]

    def resolve(self, ticket: _Ticket, outcome: SubmissionOutcome) -> None:
        # No call separates the assignments from the last line, so Ctrl-C cannot either.
        if ticket.outcome is not None:
            return
        if ticket.group is not None:
            if (group := ticket.group()) is not None:
                group.rows += RowCounts._of(outcome, ticket.rows)
                group.finished[ticket.key] = None
        elif not (outcome.completed or ticket.dismissed):
            unreported = self.unreported.add(ticket, outcome)
            flushes = {key: seen.add(ticket, outcome) for key, seen in self.flushes.items()}
            self.unreported = unreported
            self.flushes = flushes
            ticket.failure = self.last_failure = self.last_failure + 1
        ticket.outcome = outcome

    def in_flight(self) -> list[_Ticket]:
        return [ticket for ticket in self.credit.copy() if ticket.outcome is None]

    def waiting_for(self, ready: Callable[[], object], consequence: str) -> Callable[..., CData]:
        """Return a ``wait_function``."""
        self.lock()  # Raises now, because the function runs on a worker.
        return partial(self.wait_until, ready, consequence)

    def wait_until(
        self, ready: Callable[[], object], consequence: str, _: CData, token: CData
    ) -> CData:
        while True:
            with self.lock():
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
        with self.lock():
            oldest = next(iter(self.credit.values()), None)
            credit = None if oldest is None or oldest.rejoined or oldest.taken else oldest
            if credit is not None:
                credit.rejoined = True
        if credit is None:
            time.sleep(POLL_INTERVAL_S)
            return
        try:
            token = new_token(Deadline(POLL_INTERVAL_S, None))
            batch = credit.producer, credit.native_identity
            with suppress(DeadlineError):
                check(official.nx_producer_rejoin(*batch, token, credit.taken.address))
        finally:
            credit.rejoined = False

    def _warn(self, event: str, in_flight: int = 0) -> None:
        self._warned_failure = self.last_failure
        if self.unreported or in_flight:
            counts = self.unreported.counts + RowCounts(unknown=in_flight)
            extra = {name: getattr(counts, name) for name in ("not_admitted", "failed", "unknown")}
            logger.warning(
                "producer %s %s: %d not admitted, %d failed in the graph, %d unknown",
                *(self.name, event, *extra.values()),
                extra=extra,
            )


class _Ticket(Ticket):
    def __init__(
        self, ledger: EmulatedLedger, group: _Group | None = None, key: int = 0, rows: int = 0
    ) -> None:
        super().__init__(NULL)
        self._ledger: EmulatedLedger = weakref.proxy(ledger)
        self._identity = 0
        self.group = None if group is None else weakref.ref(group)
        self.key = key
        self.rows = rows
        self.outcome: SubmissionOutcome | None = None
        self.dismissed = False
        #: Its number among the ledger's failures. Zero if it is not one, or was dismissed.
        self.failure = 0

    @property
    def wait_function(self) -> Callable[..., CData]:
        consequence = "the batch is still in flight; do not send it again"
        return self._ledger.waiting_for(lambda: self.outcome, consequence)

    def submit(self, producer: CData, batch: CData, token: CData) -> CData:
        stream, size = to_stream(producer, batch)
        return self.submit_ipc(producer, stream, size, token)

    def submit_ipc(self, producer: CData, stream: CData, size: int, token: CData) -> CData:
        ledger = self._ledger
        group = self.group() if self.group else None
        grant = read_grant(producer)

        def has_credit() -> bool:
            # The library's own wait for credit would never end, because it takes no outcomes.
            if group is not None and group.closed:
                raise ClosedError("nothing was submitted: its group of batches was closed")
            sizes = [credit.size for credit in ledger.credit.values()]
            fits = len(sizes) < grant.batches and sum(sizes) + size <= grant.bytes
            is_invalid = not 0 < size <= grant.max_batch_bytes  # It is refused without a wait.
            return is_invalid or (fits and next(iter(ledger.queue.copy())) is self)

        consequence = (
            "nothing was submitted, because batches in flight hold all the credit. Check that a "
            "consumer acknowledges the rows, or increase credit_batches or credit_bytes"
        )
        try:
            ledger.queue[self] = None
            ledger.wait_until(has_credit, consequence, producer, token)
            (identity,) = call_with_outputs(
                official.nx_producer_submit_ipc, producer, stream, size, token, out="uint64_t"
            )
            taken = Owner("nx_submission_outcome", official.nx_submission_outcome_free)
            with ledger.lock():
                self._identity = ledger.last_identity = ledger.last_identity + 1
                ledger.credit[self] = _Credit(producer, identity, size, taken)
                if group is not None and group.closed:
                    ledger.resolve(self, _ABANDONED)
            return NULL
        finally:
            ledger.queue.pop(self, None)

    def identity(self) -> int:
        return self._identity

    def read(self) -> SubmissionOutcome | None:
        if self.outcome is None:
            self._ledger.try_collect()
        return self.outcome

    def read_rows(self, schema: object) -> None:
        return None

    def dismiss(self) -> None:
        call_atomically(self._ledger.reported.append, self)

    def mark_reported(self, ledger: EmulatedLedger) -> None:
        self.dismissed = True
        if self.failure:
            unreported = ledger.unreported
            if self.failure > ledger.last_reported:
                unreported = unreported.remove(self)
            ledger.flushes = {
                key: seen if flush.answers_for(self) else seen.remove(self)
                for key, seen in ledger.flushes.items()
                if (flush := key()) is not None
            }
            ledger.unreported = unreported
            self.failure = 0


class _Flush(Flush):
    def __init__(self, ledger: EmulatedLedger) -> None:
        self.pointer = NULL
        self._ledger: EmulatedLedger = weakref.proxy(ledger)
        #: The ledger's last failure when the flush was read. It then collects the later ones.
        self._read_at: int | None = None
        with ledger.lock():
            ledger.collect()
            #: The identity of the last batch that it waits for.
            self._last = ledger.last_identity
            others = {key: seen for key, seen in ledger.flushes.items() if key() is not None}
            ledger.flushes = {**others, weakref.ref(self): ledger.unreported}

    @property
    def wait_function(self) -> Callable[..., CData]:
        return self._ledger.waiting_for(
            lambda: all(ticket.identity() > self._last for ticket in self._ledger.in_flight()),
            "batches are still in flight; do not send them again",
        )

    def answers_for(self, ticket: _Ticket) -> bool:
        """Return whether dismissing a failed batch makes no difference to this flush."""
        if self._read_at is None:
            return ticket.identity() <= self._last
        return ticket.failure <= self._read_at

    def read(self) -> tuple[SubmissionOutcome, int, list[Ticket]] | None:
        ledger = self._ledger
        with ledger.lock():
            ledger.collect()
            failures = ledger.flushes[weakref.ref(self)]
            ledger.flushes[weakref.ref(self)] = _Failures()
            self._read_at = ledger.last_failure
        if not failures:
            return None
        listed = sorted(failures.listed, key=_Ticket.identity)
        counted = [each for kind, each in failures.latest.items() if getattr(failures.counts, kind)]
        tickets = {each.outcome: each for each in [*listed, *counted] if each.outcome is not None}
        outcome = least_certain(tickets)
        return outcome, len(failures), [*listed] or [tickets[outcome]]

    def acknowledge(self) -> None:
        call_atomically(self._ledger.reported.append, self)

    def mark_reported(self, ledger: EmulatedLedger) -> None:
        if self._read_at is not None and self._read_at > ledger.last_reported:
            ledger.unreported = ledger.flushes[weakref.ref(self)]
            ledger.last_reported = self._read_at


class _Group(Group):
    _ledger: EmulatedLedger

    def __init__(self, ledger: EmulatedLedger) -> None:
        super().__init__(ledger, NULL)
        #: The keys of the finished batches, in order.
        self.finished: dict[int, None] = {}
        self.rows = RowCounts()
        self.closed = False

    @property
    def wait_function(self) -> Callable[..., CData]:
        consequence = "no batch has finished"
        return self._ledger.waiting_for(lambda: self.finished or self.closed, consequence)

    def new_ticket(self, key: int, rows: int) -> Ticket:
        self._ledger.lock()  # Raises now, because the submit runs on a worker.
        return _Ticket(self._ledger, self, key, rows)

    def next(self, taken: int) -> int:
        if self._ledger.is_inherited:
            return 0
        with self._ledger.lock():
            self.finished.pop(taken, None)
            self._ledger.collect()
            return next(iter(self.finished), 0)

    def counts(self) -> RowCounts:
        self._ledger.try_collect()
        return self.rows

    def close(self) -> None:
        with self._ledger.lock():
            self._ledger.collect()
            self.closed = True
            for ticket in self._ledger.in_flight():
                if ticket.group is not None and ticket.group() is self:
                    self._ledger.resolve(ticket, _ABANDONED)


def _list_resolved(producer: CData) -> set[int]:
    identities = ffi.new("uint64_t[]", MAX_CREDIT)
    resolved = ffi.new("bool[]", MAX_CREDIT)
    (length,) = call_with_outputs(
        official.nx_producer_pending, producer, identities, resolved, MAX_CREDIT, out="size_t"
    )
    return {identities[index] for index in range(min(length, MAX_CREDIT)) if resolved[index]}


def _read_outcome(outcome: CData) -> SubmissionOutcome:
    def detail(name: str, kind: type[E], c_type: str) -> E | int:
        function = getattr(official, f"nx_submission_outcome_{name}")
        return enum_or_int(kind, *call_with_outputs(function, outcome, out=c_type))

    result = enum_or_int(SubmissionResult, official.nx_submission_outcome_result(outcome))
    if result == SubmissionResult.COMPLETED:
        return SubmissionOutcome(result)
    (message,) = call_with_outputs(official.nx_submission_outcome_message, outcome, out="text")
    refusal = defect = failure = uncertainty = None
    if result == SubmissionResult.NOT_ADMITTED:
        refusal = detail("refusal", SubmissionRefusal, "nx_submission_refusal")
        if refusal == SubmissionRefusal.INVALID_BATCH:
            defect = detail("defect", BatchDefect, "nx_batch_defect")
    elif result == SubmissionResult.PROCESSING_FAILED:
        failure = detail("failure", ProcessingFailure, "nx_processing_failure")
    elif result == SubmissionResult.OUTCOME_UNKNOWN:
        uncertainty = detail("uncertainty", SubmissionUncertainty, "nx_submission_uncertainty")
    return SubmissionOutcome(result, message, refusal, defect, failure, uncertainty)
