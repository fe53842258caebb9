"""Credit and outcome accounting for one producer, shared by the blocking and asyncio APIs.

A batch holds its credit until its outcome is taken, and an outcome can be taken only once (Client
manual, B-14). So credit is reserved here, where a waiting caller can keep taking outcomes, and
``nx_producer_submit`` never has to wait for it.
"""

from __future__ import annotations

import math
import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from nervix_ffi._native.handle import Handle
from nervix_ffi._native.library import ffi, lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.marshal import check
from nervix_ffi._native.owner import Owner
from nervix_ffi._results.contract import Grant
from nervix_ffi._results.submission import SubmissionOutcome, read_submission_outcome
from nervix_ffi.enums import SubmissionResult
from nervix_ffi.errors import ClosedError, Error, InvalidArgumentError

#: How long to wait for batches in flight after an exception or a cancellation.
EXIT_FLUSH_TIMEOUT_S = 2.0
#: Failed batches that are kept for the next BatchFailed. Further ones are only counted.
MAX_LISTED = 100
#: How often an idle producer with batches in flight checks for failures.
WATCH_INTERVAL_S = 1.0
#: The shortest time between two warnings about one producer's failures.
LOG_INTERVAL_S = 10.0
#: Not 0, which another library may use as an identity.
_NOT_SUBMITTED = 2**64 - 1


def exit_flush_timeout(error: BaseException) -> float:
    """Return how long to keep flushing after the error has interrupted ``close``."""
    # A timeout, a token or Ctrl-C asks to end this very flush.
    return 0 if isinstance(error, (Error, KeyboardInterrupt)) else EXIT_FLUSH_TIMEOUT_S


class Ticket:
    """One batch, from its wait for credit until its outcome.

    The ticket owns the memory that the library writes the identity and the outcome to, so neither
    is lost when the caller is interrupted just after the call.
    """

    __slots__ = ("handle", "identity_ptr", "ignored", "outcome", "report", "takers")

    def __init__(self, *, ignored: bool = False) -> None:
        #: Whether the caller accounts for a failure, so that the producer need not.
        self.ignored = ignored
        self.identity_ptr = ffi.new("uint64_t *", _NOT_SUBMITTED)
        self.outcome: SubmissionOutcome | None = None
        #: The out-parameters of the calls that are trying to take the outcome.
        self.takers: list[Owner] = []
        self.report: FailureReport | None = None
        #: Keeps the native producer alive until the outcome, across a close or a reopen (P-7).
        self.handle: Handle

    @property
    def identity(self) -> int:
        """The library's number for the batch, once it is submitted."""
        return int(self.identity_ptr[0])

    @property
    def submitted(self) -> bool:
        """Whether the library has accepted the batch."""
        return bool(self.identity_ptr[0] != _NOT_SUBMITTED)


class FailureReport:
    """Failed batches that the program has not seen yet."""

    def __init__(self, latest: SubmissionOutcome) -> None:
        self.latest = latest
        self.counts: Counter[int] = Counter()
        self.tickets: list[Ticket] = []
        #: Whether the log is up to date.
        self.logged = False


class SubmissionTracker:
    """The batches of a producer. Thread-safe; no method waits for the server."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._pid = os.getpid()
        # Reentrant, because signal handlers and finalizers can run while it is held.
        self._lock = threading.RLock()
        #: Batches that wait for credit, in order, each with the function that wakes its caller.
        self._queue: dict[Ticket, Callable[[], object]] = {}
        #: Batches that hold credit, with their size in bytes.
        self._credit: dict[Ticket, int] = {}
        self._report: FailureReport | None = None
        self._logged_at = -math.inf
        self._timer: threading.Timer | None = None

    def reserve(self, ticket: Ticket, size: int, grant: Grant) -> bool:
        """Give the batch its credit if it is first in line and fits (P-4)."""
        with self._lock:
            if (
                not self.is_next(ticket)
                or len(self._credit) >= grant.batches
                or (self._credit and sum(self._credit.values()) + size > grant.bytes)
            ):
                return False
            self._credit[ticket] = size
            self._dequeue(ticket)
            return True

    def enqueue(self, ticket: Ticket, wake: Callable[[], object]) -> None:
        """Put the batch in line for credit. ``wake`` is called when it becomes the first."""
        with self._lock:
            self._queue[ticket] = wake

    def is_next(self, ticket: Ticket) -> bool:
        """Return whether no other batch is in line before this one."""
        with self._lock:
            return next(iter(self._queue), ticket) is ticket

    def _dequeue(self, ticket: Ticket) -> None:
        if self._queue.pop(ticket, None) and self._queue:
            next(iter(self._queue.values()))()

    def end_submit(self, ticket: Ticket) -> None:
        """Watch the batch if it was submitted, and otherwise release what it reserved."""
        with self._lock:
            if ticket.submitted:
                self._start_timer()
            else:
                self._credit.pop(ticket, None)
                self._dequeue(ticket)
                ticket.handle.close()

    def in_flight(self) -> list[Ticket]:
        """Return the submitted batches that have no outcome, oldest first."""
        with self._lock:
            return [ticket for ticket in list(self._credit) if ticket.submitted]

    def pending(self) -> list[Ticket]:
        """Return the listed failures and the batches in flight."""
        with self._lock:
            return [*(self._report.tickets if self._report else ()), *self.in_flight()]

    def collect(self) -> None:
        """Take the outcomes that have arrived."""
        with self._lock, suppress(ClosedError):  # Handles are closed after a fork.
            resolved: dict[object, set[int]] = {}
            for ticket in self.in_flight():
                if ticket.takers or ticket.outcome:
                    self._record(ticket)
                    continue
                producer = ticket.handle.pointer
                if producer not in resolved:
                    resolved[producer] = _list_resolved(ticket.handle, len(self._credit))
                if ticket.identity in resolved[producer]:
                    with self.taking(ticket) as out:
                        check(lib.nx_producer_release(producer, ticket.identity, out.address))

    @contextmanager
    def taking(self, ticket: Ticket) -> Iterator[Owner]:
        """Provide the out-parameter for a call that takes the outcome, and record what it gets.

        Several callers may try at once. One that loses the race leaves the block without an error,
        possibly before the winner has recorded the outcome.
        """
        out, taken = Owner("nx_submission_outcome", lib.nx_submission_outcome_free), False
        try:
            with self._lock:
                ticket.takers.append(out)
            yield out
        except InvalidArgumentError:
            taken = True
        except ClosedError:
            if ticket.outcome is None:
                raise
        finally:
            with self._lock:
                self._record(ticket)
                ticket.takers = [other for other in ticket.takers if other is not out]
                if taken and not ticket.takers and ticket.outcome is None:
                    message = "the call that received its outcome was interrupted"
                    ticket.outcome = SubmissionOutcome(SubmissionResult.OUTCOME_UNKNOWN, message)
                    self._record(ticket)

    def _record(self, ticket: Ticket) -> None:
        """Record an outcome that was taken. Idempotent, so the next call repairs an interrupt."""
        for out in ticket.takers:
            if ticket.outcome is None and out:
                ticket.outcome = read_submission_outcome(out.pointer)
        outcome = ticket.outcome
        if outcome is None:
            return
        if not (outcome.completed or ticket.ignored or ticket.report):
            report = self._report = self._report or FailureReport(outcome)
            report.latest, report.logged = outcome, False
            report.counts[outcome.result] += 1
            if len(report.tickets) < MAX_LISTED:
                report.tickets.append(ticket)
            ticket.report = report
        ticket.handle.close()  # Wakes the other takers.
        if self._credit.pop(ticket, None) is not None:
            logger.debug("batch %s of %s: %s", ticket.identity, self._name, outcome)

    def ignore(self, ticket: Ticket) -> None:
        """Leave the batch out of errors and warnings."""
        with self._lock:
            ticket.ignored = True
            report, ticket.report = ticket.report, None
            if report is not None and report is self._report and ticket.outcome is not None:
                report.counts[ticket.outcome.result] -= 1
                report.tickets = [other for other in report.tickets if other is not ticket]
                if not report.counts.total():
                    self._report = None

    def take_failures(self) -> FailureReport | None:
        """Return the unseen failures, which the caller must raise."""
        with self._lock:
            report, self._report = self._report, None
        return report

    def log_failures(self) -> None:
        """Warn about new failures, at most once in LOG_INTERVAL_S."""
        with self._lock:
            report = self._report
            if not report or report.logged or time.monotonic() < self._logged_at + LOG_INTERVAL_S:
                return
            self._logged_at = time.monotonic()
        self._warn("has failed batches", in_flight=0)

    def log_unfinished(self, event: str) -> None:
        """Warn about every batch that is not known to be completed, if there is one."""
        self.collect()
        self._warn(event, in_flight=sum(not ticket.ignored for ticket in self.in_flight()))

    def _warn(self, event: str, in_flight: int) -> None:
        with self._lock:
            report = self._report
            counts = Counter(report.counts if report else ())
            if report:
                report.logged = True
        if report or in_flight:
            not_admitted = counts.pop(SubmissionResult.NOT_ADMITTED, 0)
            failed = counts.pop(SubmissionResult.PROCESSING_FAILED, 0)
            unknown = counts.total() + in_flight
            logger.warning(
                "producer %s %s: %d not admitted, %d failed in the graph, %d unknown%s",
                *(self._name, event, not_admitted, failed, unknown),
                f". Most recently, {report.latest}" if report else "",
                extra={"not_admitted": not_admitted, "failed": failed, "unknown": unknown},
            )

    def _start_timer(self) -> None:
        if self._timer is None or not self._timer.is_alive():
            self._timer = threading.Timer(WATCH_INTERVAL_S, self._watch)
            self._timer.name, self._timer.daemon = "nervix-producer-watch", True
            with suppress(RuntimeError):  # No thread can start during interpreter shutdown.
                self._timer.start()

    def _watch(self) -> None:
        self.collect()
        self.log_failures()
        with self._lock:
            self._timer = None
            if self._credit or (self._report and not self._report.logged):
                self._start_timer()

    def stop_timer(self) -> None:
        """End the timer's thread, unless it still has batches to watch."""
        with self._lock:
            if self._timer is not None and not self._credit:
                self._timer.cancel()
                self._timer = None

    def finalize(self) -> None:
        """Report what is left when the producer is garbage collected or the interpreter exits."""
        if os.getpid() != self._pid:
            return
        self.collect()
        if self._credit or (self._report and not self._report.logged):
            self.log_unfinished("was discarded with unfinished batches")
        if not threading.main_thread().is_alive():
            return  # At exit, waking a daemon thread that still waits would only print an error.
        with self._lock:
            while self._credit:
                self._credit.popitem()[0].handle.close()
        self.stop_timer()


def _list_resolved(producer: Handle, capacity: int) -> set[int]:
    identities, resolved = ffi.new("uint64_t[]", capacity), ffi.new("bool[]", capacity)
    count = ffi.new("size_t *")
    check(lib.nx_producer_pending(producer.pointer, identities, resolved, capacity, count))
    return {identities[index] for index in range(min(count[0], capacity)) if resolved[index]}
