"""Sends journalled writes and records their outcomes.

Only the journal's own threads send. That keeps writes in order, and it means that Ctrl-C in the
caller can never separate sending a write from recording that it was sent.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakSet

from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.log import logger
from nervix_ffi._sync.producer import Producer, Submission
from nervix_ffi._sync.session import Session
from nervix_ffi.enums import (
    Admission,
    Disposition,
    EndpointState,
    SubmissionRefusal,
    SubmissionResult,
)
from nervix_ffi.errors import (
    ClosedError,
    DeadlineError,
    Error,
    InvalidArgumentError,
    ReopenRequiredError,
)
from nervix_ffi.verdicts._store import POLL_SECONDS, JournalFile, Record

#: The codes for which a write is rejected. Every other code is transient.
MUTATION_ERROR_CLASSES = {
    "permission_denied": "permanent",
    "transaction_conflict": "permanent",
    "permissions_head_missing": "permanent",
    "expired": "permanent",
    "invalid_batch": "permanent",
    "command_failed": "permanent",
    "settled": "permanent",
}

#: The state change for each code. With any other code, the write waits for another attempt.
_TRANSITIONS = {
    "accepted": "state = 'accepted', data = ''",
    # Not an attempt, so the write keeps its position in the queue.
    "not_sent": "state = 'waiting', attempts = attempts - 1",
    **dict.fromkeys(
        ("processing_failed", "outcome_unknown"),
        "state = CASE idempotent WHEN 0 THEN 'undetermined' ELSE 'waiting' END, doubt = 1",
    ),
    **dict.fromkeys(
        MUTATION_ERROR_CLASSES, "state = CASE doubt WHEN 0 THEN 'rejected' ELSE 'undetermined' END"
    ),
}

_QUEUED = (
    "state = 'waiting' AND destination = :destination AND (process IS NULL OR process = :process)"
)
#: The delay between attempts doubles from 0.2 s to 51 s.
_DUE = "(attempts = 0 OR attempted_at + 0.1 * (1 << min(attempts, 9)) <= :now)"
IN_FLIGHT = "state = 'sent' AND process = :process"

#: The timeout of one attempt, so that a slow destination does not hold up the others.
ATTEMPT_SECONDS = 2.0
_REOPEN_SECONDS = 30.0


class Result(NamedTuple):
    """The result of one attempt."""

    code: str
    reason: str


class Sender:
    """Moves the writes of one process from ``waiting`` to a verdict."""

    def __init__(self, file: JournalFile) -> None:
        self._file = file
        #: The most recently registered producer or session of each destination.
        self.targets: dict[str, Producer | Session] = {}
        #: The caller's producer or session, for each write that has not been attempted yet.
        self.unsent: dict[str, Producer | Session] = {}
        #: When to retry each destination whose last attempt failed, in monotonic seconds.
        self.stalled: dict[str, float] = {}
        #: The submission and size in bytes of each batch in flight.
        self.submissions: dict[str, tuple[Submission, int]] = {}
        self.closing = CancelToken()
        self._ended: WeakSet[Producer] = WeakSet()
        #: Kept until they are on disk, which can take a while if the disk is full.
        self._batch_results: dict[str, Result] = {}
        self._command_results: dict[str, Result] = {}

    def send_batches(self) -> None:
        """Record the outcomes that have arrived, and send each ingestor's next batch."""
        for batch_id, (submission, _) in list(self.submissions.items()):
            if result := _poll(submission):
                self._batch_results[batch_id] = result
                del self.submissions[batch_id]
        self.record(self._batch_results, IN_FLIGHT)
        for batch_id, size, producer in self._queue_heads(Producer, f"{_QUEUED} AND {_DUE}"):
            assert isinstance(producer, Producer)
            if self._has_credit(producer, size) and (record := self._claim(batch_id)):
                self._submit(producer, record)

    def _has_credit(self, producer: Producer, size: int) -> bool:
        used = sum(n for sent, n in self.submissions.values() if sent.producer is producer)
        # done() also collects the outcomes of batches that were sent outside the journal.
        in_flight = sum(not submission.done() for submission in producer.pending())
        return in_flight < producer.grant.batches and (
            used == 0 or used + size <= producer.grant.bytes
        )

    def _submit(self, producer: Producer, record: Record) -> None:
        try:
            submission = producer.submit(record.data, timeout=ATTEMPT_SECONDS)
        except InvalidArgumentError as error:
            self._batch_results[record.batch_id] = Result("invalid_batch", str(error))
        except Error as error:
            self._batch_results[record.batch_id] = Result("not_sent", str(error))
            self.stalled[record.destination] = time.monotonic() + 2 * POLL_SECONDS
            return
        else:
            self.submissions[record.batch_id] = submission, len(record.data)
            submission.ignore_failure()  # The journal reports it.
        self.stalled.pop(record.destination, None)
        self.unsent.pop(record.batch_id, None)
        self._file.wake()

    def reopen_producers(self) -> None:
        """Reopen the producers that have ``reopen=True``, once their domain has restarted."""
        for target in self.targets.copy().values():
            if isinstance(target, Producer) and target not in self._ended:
                try:
                    target._ensure_open(Deadline(_REOPEN_SECONDS, self.closing))
                except ReopenRequiredError as error:
                    self._ended.add(target)
                    logger.warning("the journal needs a new producer for %r: %s", target, error)
                except Error:
                    continue  # Still stopped, or closed in the meantime.

    def send_commands(self) -> None:
        """Run each domain's oldest command. Later ones may depend on it, so they wait."""
        self.record(self._command_results, IN_FLIGHT)
        for batch_id, _, session in self._queue_heads(Session, _QUEUED):
            assert isinstance(session, Session)
            if record := self._claim(batch_id):
                self._command_results[batch_id] = self._run(session, record)
                self.record(self._command_results, IN_FLIGHT)

    def _run(self, session: Session, record: Record) -> Result:
        self.stalled.pop(record.destination, None)
        try:
            result = _execute(session, record)
        except Error as error:
            result = Result("no_answer", str(error))
            if isinstance(error, DeadlineError) and session.connection_state == "online":
                return result  # The command is merely slow.
        if result.code in ("no_answer", "not_sent"):
            self.stalled[record.destination] = time.monotonic() + 2 * POLL_SECONDS
        return result

    def _queue_heads(self, kind: type, where: str) -> list[tuple[str, int, Producer | Session]]:
        """Return the ID, size and target of the next write of each usable destination."""
        heads = []
        for destination, latest in self.targets.copy().items():
            stalled = self.stalled.get(destination, 0) > time.monotonic()
            if self.closing.triggered or stalled or not isinstance(latest, kind):
                continue
            for batch_id, size in self._file.select(
                "batch_id, length(data)",
                f"{where} ORDER BY number LIMIT 1",
                destination=destination,
            ):
                for target in (self.unsent.get(batch_id, latest), latest):
                    if is_usable(target, destination):
                        heads.append((batch_id, size, target))
                        break
        return heads

    def _claim(self, batch_id: str) -> Record | None:
        """Mark a write as sent, unless another process claimed or settled it first."""

        def claim() -> Record | None:
            claimed = self._file.change(
                "state = 'sent', process = :process, attempts = attempts + 1, attempted_at = :now",
                "batch_id = :id AND state = 'waiting'",
                id=batch_id,
            )
            return self._file.records("batch_id = :id", id=batch_id)[0] if claimed else None

        return self._file.atomically(claim)

    def record(self, results: dict[str, Result], where: str, **params: object) -> None:
        """Store the results of the writes that still match ``where``, and clear ``results``."""

        def store() -> list[tuple[str, str, str]]:
            changed = []
            for batch_id, (code, reason) in results.items():
                transition = _TRANSITIONS.get(code, "state = 'waiting'")
                if self._file.change(
                    f"{transition}, code = :code, reason = :reason",
                    f"batch_id = :id AND {where}",
                    **{"id": batch_id, "code": code, "reason": reason, **params},
                ):
                    changed += self._file.select(
                        "batch_id, destination, state", "batch_id = :id", id=batch_id
                    )
            return changed

        for batch_id, destination, state in self._file.atomically(store) if results else ():
            if state != "waiting":
                self.unsent.pop(batch_id, None)
            if state == "undetermined":
                logger.warning(
                    "write %s to %s is undetermined (%s: %s); "
                    "check whether it took effect, then call journal.resolve",
                    batch_id,
                    destination,
                    *results[batch_id],
                )
        results.clear()

    def record_all(self, result: Result, where: str, **params: object) -> None:
        """Store the same result for every matching write."""
        self.record(dict.fromkeys(self._file.ids(where, **params), result), where, **params)


def name_destination(target: Producer | Session) -> str:
    """Return the journal's name for a producer's ingestor or a session's selected domain."""
    if isinstance(target, Producer):
        return f"ingestor {target.domain}.{target.name}"
    return f"domain {target.domain or ''}"


def is_usable(target: Producer | Session, destination: str) -> bool:
    """Return whether ``target`` can send a write to ``destination`` now."""
    with suppress(ClosedError):  # Another thread may close it at any point.
        if isinstance(target, Producer):
            return target.state == EndpointState.ACTIVE and target.admission == Admission.OPEN
        return not target.closed and name_destination(target) == destination
    return False


def _poll(submission: Submission) -> Result | None:
    try:
        if not submission.done():
            return None
        outcome = submission.result(check=False)
    except Error as error:  # The producer was closed first.
        return Result("outcome_unknown", str(error))
    if isinstance(outcome.refusal, SubmissionRefusal):
        return Result(outcome.refusal.name.lower(), str(outcome))
    codes: dict[int, str] = {
        SubmissionResult.COMPLETED: "accepted",
        SubmissionResult.PROCESSING_FAILED: "processing_failed",
    }
    return Result(codes.get(outcome.result, "outcome_unknown"), str(outcome))


def _execute(session: Session, record: Record) -> Result:
    """Run a command, or recover the outcome of an earlier attempt (Client manual, E-3)."""
    # A local refusal says nothing about earlier attempts.
    refused = "command_failed" if record.attempts == 1 else "no_answer"
    try:
        # A command with an explicit reference never joins an open transaction.
        execution = session.prepare(str(record.data), reference=record.batch_id)
        if name_destination(session) != record.destination:
            return Result("not_sent", "the session has selected another domain")
        outcome = execution.run(timeout=ATTEMPT_SECONDS, check=False)
    except InvalidArgumentError as error:
        return Result(refused, str(error))
    codes: dict[int, str] = {
        Disposition.COMPLETED: "accepted",
        Disposition.FAILED: refused if outcome.origin is None else "command_failed",
        Disposition.EXECUTION_REFERENCE_EXPIRED: "outcome_unknown",
        Disposition.EXECUTION_REFERENCE_CONFLICT: "outcome_unknown",
    }
    return Result(codes.get(outcome.disposition, "no_answer"), str(outcome))
