"""The write journal."""

from __future__ import annotations

import os
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from urllib.error import HTTPError
from urllib.request import urlopen

from nervix_ffi import BatchData, Error, Producer, Session, Statement, Timestamp, library
from nervix_ffi._util import Thread, call_handler, check_callback, printable_text
from nervix_ffi.enums import EndpointState
from nervix_ffi.errors import ClosedError, DeadlineError, InvalidArgumentError, UnsupportedError
from nervix_ffi.verdicts._sender import IN_FLIGHT, Sender, is_usable, logger, name_destination
from nervix_ffi.verdicts._store import (
    AWAITS_HANDLER,
    POLL_S,
    UNCOMPENSATED,
    UNFINISHED,
    Countdown,
    JournalFile,
    Record,
)

#: The clock skew allowed between a client and whatever enforces deadlines.
_SKEW_NS = 120 * 10**9

#: How long Nervix keeps the outcome of a command by default (Client manual, E-4).
_COMMAND_LIFETIME_NS = 900 * 10**9

#: SQLite's largest integer. A later deadline, such as ``datetime.max``, is stored as this.
_MAX_NS = 2**63 - 1

#: How long to wait for the health URL, and for writes in flight after an exception.
_BRIEF_S = 2.0

#: Why a producer in each state takes no batches, unless it is being restored.
_HINDRANCES: dict[int, str] = {
    EndpointState.ACTIVE: "it is suspended",
    EndpointState.REOPEN_REQUIRED: "its domain was stopped, or the ingestor changed",
    EndpointState.CLOSED: "the producer is closed; pass a new one to journal.resume",
}


class _Verdict(Error):
    error_class: str
    _message: str

    def __init__(self, batch_id: str, code: str, reason: str) -> None:
        super().__init__(batch_id, code, reason)
        self.batch_id = batch_id
        self.code = code
        self.reason = reason

    def __str__(self) -> str:
        return printable_text(self._message.format(*self.args))


class WriteRejected(_Verdict):
    """The write had no effect, and will not be sent again.

    A batch is rejected only if it never entered the graph. Rows that the graph refuses go to its
    ON MESSAGE ERROR route instead, and their batch is accepted.

    Attributes:
        batch_id: The ID of the write.
        code: The machine-readable cause.
        reason: The human-readable cause. Do not match on it.
    """

    error_class = "permanent"
    _message = "write {} was rejected ({}): {}"


class WriteUndetermined(_Verdict):
    """The write may have been accepted. Check, then call ``WriteJournal.resolve``.

    The attributes are those of ``WriteRejected``.
    """

    error_class = "undetermined"
    _message = "write {} may have been accepted ({}): {}. Check, then call journal.resolve"


class Write:
    """A batch or a command in a journal, identified by ``batch_id``."""

    def __init__(self, journal: WriteJournal, batch_id: str) -> None:
        self._journal = journal
        self.batch_id = batch_id

    def __repr__(self) -> str:
        return f"<Write {self.batch_id}>"

    @property
    def record(self) -> Record:
        """The current state of the write, read from the file."""
        for record in self._journal._file.records("batch_id = :id", id=self.batch_id):
            return record
        raise InvalidArgumentError(f"the journal {self._journal.path} has no write {self.batch_id}")

    def wait(self, *, timeout: float | None = None) -> None:
        """Wait until the write is accepted. Repeated calls give the same verdict.

        An accepted batch is the graph's responsibility. The graph may still refuse its rows.

        Args:
            timeout: Seconds to wait, or None for no limit.

        Raises:
            WriteRejected: The write was not accepted.
            WriteUndetermined: The outcome was lost.
            DeadlineError: There is no verdict yet. The journal keeps trying.
        """
        file = self._journal._file
        self._journal._awaited.append(self.batch_id)
        try:
            if not file.until(self._is_settled, timeout):
                raise DeadlineError(
                    f"timeout: write {self.batch_id} has no verdict yet: {self.pending_reason}"
                )
            record = self.record
            if record.state == "undetermined":
                raise WriteUndetermined(self.batch_id, record.code, record.reason)
            if record.state == "rejected":
                file.change("reported = 1", "batch_id = :id AND reported = 0", id=self.batch_id)
                raise WriteRejected(self.batch_id, record.code, record.reason)
        finally:
            self._journal._awaited.remove(self.batch_id)

    def _is_settled(self) -> bool:
        pending = "batch_id = :id AND state IN ('waiting', 'sent')"
        return not self._journal._file.ids(pending, id=self.batch_id)

    @property
    def pending_reason(self) -> str | None:
        """A human-readable reason why there is no verdict yet, or None if there is one."""
        record = self.record
        target = self._journal._sender.targets.get(record.destination)
        if record.state in ("accepted", "rejected"):
            return None
        if record.state == "sent":
            return "it was sent, and has no outcome yet"
        if record.state == "undetermined" or (target and is_usable(target, record.destination)):
            return record.reason or "it is queued"
        if isinstance(target, Producer):
            reason = _HINDRANCES.get(target.state)
            if reason is None:
                reason = "the producer is being restored"
                # The other states may be guesses, if the journal knows only producers.
                if self._journal._session_state() == "unreachable":
                    reason += ", and the server is unreachable"
            return f"{record.destination} takes no batches now: {reason}"
        return f"{record.destination} is not open: open it, and pass it to journal.resume"


class WriteJournal:
    """A file that tracks each write until it is accepted or rejected.

    >>> from nervix_ffi.verdicts import WriteJournal
    >>> producer = session.open_producer("till")
    >>> with WriteJournal("sales.journal") as journal:
    ...     write = journal.submit(producer, [{"item": "lamp", "cents": 4200}])
    ...     write.wait(timeout=10)

    "Accepted" means that the graph took responsibility for the batch, not that it kept every row:
    refused rows go to the route's ON MESSAGE ERROR clause. A write is rejected if its batch no
    longer fits the ingestor, its command fails, it expires, or ``resolve`` rejects it.

    Writes are recorded before they are sent, and first attempts follow the recorded order for
    each destination. After a restart, reopen the file and call ``resume``.

    A journal is thread-safe, and processes can share its file. It works with blocking producers,
    sessions and callbacks only. The guide "The write journal" covers use from asyncio.
    With another library than the bundled one, a producer or session raises UnsupportedError.

    Args:
        path: The journal file, which only its owner can read. Use one file per cluster.
        deadlines_enforced: Whether something refuses late writes. Nervix itself does not.
        health_url: A URL that responds while the server is reachable, such as its ``/readyz``.

    Raises:
        JournalError: The file cannot be opened, or is not a journal.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        deadlines_enforced: bool = False,
        health_url: str | None = None,
    ) -> None:
        self.deadlines_enforced = deadlines_enforced
        self.health_url = health_url
        self._file = JournalFile(path)
        self.path = self._file.path
        self._sender = Sender(self._file)
        self._awaited: list[str] = []
        self._listeners: list[Callable[[Write], object]] = []
        self._handlers: dict[str, Callable[[Write], object]] = {}
        if undetermined := len(self.undetermined()):
            logger.warning("the journal %s has %d undetermined writes", self.path, undetermined)
        if unfinished := len(self.unfinished()):
            logger.warning("the journal %s has %d unfinished compensations", self.path, unfinished)
        self._housekeeping()
        self._is_reporting = True
        self._last_error = ""
        self._sending = Thread("nervix-journal", self._send)
        self._reporting = Thread("nervix-journal-handlers", self._run_handlers)
        self._sending.start()
        self._reporting.start()

    def __enter__(self) -> WriteJournal:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.close(timeout=None if kind is None else _BRIEF_S)

    def close(self, *, timeout: float | None = None) -> None:
        """Wait for writes in flight and running handlers, then close the file.

        Unsent writes stay in the file for the next run. So do rejected writes whose ``kind`` has no
        handler, which are logged. Closing again does nothing.

        Args:
            timeout: Seconds to wait. The outcomes of batches still in flight then are lost.
        """
        if self._file.closed:
            return
        countdown = Countdown(timeout)

        # An unanswered command is attempted again and again, so wait only for the current attempts.
        def attempts() -> set[tuple[str, int]]:
            return set(self._file.select("batch_id, attempts", IN_FLIGHT))

        current = attempts()
        self._file.until(lambda: current.isdisjoint(attempts()), countdown.remaining())
        self._is_reporting = False  # First, because handlers may submit writes.
        self._join(self._reporting, countdown)
        self._file.closing = True
        self._join(self._sending, countdown)
        self._release(self._file.process)
        unhandled = self._file.select(
            "kind, count(*), batch_id, min(number)", f"{AWAITS_HANDLER} GROUP BY kind"
        )
        self._file.close()
        for kind, count, oldest, _ in unhandled:
            if kind not in self._handlers:
                logger.warning(
                    "the journal %s has %d rejected writes of kind %r, starting with %s, and no "
                    "handler for it; call journal.add_compensation, or compensate manually and "
                    "call journal.mark_compensated",
                    *(self.path, count, kind, oldest),
                )

    def _join(self, thread: Thread, countdown: Countdown) -> None:
        self._file.wake()
        if thread is not threading.current_thread():  # A handler may close the journal.
            thread.join(min(countdown.remaining(), threading.TIMEOUT_MAX))

    def submit(
        self,
        producer: Producer,
        rows: BatchData,
        *,
        kind: str = "",
        note: str = "",
        idempotent: bool = False,
        expires_at: Timestamp | datetime | None = None,
        cast: bool = False,
        timeout: float | None = None,
    ) -> Write:
        """Record a batch and wait until it is sent, but not for its outcome.

        If the connection is lost or the ingestor is suspended, this returns as soon as the batch
        is on disk. After KeyboardInterrupt, a batch that was already recorded is still sent.

        Args:
            producer: A blocking producer.
            rows: Anything that ``Producer.submit`` accepts.
            kind: Selects the handler registered with ``add_compensation``.
            note: Text to store with the write, such as an order ID.
            idempotent: Whether to resend the batch if its outcome is lost (Client manual, P-5).
            expires_at: The deadline, as a Timestamp or a timezone-aware datetime. It has an effect
                only with ``deadlines_enforced``.
            cast: Whether to convert columns of other types.
            timeout: Seconds to wait for credit. After that, the batch is sent in the background.

        Returns:
            The recorded write.

        Raises:
            TypeError: ``producer`` is not a blocking producer, or ``kind`` or ``note`` is not a
                string.
            InvalidArgumentError: The rows do not match the schema or exceed the batch limits.
            ClosedError: The producer or the journal is closed.
            ReopenRequiredError: The producer has ended and does not reopen by itself.
            JournalError: The batch could not be recorded, and was not sent.
        """
        _check_target(producer, Producer)
        _check_strings(kind=kind, note=note)
        countdown = Countdown(timeout)
        batch = producer.batch(rows, cast=cast)
        grant = producer.grant
        data = bytes(batch.ipc)
        if len(batch) > grant.max_batch_rows or len(data) > grant.max_batch_bytes:
            raise InvalidArgumentError(
                f"the batch has {len(batch)} rows and {len(data)} bytes, but the limits are "
                f"{grant.max_batch_rows} rows and {grant.max_batch_bytes} bytes; split it"
            )
        if batch.schema.fields != producer.schema.fields:
            raise InvalidArgumentError("the batch does not have the producer's fields")
        if producer.state == EndpointState.CLOSED:
            raise ClosedError("the producer is closed; open a new one")
        with suppress(DeadlineError):  # With reopen=True, the batch waits in the journal.
            producer.ensure_open(timeout=0)
        ends = None if expires_at is None else _to_nanoseconds(expires_at)
        columns = {"kind": kind, "note": note, "data": data, "idempotent": bool(idempotent)}
        return self._add(uuid.uuid4().hex, producer, countdown, expires_at=ends, **columns)

    def execute(
        self,
        session: Session,
        statement: str,
        *,
        params: Sequence[object] | None = None,
        kind: str = "",
        note: str = "",
        timeout: float | None = None,
    ) -> Write:
        """Record a command and run it after the earlier commands of the same domain.

        This returns when the command has a verdict or cannot make progress for now. Call
        ``Write.wait`` for the verdict.

        Args:
            session: A blocking session. The command runs in its selected domain.
            statement: One statement. It never joins a transaction.
            params: The parameters ``$1``, ``$2`` and so on.
            kind: Selects the handler registered with ``add_compensation``.
            note: Text to store with the write.
            timeout: Seconds to wait. After that, the command continues in the background.

        Returns:
            The recorded write.

        Raises:
            TypeError: ``session`` is not a blocking session, or ``kind`` or ``note`` is not a
                string.
            InvalidArgumentError: There is not exactly one statement, or it concerns the session,
                a transaction or a local file.
            JournalError: The command could not be recorded, and was not sent.
        """
        _check_target(session, Session)
        _check_strings(kind=kind, note=note)
        countdown = Countdown(timeout)
        execution = session.prepare(statement, params)
        statements = Statement.split(execution.query)
        if len(statements) != 1 or statements[0].kind not in ("", "DOMAIN", "COMMAND", "READ"):
            raise InvalidArgumentError(
                "a journal takes plain commands, one at a time; use session.execute for this"
            )
        columns = {"kind": kind, "note": note, "data": execution.query, "idempotent": False}
        return self._add(execution.reference, session, countdown, **columns)

    def _add(
        self, batch_id: str, target: Producer | Session, countdown: Countdown, **columns: object
    ) -> Write:
        """Record a write. Wait until a batch is sent or a command settled, unless it is held up."""
        write = Write(self, batch_id)
        destination = name_destination(target)

        def may_return() -> bool:
            if self._file.closing or not is_usable(target, destination):
                return True
            if isinstance(target, Producer):
                return batch_id not in self._sender.unsent
            return destination in self._sender.stalled or write._is_settled()

        # The insert comes last: from then on, the write needs nothing from the calling thread.
        self._sender.targets[destination] = target
        self._sender.unsent[batch_id] = target
        try:
            self._file.add(batch_id=batch_id, destination=destination, **columns)
        except Error:
            self._sender.unsent.pop(batch_id, None)
            raise
        self._file.until(may_return, countdown.remaining())
        return write

    def resume(self, target: Producer | Session) -> None:
        """Start sending the pending writes of a destination.

        Args:
            target: A producer, for its ingestor's batches, or a session, for the commands of
                its selected domain.

        Raises:
            TypeError: ``target`` is not a blocking producer or session.
        """
        _check_target(target, Producer, Session)
        self._sender.targets[name_destination(target)] = target
        self._file.wake()

    @property
    def connection(self) -> str:
        """The connection state, as in ``Session.connection_state``.

        A producer only knows whether it is online. Pass its session to ``resume`` for details.
        """
        state = self._session_state()
        if self.health_url is not None and state in ("connecting", "unreachable"):
            try:
                urlopen(self.health_url, timeout=_BRIEF_S).close()
            except HTTPError as response:
                response.close()  # Any response shows that the server is reachable.
            except OSError:
                return "unreachable"
            return "connecting"
        return state

    def _session_state(self) -> str:
        state = "connecting"
        for target in self._sender.targets.copy().values():
            if isinstance(target, Session):
                return target.connection_state
            if target.state == EndpointState.ACTIVE:
                state = "online"
        return state

    def on_rejected(self, listener: Callable[[Write], object]) -> None:
        """Register a listener for rejected writes that no caller is waiting for.

        A rejection that arrives before ``Write.wait`` is called reaches both. That is usual for
        ``execute(...).wait()``, because ``execute`` returns after the verdict. Compensate only
        in a handler of ``add_compensation``.

        Args:
            listener: Called in the handlers' thread with each rejection not yet reported.

        Raises:
            TypeError: ``listener`` is not a blocking function.
        """
        check_callback(listener, "listener")
        self._listeners.append(listener)
        self._file.wake()

    def add_compensation(self, kind: str, handler: Callable[[Write], object]) -> None:
        """Register the handler that compensates for a rejected write.

        The handler runs at most once per write. If it raises, or the process exits while it
        runs, that is logged and the write is listed by ``unfinished``.

        Args:
            kind: The ``kind`` passed to ``submit`` or ``execute``.
            handler: Called in the handlers' thread, with one write at a time.

        Raises:
            TypeError: ``kind`` is not a string, or ``handler`` is not a blocking function.
        """
        _check_strings(kind=kind)
        check_callback(handler, "handler")
        self._handlers[kind] = handler
        self._file.wake()

    def find(self, batch_id: str) -> Write:
        """Return the write with this ID, from this run or an earlier one."""
        _check_strings(batch_id=batch_id)
        return Write(self, batch_id)

    def pending(self) -> list[Write]:
        """Return the writes that are queued or in flight, oldest first."""
        return self._writes("state IN ('waiting', 'sent')")

    def undetermined(self) -> list[Write]:
        """Return the writes that may have been accepted and need ``resolve``, oldest first."""
        return self._writes("state = 'undetermined'")

    def resolve(self, write: Write, *, accepted: bool, reason: str = "settled manually") -> None:
        """Set the verdict of an undetermined or waiting write.

        Args:
            write: The write to settle.
            accepted: Whether it took effect. False triggers compensation.
            reason: An explanation to store.

        Raises:
            InvalidArgumentError: The write is in flight or already has a verdict.
        """
        _check_strings(reason=reason)
        if not self._file.change(
            "state = :state, code = 'settled', reason = :reason",
            "batch_id = :id AND state IN ('waiting', 'undetermined')",
            id=write.batch_id,
            state="accepted" if accepted else "rejected",
            reason=reason,
        ):
            raise InvalidArgumentError(
                f"write {write.batch_id} is {write.record.state}, so it cannot be settled"
            )
        self._sender.unsent.pop(write.batch_id, None)

    def unfinished(self) -> list[Write]:
        """Return the writes whose compensation started but did not finish, oldest first."""
        return self._writes(UNFINISHED)

    def mark_compensated(self, write: Write) -> None:
        """Record that a rejected write was compensated manually.

        It leaves ``unfinished``. If no handler has run for it, none will.
        """
        self._file.change(
            "compensation = 'done'",
            f"batch_id = :id AND ({UNFINISHED} OR {UNCOMPENSATED})",
            id=write.batch_id,
        )

    def prune(self, before: Timestamp | datetime) -> None:
        """Delete old accepted writes, which are otherwise kept forever.

        Args:
            before: A Timestamp or a timezone-aware datetime. Writes recorded since then stay.
        """
        old = "state = 'accepted' AND written_at < :before"
        self._file.remove(old, before=_to_nanoseconds(before))

    def _writes(self, where: str) -> list[Write]:
        return [Write(self, batch_id) for batch_id in self._file.ids(f"{where} ORDER BY number")]

    def _send(self) -> None:
        """Run the sending thread."""
        try:
            while not self._file.closed:
                self._attempt(self._sender.wait)
                self._attempt(self._sender.step)
                if self._file.closing and self._sender.is_idle:
                    return
                if time.monotonic() >= self._next_housekeeping:
                    self._attempt(self._housekeeping)
        finally:
            self._sender.close()

    def _run_handlers(self) -> None:
        """Run the handlers after each change, and until nothing changes once it is stopped."""
        seen = 0

        def changed() -> bool:
            return self._file.changes != seen

        while not self._file.closed:
            seen = self._file.changes
            is_stopping = not self._is_reporting
            self._attempt(self._report)
            if is_stopping and not changed():
                return
            self._file.until(changed, POLL_S)

    def _attempt(self, task: Callable[[], None]) -> None:
        try:
            task()
        except Exception as error:  # A full disk, for example. The next round retries.
            if str(error) != self._last_error and not self._file.closed:
                logger.exception("the journal failed and will retry")
            self._last_error = str(error)
            if not self._file.closed:
                time.sleep(POLL_S)

    def _report(self) -> None:
        """Pass rejected writes to listeners and compensation handlers."""
        new = "state = 'rejected' AND reported = 0 AND (process IS NULL OR process = :process)"
        for batch_id in self._file.ids(new) if self._listeners else ():
            if batch_id not in self._awaited:
                for listener in self._listeners:
                    self._call(listener, batch_id)
                self._file.change("reported = 1", "batch_id = :id", id=batch_id)
        for kind, handler in self._handlers.copy().items():
            for batch_id in self._file.ids(f"{UNCOMPENSATED} AND kind = :kind", kind=kind):
                if self._file.claim("compensation = :process", UNCOMPENSATED, batch_id):
                    end = "done" if self._call(handler, batch_id) else "unfinished"
                    self._file.change("compensation = :end", "batch_id = :id", end=end, id=batch_id)

    def _call(self, callback: Callable[[Write], object], batch_id: str) -> bool:
        try:
            call_handler(callback, Write(self, batch_id))
        except BaseException:  # SystemExit would end this thread silently.
            logger.exception("the handler of the rejected write %s failed", batch_id)
            return False
        return True

    def _housekeeping(self) -> None:
        """Take over the writes of dead processes, and retire expired writes."""
        self._next_housekeeping = time.monotonic() + POLL_S
        for process in self._file.dead_processes():
            self._release(process)
            self._file.forget(process)
        old = "state = 'waiting' AND destination GLOB 'domain *' AND written_at < :cutoff"
        retire = partial(self._sender.record_all, cutoff=time.time_ns() - _COMMAND_LIFETIME_NS)
        retire("expired", "the command could not be sent for 15 minutes", f"{old} AND attempts = 0")
        retire("outcome_unknown", "there was no reply for 15 minutes", f"{old} AND attempts > 0")
        if self.deadlines_enforced:
            late = "state = 'waiting' AND expires_at <= :cutoff"
            cutoff = time.time_ns() - 2 * _SKEW_NS
            self._sender.record_all("expired", "its deadline has passed", late, cutoff=cutoff)

    def _release(self, process: str) -> None:
        """Make the writes of ``process`` available to others. Every step can be repeated."""
        sent = "state = 'sent' AND process = :owner AND destination GLOB :pattern"
        reason = "the process that sent it has exited"
        for code, pattern in (("no_answer", "domain *"), ("outcome_unknown", "ingestor *")):
            self._sender.record_all(code, reason, sent, owner=process, pattern=pattern)
        owned = "state IN ('waiting', 'undetermined', 'rejected') AND process = :owner"
        self._file.change("process = NULL", owned, owner=process)
        compensating = "state = 'rejected' AND compensation = :owner"
        for batch_id in self._file.ids(compensating, owner=process):
            this = f"batch_id = :id AND {compensating}"
            if self._file.change("compensation = 'unfinished'", this, id=batch_id, owner=process):
                logger.warning(
                    "the compensation of write %s was cut short, and will not run again; "
                    "finish it, then call journal.mark_compensated",
                    batch_id,
                )


def _check_target(target: object, *classes: type) -> None:
    if not isinstance(target, classes):
        names = [cls.__name__ for cls in classes]
        given = type(target)
        if given.__name__ in names and given.__module__.startswith("nervix_ffi.aio"):
            raise TypeError(
                f"expected a blocking {given.__name__}; from asyncio, use nervix_ffi.connect and "
                "call the journal through asyncio.to_thread"
            )
        raise TypeError(f"expected a blocking {' or '.join(names)}, not {given.__name__}")
    if not library().bundled:
        raise UnsupportedError(
            f"the write journal needs the bundled library, because {library().path} does not "
            "reconnect in the background; unset NERVIX_CLIENT_LIBRARY"
        )


def _check_strings(**arguments: object) -> None:
    """Refuse what SQLite would, because its error would read as a fault of the file."""
    for name, value in arguments.items():
        if not isinstance(value, str):
            raise TypeError(f"{name} must be a string, not {type(value).__name__}; use str()")


def _to_nanoseconds(timestamp: Timestamp | datetime) -> int:
    if not isinstance(timestamp, (Timestamp, datetime)):  # A bare number has no unit.
        raise TypeError(f"pass a datetime or a Timestamp, not {type(timestamp).__name__}")
    return max(-_MAX_NS, min(int(Timestamp(timestamp)), _MAX_NS))
