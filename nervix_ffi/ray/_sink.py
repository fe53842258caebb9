"""The part of a write that runs in Ray's tasks."""

from __future__ import annotations

import random
import time
import uuid
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import Any, Literal

import pyarrow
import ray
from ray.data import Datasink

import nervix_ffi
from nervix_ffi import DataError, Error, LoadResult, Producer, RowCounts, Schema, Session, errors
from nervix_ffi.enums import OpenRefusal
from nervix_ffi.ray._ledger import Attempt, Claim, Report
from nervix_ffi.ray._slices import RowStore, hash_slice, iter_slices

#: How often a slice's rows are offered while they are safe to send again.
_SEND_ROUNDS = 4
_MIN_BACKOFF_S = 0.1
_MAX_BACKOFF_S = 5.0
#: How long one server may take to connect and open, before the next is tried.
_ATTEMPT_TIMEOUT_S = 20.0
#: How long a write that is ending waits for the slices in flight.
_DRAIN_TIMEOUT_S = 5.0
_DRAIN_INTERVAL_S = 0.05
_TEMPORARY_REFUSALS = (OpenRefusal.ENDPOINT_UNAVAILABLE, OpenRefusal.NODE_CAPACITY_EXHAUSTED)


class RowsLeftError(Exception):
    """Raised in a task, so that Ray does not take its rows for written."""


def _is_temporary(error: Error) -> bool:
    if isinstance(error, errors.ConnectError):
        return not error.unauthenticated
    if isinstance(error, errors.RejectedError):
        return error.refusal in _TEMPORARY_REFUSALS
    return isinstance(error, (errors.DeadlineError, errors.TransportError))


@dataclass(frozen=True)
class Target:
    """An ingestor, and how to reach it."""

    ingestor: str
    #: With known fields a task runs no command, so it is not redirected to the leader.
    fields: Schema | None
    credit_bytes: int
    open_timeout: float
    connect_options: dict[str, Any] = field(repr=False)


class RoamingProducer:
    """A producer that moves to the next server while refusals and outages may be temporary."""

    def __init__(self, target: Target, turn: int) -> None:
        self._target = target
        self._turn = turn
        self._session: Session | None = None
        self.producer: Producer | None = None

    def open(self, is_stopped: Callable[[], bool] = lambda: False) -> Producer:
        """Return the producer, after opening it if necessary."""
        end = time.monotonic() + self._target.open_timeout
        backoff = _MIN_BACKOFF_S
        while self.producer is None:
            try:
                self._open_once(min(_ATTEMPT_TIMEOUT_S, max(1.0, end - time.monotonic())))
            except Error as error:
                self.close()
                remaining = end - time.monotonic()
                if not _is_temporary(error) or remaining <= 0 or is_stopped():
                    raise
                time.sleep(min(random.uniform(backoff / 2, backoff), remaining))
                backoff = min(2 * backoff, _MAX_BACKOFF_S)
        return self.producer

    def _open_once(self, timeout: float) -> None:
        target = self._target
        servers = target.connect_options["server"]
        first = self._turn % len(servers)
        self._turn += 1
        rotated = {"server": servers[first:] + servers[:first]}
        # Error reporters print variables, so the password is in none.
        self._session = nervix_ffi.connect(**(target.connect_options | rotated), timeout=timeout)
        self.producer = self._session.open_producer(
            target.ingestor,
            target.fields,
            credit_bytes=target.credit_bytes,
            retry=False,
            timeout=timeout,
        )

    def close(self) -> None:
        """Release the credit. Every row is already accounted for."""
        if self.producer is not None:
            with suppress(Error):
                self.producer.close(timeout=_MAX_BACKOFF_S)
        if self._session is not None:
            self._session.close()
        self.producer = None
        self._session = None


def drain(ledger: Any, write: str) -> None:
    """Wait briefly for the slices in flight, which would be unknown if Ray ended their tasks."""
    end = time.monotonic() + _DRAIN_TIMEOUT_S
    while ray.get(ledger.is_sending.remote(write)) and time.monotonic() < end:
        time.sleep(_DRAIN_INTERVAL_S)


@dataclass(eq=False, repr=False)
class Sink(Datasink[None]):
    """Sends a task's rows slice by slice. It claims each in the ledger, and then reports it."""

    target: Target
    ledger: Any
    write_id: str
    idempotent: bool
    checkpointed: bool
    store: RowStore | None
    read_options: nervix_ffi.ReadOptions

    def get_name(self) -> str:
        """Return the name in Ray's logs and progress bars."""
        return "Nervix"

    def write(self, blocks: Iterable[Any], ctx: Any) -> None:
        """Send one task's blocks. Ray calls this on a worker, and again if the worker dies."""
        attempt = Attempt(self.write_id, ctx.task_idx, uuid.uuid4().hex)
        counts = ray.get(self.ledger.begin.remote(attempt))
        if counts is None:
            try:
                if self.store is not None:
                    self.store.check_writable()
            except OSError as error:
                self._abort(error)
            with closing(RoamingProducer(self.target, attempt.task)) as sender:
                for index, table in enumerate(iter_slices(blocks, self.target.credit_bytes)):
                    self._write_slice(attempt, index, table, sender)
            counts = ray.get(self.ledger.finish.remote(attempt))
        if self.checkpointed and counts != RowCounts(counts.completed):
            self._abort()

    def _write_slice(
        self, attempt: Attempt, index: int, table: pyarrow.Table, sender: RoamingProducer
    ) -> None:
        try:  # Before the claim, so that a death meanwhile costs nothing.
            if sender.producer is None and not self._is_stopped():
                sender.open(self._is_stopped)
        except Error as refusal:
            self._stop(refusal)
        digest = hash_slice(table)
        claim: Claim = ray.get(self.ledger.claim.remote(attempt, index, digest, len(table)))
        if claim.done:
            return
        if self.store is not None:
            for stale in claim.discarded:
                self.store.remove(_file_name(attempt, stale))
        result = LoadResult()
        error: Error | None = None
        if not claim.stopped and (self.idempotent or not claim.in_doubt):
            result, error = self._send(sender, table)
        left = _find_left_rows(result, len(table), claim.in_doubt)
        counts = RowCounts(
            result.counts.completed, **{status: sum(map(len, left[status])) for status in left}
        )
        incomplete = result.failed_ranges + result.unknown_ranges + result.not_admitted_ranges
        reasons = [str(rows.outcome) for rows in incomplete[:1] if rows.outcome and not error]
        try:
            error = self._save(table, left, _file_name(attempt, index), error)
            report = Report(counts, self.store is not None, error, reasons)
            must_abort = self.store is None and (error or claim.stopped or counts.not_admitted)
        except (OSError, pyarrow.ArrowException) as failure:
            reasons.append(f"saving failed: {failure}")
            report = Report(counts, False, _relocate(error), reasons)
            must_abort = True
        # An actor runs one caller's calls in order, so this precedes the next claim.
        self.ledger.report.remote(attempt, index, report)
        if must_abort:
            self._abort()

    def _send(
        self, sender: RoamingProducer, table: pyarrow.Table
    ) -> tuple[LoadResult, Error | None]:
        """Return the outcome of the rows, and the error that must stop the write, if any."""
        resend: list[Literal["failed", "unknown"]] = ["unknown"] if self.idempotent else []
        result = LoadResult()
        failure = None
        for _ in range(_SEND_ROUNDS):
            try:
                producer = sender.open(self._is_stopped)
            except Error as error:
                return result, error
            try:
                result = producer.load(
                    table, resume=result, resend=resend, check=False, **self.read_options
                )
            except Error as error:
                result = result if error.load_result is None else error.load_result
                if not (_is_temporary(error) or isinstance(error, errors.ReopenRequiredError)):
                    return result, error
                failure = error
                sender.close()
                continue
            failure = None
            if not (result.not_admitted_ranges or (resend and result.unknown_ranges)):
                break
        return result, failure

    def _save(
        self, table: pyarrow.Table, left: dict[str, list[range]], name: str, error: Error | None
    ) -> Error | None:
        """Save the rows that are left, and restate a bad row's error in terms of its file."""
        bad_row = error.row if isinstance(error, DataError) else None
        file = None
        position = None
        for status, ranges in left.items():
            if self.store is None or not ranges:
                continue
            parts = [table.slice(rows.start, len(rows)) for rows in ranges]
            path = self.store.save(status, name, pyarrow.concat_tables(parts))
            if bad_row is not None and any(bad_row in rows for rows in ranges):
                file = path
                position = sum(len(range(rows.start, min(rows.stop, bad_row))) for rows in ranges)
        return _relocate(error, file, position)

    def _is_stopped(self) -> bool:
        return bool(ray.get(self.ledger.is_stopped.remote(self.write_id)))

    def _stop(self, error: BaseException | None = None) -> None:
        ray.get(self.ledger.stop.remote(self.write_id, error))

    def _abort(self, error: BaseException | None = None) -> None:
        self._stop(error)
        drain(self.ledger, self.write_id)
        raise RowsLeftError("not every row was completed; nervix_ffi.ray.write reports why")


def _relocate(error: Error | None, file: str | None = None, row: int | None = None) -> Error | None:
    """Replace a bad row's number in its slice, which means nothing to the user."""
    if isinstance(error, DataError):
        return DataError(error.reason, file=file, row=row, column=error.column)
    return error


def _file_name(attempt: Attempt, index: int) -> str:
    return f"{attempt.write}-{attempt.task:06}-{index:06}"


def _find_left_rows(result: LoadResult, total: int, in_doubt: bool) -> dict[str, list[range]]:
    """Return the rows of a slice that were not completed, by status."""
    ranges = {
        "not_admitted": result.not_admitted_ranges,
        "failed": result.failed_ranges,
        "unknown": result.unknown_ranges,
    }
    left = {status: [range(rows.first, rows.stop) for rows in ranges[status]] for status in ranges}
    if unread := range(max((rows.stop for rows in result.ranges), default=0), total):
        left["not_admitted"].append(unread)
    if in_doubt:  # An earlier attempt may have sent what this one did not.
        left["unknown"] = sorted(left["unknown"] + left["not_admitted"], key=lambda r: r.start)
        left["not_admitted"] = []
    return left
