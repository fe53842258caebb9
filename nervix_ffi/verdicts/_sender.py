"""Sends journalled writes and records their outcomes.

Only the journal's own thread sends. That keeps writes in order, and it means that Ctrl-C in the
caller can never separate sending a write from recording that it was sent. The thread never waits
for one destination, so none can delay another.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Container
from contextlib import suppress
from typing import NamedTuple, TypeVar
from weakref import WeakSet

from nervix_ffi import (
    CancelToken,
    Execution,
    InFlight,
    Outcome,
    Producer,
    Selector,
    Session,
    SubmissionOutcome,
    enums,
    errors,
)
from nervix_ffi.verdicts._store import POLL_S, JournalFile, Record

logger = logging.getLogger("nervix_ffi")

Target = TypeVar("Target", Producer, Session)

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
    # It may have run, but must not be sent again even if it is idempotent (Client manual, T-6).
    "malformed_request": "state = 'undetermined'",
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
#: The delay between attempts doubles from 0.2 s to 51 s. It starts over after a takeover.
_DUE = "(attempts = 0 OR process IS NULL OR attempted_at + 0.1 * (1 << min(attempts, 9)) <= :tick)"
IN_FLIGHT = "state = 'sent' AND process = :process"

#: How long an attempt to run a command waits for a connection.
_CONNECT_S = 2.0

#: After these errors, another attempt can recover a command (Client manual, E-3).
_TEMPORARY_ERRORS = (
    errors.CancelledError,
    errors.ClosedError,
    errors.ConnectError,
    errors.DeadlineError,
    errors.ProtocolError,
    errors.TransportError,
    errors.UncertainError,
)


def classify_mutation_error(code: str) -> str:
    """Classify an error code (guide: "Codes").

    Args:
        code: The code of a verdict or a record.

    Returns:
        ``"permanent"`` if the journal rejects writes with this code, otherwise ``"transient"``.
        Unknown codes are transient, so that they never trigger compensation.
    """
    return MUTATION_ERROR_CLASSES.get(code, "transient")


class _Result(NamedTuple):
    code: str
    reason: str


class _Attempt(NamedTuple):
    """A command in flight."""

    record: Record
    session: Session
    started_at: float


class Sender:
    """Moves the writes of one process from ``waiting`` to a verdict.

    The sending thread calls ``wait``, ``step`` and ``close``.
    """

    def __init__(self, file: JournalFile) -> None:
        self._file = file
        #: The most recently registered producer or session of each destination.
        self.targets: dict[str, Producer | Session] = {}
        #: The caller's producer or session, for each write that has not been attempted yet.
        self.unsent: dict[str, Producer | Session] = {}
        #: When to retry each destination whose last attempt failed, in monotonic seconds.
        self.stalled: dict[str, float] = {}
        self._selector = Selector()
        self._batches: dict[Producer, InFlight[str]] = {}
        self._commands: dict[Execution, _Attempt] = {}
        self._ended: WeakSet[Producer] = WeakSet()
        #: Kept until they are on disk, which can take a while if the disk is full.
        self._results: dict[str, _Result] = {}
        self._changed = CancelToken()
        file.on_change = lambda: self._changed.trigger()

    @property
    def is_idle(self) -> bool:
        """Whether nothing is in flight."""
        return not (self._commands or any(self._batches.values()))

    def wait(self) -> None:
        """Wait for an outcome or a change of the file, and collect the outcomes."""
        with suppress(errors.CancelledError, errors.DeadlineError):
            self._selector.wait(timeout=POLL_S, cancel=self._changed)
        self._changed = CancelToken()
        # Look at the connections first: the error that came with a loss may forbid another attempt.
        offline = [
            execution
            for execution, (_, session, started_at) in self._commands.items()
            if time.monotonic() > started_at + _CONNECT_S and session.connection_state != "online"
        ]
        with suppress(errors.DeadlineError):
            for source in self._selector.wait(timeout=0):
                if isinstance(source, Execution):
                    self._finish(source, self._read_command(source))
                else:
                    self._collect(source)
        for execution in self._commands.keys() & offline:
            reason = f"the session is {self._commands[execution].session.connection_state}"
            self._finish(execution, _Result("no_answer", reason))

    def step(self) -> None:
        """Record the outcomes, and start the next write of each destination."""
        self._record(self._results, IN_FLIGHT)
        self._maintain_producers()
        for batch_id, producer in self._queue_heads(Producer, f"{_QUEUED} AND {_DUE}"):
            # Claiming a batch that cannot be sent would cost two writes to the disk.
            has_room = len(self._batches.get(producer, ())) < producer.grant.batches
            if has_room and (record := self._claim(batch_id)):
                self._submit(producer, record)
        # A domain's later commands may depend on its oldest one, so they wait for it.
        busy = {attempt.record.destination for attempt in self._commands.values()}
        for batch_id, session in self._queue_heads(Session, _QUEUED, skip=busy):
            if record := self._claim(batch_id):
                self._start(session, record)
        self._record(self._results, IN_FLIGHT)

    def close(self) -> None:
        """Give up on everything that is still in flight."""
        for execution in self._commands:
            self._selector.remove(execution)
        for batches in self._batches.values():
            self._selector.remove(batches)
            batches.close(0)
        # An unclosed producer would keep its connection until the journal is garbage collected.
        for holder in (self._commands, self._batches, self.targets, self.unsent):
            holder.clear()

    def _maintain_producers(self) -> None:
        """Let go of replaced producers, and reopen those with ``reopen=True`` in the background."""
        targets = self.targets.copy().values()
        for producer, batches in list(self._batches.items()):
            if not batches:
                self._selector.remove(batches)
                if producer not in targets:
                    self._batches.pop(producer).close(0)
        for target in targets:
            if isinstance(target, Producer) and target not in self._ended:
                try:
                    target.ensure_open(timeout=0)
                except errors.ReopenRequiredError as error:
                    self._ended.add(target)
                    logger.warning("the journal needs a new producer for %r: %s", target, error)
                except errors.Error:
                    continue  # Still stopped, or closed in the meantime.

    def _submit(self, producer: Producer, record: Record) -> None:
        assert isinstance(record.data, bytes)
        try:
            if producer not in self._batches:
                self._batches[producer] = InFlight(producer)
            self._selector.add(self._batches[producer])
            self._batches[producer].submit(record.data, record.batch_id, timeout=0)
        except errors.InvalidArgumentError as error:
            self._results[record.batch_id] = _Result("invalid_batch", str(error))
        except errors.Error as error:
            self._results[record.batch_id] = _Result("not_sent", str(error))
            self._stall(record)
            return
        self.stalled.pop(record.destination, None)
        self.unsent.pop(record.batch_id, None)
        self._file.wake()

    def _collect(self, batches: InFlight[str]) -> None:
        for batch_id, outcome in batches.poll():
            self._results[batch_id] = _classify_batch(outcome)
        self.stalled.pop(name_destination(batches.producer), None)  # Credit has returned.

    def _stall(self, record: Record) -> None:
        self.stalled[record.destination] = time.monotonic() + 2 * POLL_S

    def _start(self, session: Session, record: Record) -> None:
        """Run a command, or recover the outcome of an earlier attempt (Client manual, E-3)."""
        self.stalled.pop(record.destination, None)
        try:
            # A command with an explicit reference never joins an open transaction.
            execution = session.prepare(str(record.data), reference=record.batch_id)
            if name_destination(session) == record.destination:
                self._selector.add(execution)
                self._commands[execution] = _Attempt(record, session, time.monotonic())
                return
            result = _Result("not_sent", "the session has selected another domain")
        except errors.Error as error:
            result = _classify_command(record, error)
        self._end_attempt(record, result)

    def _read_command(self, execution: Execution) -> _Result:
        record = self._commands[execution].record
        try:
            return _classify_command(record, self._selector.outcome(execution))
        except errors.Error as error:
            return _classify_command(record, error)

    def _finish(self, execution: Execution, result: _Result) -> None:
        self._selector.remove(execution)
        self._end_attempt(self._commands.pop(execution).record, result)

    def _end_attempt(self, record: Record, result: _Result) -> None:
        self._results[record.batch_id] = result
        if result.code in ("no_answer", "not_sent"):
            self._stall(record)

    def _queue_heads(
        self, kind: type[Target], where: str, skip: Container[str] = ()
    ) -> list[tuple[str, Target]]:
        """Return the ID and the target of the next write of each usable destination."""
        heads = []
        now = time.monotonic()
        for destination, latest in self.targets.copy().items():
            is_blocked = destination in skip or self.stalled.get(destination, 0) > now
            if self._file.closing or is_blocked or not isinstance(latest, kind):
                continue
            first = f"{where} ORDER BY number LIMIT 1"
            for batch_id in self._file.ids(first, destination=destination, tick=now):
                for target in (self.unsent.get(batch_id), latest):
                    if isinstance(target, kind) and is_usable(target, destination):
                        heads.append((batch_id, target))
                        break
        return heads

    def _claim(self, batch_id: str) -> Record | None:
        """Mark a write as sent, unless another process claimed or settled it first."""
        return self._file.claim(
            "state = 'sent', process = :process, attempts = attempts + 1, attempted_at = :tick",
            "state = 'waiting'",
            batch_id,
            tick=time.monotonic(),
        )

    def _record(self, results: dict[str, _Result], where: str, **params: object) -> None:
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

    def record_all(self, code: str, reason: str, where: str, **params: object) -> None:
        """Store the same result for every matching write."""
        results = dict.fromkeys(self._file.ids(where, **params), _Result(code, reason))
        self._record(results, where, **params)


def name_destination(target: Producer | Session) -> str:
    """Return the journal's name for a producer's ingestor or a session's selected domain."""
    if isinstance(target, Producer):
        return f"ingestor {target.domain}.{target.name}"
    return f"domain {target.domain or ''}"


def is_usable(target: Producer | Session, destination: str) -> bool:
    """Return whether ``target`` can send a write to ``destination`` now."""
    with suppress(errors.ClosedError):  # Another thread may close it at any point.
        if isinstance(target, Producer):
            is_active = target.state == enums.EndpointState.ACTIVE
            return is_active and target.admission == enums.Admission.OPEN
        return not target.closed and name_destination(target) == destination
    return False


def _classify_batch(outcome: SubmissionOutcome) -> _Result:
    if outcome.malformed:
        return _Result("malformed_request", str(outcome))
    if isinstance(outcome.refusal, enums.SubmissionRefusal):
        return _Result(outcome.refusal.name.lower(), str(outcome))
    codes: dict[int, str] = {
        enums.SubmissionResult.COMPLETED: "accepted",
        enums.SubmissionResult.PROCESSING_FAILED: "processing_failed",
    }
    return _Result(codes.get(outcome.result, "outcome_unknown"), str(outcome))


def _classify_command(record: Record, outcome: Outcome | errors.Error) -> _Result:
    # Only the server's outcome for the reference speaks for earlier attempts too.
    refused_locally = "command_failed" if record.attempts == 1 else "no_answer"
    if isinstance(outcome, errors.Error):
        codes = (  # Subclasses come first.
            (errors.InvalidArgumentError, refused_locally),
            (errors.MalformedRequest, "malformed_request"),
            (errors.ReferenceExpired, "outcome_unknown"),
            (_TEMPORARY_ERRORS, "no_answer"),
        )
        matches = (code for kind, code in codes if isinstance(outcome, kind))
        return _Result(next(matches, "outcome_unknown"), str(outcome))
    dispositions: dict[int, str] = {
        enums.Disposition.COMPLETED: "accepted",
        enums.Disposition.FAILED: refused_locally if outcome.origin is None else "command_failed",
    }
    return _Result(dispositions.get(outcome.disposition, "outcome_unknown"), str(outcome))
