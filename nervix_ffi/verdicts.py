"""A journal of writes, for programs that must learn what became of each write, even after a crash.

``python -m nervix_ffi.verdicts FILE`` prints what a journal holds.
"""

from __future__ import annotations

import os
import sys
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from datetime import datetime
from urllib.error import HTTPError
from urllib.request import urlopen

from nervix_ffi._journal import LOOK, JournalFile
from nervix_ffi._journal import JournalError as JournalError
from nervix_ffi._journal import Record as Record
from nervix_ffi._log import logger
from nervix_ffi._statements import split
from nervix_ffi._text import one_line, printable_text
from nervix_ffi.batch import BatchData
from nervix_ffi.cancel import Limit
from nervix_ffi.enums import (
    Admission,
    Disposition,
    EndpointState,
    SubmissionRefusal,
    SubmissionResult,
)
from nervix_ffi.errors import (
    ClosedError,
    CommandFailed,
    DeadlineError,
    Error,
    InvalidArgumentError,
    RejectedError,
)
from nervix_ffi.producer import Producer, Submission
from nervix_ffi.session import Session

#: The codes after which a write is never accepted. Every other code is transient: nobody has judged the write.
MUTATION_ERROR_CLASSES = {
    "permission_denied": "permanent",
    "transaction_conflict": "permanent",
    "permissions_head_missing": "permanent",
    "expired": "permanent",
}

#: The same for what Nervix says of a write. One that may have had effects is undetermined. docs/recipes/verdicts.md has the reasons.
OUTCOME_CLASSES = {
    "accepted": "accepted",
    "invalid_batch": "permanent",
    "command_failed": "permanent",
    "settled": "permanent",
    "processing_failed": "undetermined",
    "outcome_unknown": "undetermined",
}

#: What happens to a write, by the class of its code. ``doubt`` says that an earlier attempt may have been accepted.
_CHANGES = {
    "accepted": "state = 'accepted', data = ''",
    "permanent": "state = CASE doubt WHEN 0 THEN 'rejected' ELSE 'undetermined' END",
    "undetermined": "state = CASE idempotent WHEN 0 THEN 'undetermined' ELSE 'waiting' END, doubt = 1",
    "transient": "state = 'waiting'",
}

#: The next write to send. The pause between two attempts doubles from 0.2 s to 51 s.
_NEXT = """
    state = 'waiting' AND destination = :destination AND (process IS NULL OR process = :process)
    AND attempted_at + 0.1 * (1 << min(attempts, 9)) <= :now ORDER BY number LIMIT 1
"""

#: Seconds by which the clocks of a client and of a server may differ.
TOLERANCE = 120.0

#: Seconds after which Nervix may have forgotten what a command did.
COMMAND_LIFETIME = 900.0

#: Seconds that one attempt may take, so that it does not keep others waiting.
ATTEMPT = 2.0

#: Seconds between two looks at what was sent. The pause doubles while nothing happens, up to LOOK.
SHORTEST = 0.001


def classify_mutation_error(code: str) -> str:
    """``"permanent"`` when a write with this code is never accepted, else ``"transient"``."""
    return MUTATION_ERROR_CLASSES.get(code, "transient")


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
    """The write was not accepted, and never will be. ``code`` says why for programs, and ``reason`` for people."""

    error_class = "permanent"
    _message = "write {} was rejected ({}): {}"


class WriteUndetermined(_Verdict):
    """The write may have been accepted, and Nervix cannot say. Find out, and decide with ``WriteJournal.settle``."""

    error_class = "undetermined"
    _message = "write {} may have been accepted ({}): {}. Find out, then call journal.settle"


class Write:
    """A write of a journal: a batch or a command."""

    def __init__(self, journal: WriteJournal, batch_id: str) -> None:
        self._journal = journal
        self.batch_id = batch_id

    def __repr__(self) -> str:
        return f"<Write {self.batch_id}>"

    @property
    def record(self) -> Record:
        """All that the journal holds of the write."""
        for record in self._journal._file.records("batch_id = :id", id=self.batch_id):
            return record
        raise InvalidArgumentError(f"the journal {self._journal.path} has no write {self.batch_id}")

    def wait(self, *, timeout: float | None = None) -> None:
        """Waits until the write was accepted. Call it as often as you like: the answer stays the same.

        Raises WriteRejected when the write was not accepted, and WriteUndetermined when only a person can find out. Raises
        DeadlineError after ``timeout`` seconds. The journal goes on with the write, so you can call ``wait`` again.
        """
        self._journal._awaited.append(self.batch_id)
        try:
            record = self._journal._file.until(self._settled, timeout)
            if record is None:
                raise DeadlineError(
                    f"timeout: write {self.batch_id} has no verdict yet: {self.pending_reason}"
                )
            if record.state == "undetermined":
                raise WriteUndetermined(self.batch_id, record.code, record.reason)
            if record.state == "rejected":
                self._journal._file.change(
                    "reported = 1", "batch_id = :id AND reported = 0", id=self.batch_id
                )
                raise WriteRejected(self.batch_id, record.code, record.reason)
        finally:
            self._journal._awaited.remove(self.batch_id)

    def _settled(self) -> Record | None:
        record = self.record
        return None if record.state in ("waiting", "sent") else record

    @property
    def pending_reason(self) -> str | None:
        """Why there is no verdict yet, for people. None when there is one."""
        record = self.record
        target = self._journal._targets.get(record.destination)
        if record.state in ("accepted", "rejected"):
            return None
        if record.state == "sent":
            return "it was sent, and has no outcome yet"
        if record.state == "waiting" and target is None:
            return f"{record.destination} is not open: open it, and pass it to journal.resume"
        if record.state == "waiting" and isinstance(target, Producer) and not _is_open(target):
            return f"{record.destination} takes no batches now: it is {target.state}, and the session is {self._journal._online()}"
        return record.reason or "it is sent next"


class WriteJournal:
    """A file that remembers each write until it was accepted or rejected.

    >>> from nervix_ffi.verdicts import WriteJournal
    >>> producer = session.open_producer("till")
    >>> with WriteJournal("sales.journal") as journal:
    ...     write = journal.submit(producer, [{"item": "lamp", "cents": 4200}])
    ...     write.wait(timeout=10)

    ``submit`` and ``execute`` write a batch or a command down, and then send it. After a restart, open the file again, and pass the
    new producers and sessions to ``resume``. The journal then goes on:

    * It sends what was not sent.
    * It sends a batch again that may have arrived only if that is ``idempotent``. Otherwise the write is ``undetermined``: find out
      what became of it, and call ``settle``.
    * It asks what became of a command. Nervix forgets that after 15 minutes. Then the command is undetermined, too.

    Threads can share a journal. Processes can share its file, and take over when one of them has ended. Use a file for each cluster.
    """

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        deadlines_enforced: bool = False,
        health_url: str | None = None,
    ) -> None:
        self.path = os.path.abspath(path)
        #: Whether something refuses writes that come too late. Nervix does not.
        self.deadlines_enforced = deadlines_enforced
        #: A page that answers when the server can be reached: /readyz of a node's observability port, for example.
        self.health_url = health_url
        self._file = JournalFile(self.path)
        #: The open producers and sessions, by what the file calls them.
        self._targets: dict[str, Producer | Session] = {}
        #: What was sent: the submission of each batch, or a code and a reason that are not in the file yet.
        self._sent: dict[str, Submission | tuple[str, str]] = {}
        self._awaited: list[str] = []
        self._listeners: list[Callable[[Write], object]] = []
        self._handlers: dict[str, Callable[[Write], object]] = {}
        self._housekeeping()
        self._steps = [self._report, self._send_batches, self._recover_commands]
        self._threads = {
            step: threading.Thread(target=self._repeat, args=[step], daemon=True)
            for step in self._steps
        }
        for thread in self._threads.values():
            thread.start()

    def __enter__(self) -> WriteJournal:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.close(timeout=None if kind is None else ATTEMPT)

    def close(self, *, timeout: float | None = None) -> None:
        """Waits for the outcomes of what was sent, and closes the journal. What was not sent stays in the file."""
        if not self._steps:
            return
        limit = Limit(timeout, None)
        # The handlers end first, because they may write.
        for steps in ([self._report], [self._recover_commands, self._send_batches]):
            self._file.until(lambda: not self._sent, limit.remaining())
            for step in steps:
                self._steps.remove(step)
                self._threads[step].join(min(limit.remaining(), threading.TIMEOUT_MAX))
        self._release(self._file.process)
        self._file.close()

    # Writing

    def submit(
        self,
        producer: Producer,
        rows: BatchData,
        *,
        kind: str = "",
        note: str = "",
        idempotent: bool = False,
        expires_at: datetime | None = None,
        cast: bool = False,
        timeout: float | None = None,
    ) -> Write:
        """Writes a batch down, then sends it as ``Producer.submit`` does.

        ``kind`` chooses the handler of ``compensate``, and ``note`` is what you want to know of the write later. Pass
        ``idempotent=True`` if it is harmless to process the batch twice.

        While the connection is lost, the batch is sent later. So it is when the producer has no room within ``timeout`` seconds.

        After ``expires_at`` you do not want the write any more. Nervix does not know that: see ``deadlines_enforced``.

        Raises what ``Producer.submit`` raises when the rows do not fit or the producer is closed. The journal then forgets the write.
        """
        batch, batch_id = producer.batch(rows, cast=cast), uuid.uuid4().hex
        self._file.until(lambda: _has_room(producer) or not _is_open(producer), timeout)
        # A producer that is closed raises the reason.
        now = _has_room(producer) or producer.state in (
            EndpointState.CLOSED,
            EndpointState.REOPEN_REQUIRED,
        )
        self._file.add(
            batch_id=batch_id,
            destination=_destination(producer),
            kind=kind,
            note=note,
            data=bytes(batch.ipc),
            idempotent=idempotent,
            expires_at=None if expires_at is None else expires_at.timestamp(),
            state="sent" if now else "waiting",
            attempts=int(now),
        )
        try:
            if now:
                self._sent[batch_id] = submission = producer.submit(batch, timeout=ATTEMPT)
                submission.ignore_failure()  # The journal reports it.
        except DeadlineError as failure:
            self._sent[batch_id] = "not_sent", str(failure)
        except Error:
            self._file.remove("batch_id = :id", id=batch_id)
            raise
        self.resume(producer)
        return Write(self, batch_id)

    def execute(
        self,
        session: Session,
        statement: str,
        *,
        values: Sequence[object] | None = None,
        kind: str = "",
        note: str = "",
        timeout: float | None = None,
    ) -> Write:
        """Writes a command down, then runs it as ``Session.execute`` does. ``wait`` says whether it was completed.

        After ``timeout`` seconds this returns, and the journal goes on to ask what the command did. It takes one command outside of a
        transaction: no subscriptions, clocks, uploads and backups.

        Raises CommandFailed for a command that was refused before it was sent. The journal then forgets it.
        """
        command = session.prepare(statement, values=values)
        if any(one.kind not in ("", "DOMAIN") for one in split(command.query)):
            raise InvalidArgumentError(
                "a journal takes plain commands: run this one with session.execute"
            )
        batch_id, about = (
            command.reference,
            {"destination": _destination(session), "kind": kind, "note": note},
        )
        self._file.add(
            batch_id=batch_id,
            data=command.query,
            idempotent=False,
            state="sent",
            attempts=1,
            **about,
        )
        self.resume(session)
        try:
            self._sent[batch_id] = _run(session, command.query, batch_id, timeout)
        except Error:
            self._file.remove("batch_id = :id", id=batch_id)
            raise
        except BaseException:  # Ctrl-C. The command goes on.
            self._sent[batch_id] = "no_answer", "the program was interrupted"
            raise
        return Write(self, batch_id)

    def resume(self, target: Producer | Session) -> None:
        """Goes on with the batches that wait for this producer, or with the commands that were for this session's domain."""
        self._targets[_destination(target)] = target
        self._file.wake()

    @property
    def connection(self) -> str:
        """Whether there is a connection: "online", "connecting", "unreachable" or "refused". See ``Session.connection``.

        A producer knows only whether it is online. Pass its session to ``resume`` to hear more.
        """
        state = self._online()
        if self.health_url is not None and state in ("connecting", "unreachable"):
            try:
                urlopen(self.health_url, timeout=ATTEMPT).close()
            except HTTPError:
                return "connecting"  # It answers, at least.
            except OSError:
                return "unreachable"
            return "connecting"
        return state

    def _online(self) -> str:
        """The same without the page, which may take a while."""
        targets = list(self._targets.values())
        active = any(
            target.state == EndpointState.ACTIVE
            for target in targets
            if isinstance(target, Producer)
        )
        states = [target.connection for target in targets if isinstance(target, Session)]
        return states[0] if states else "online" if active else "connecting"

    # Verdicts

    def on_rejected(self, listener: Callable[[Write], object]) -> None:
        """Calls ``listener`` with each rejected write that nobody waits for. After a restart, it gets only those that are new."""
        self._listeners.append(listener)
        self._file.wake()

    def compensate(self, kind: str, handler: Callable[[Write], object]) -> None:
        """Calls ``handler`` with each rejected write of a kind. There you release or refund what depended on the write.

        This happens at most once for a write. If the handler raises, or the process ends meanwhile, the write is in ``unfinished``.
        Handlers and listeners run one after the other, in a thread of the journal.
        """
        self._handlers[kind] = handler
        self._file.wake()

    def find(self, batch_id: str) -> Write:
        """A write of this run or an earlier one, by its batch id."""
        return Write(self, batch_id)

    def pending(self) -> list[Write]:
        """The writes that have no verdict yet. The journal looks after them."""
        return self._writes("state IN ('waiting', 'sent')")

    def undetermined(self) -> list[Write]:
        """The writes that may have been accepted. Find out what became of each, and call ``settle``."""
        return self._writes("state = 'undetermined'")

    def settle(self, write: Write, *, accepted: bool, reason: str = "a person decided it") -> None:
        """Decides a write that is undetermined, or that still waits to be sent."""
        decision = "state = :state, code = 'settled', reason = :reason"
        undecided = "batch_id = :id AND state IN ('waiting', 'undetermined')"
        state = "accepted" if accepted else "rejected"
        if not self._file.change(
            decision, undecided, id=write.batch_id, state=state, reason=reason
        ):
            raise InvalidArgumentError(
                f"write {write.batch_id} is {write.record.state}, so there is nothing to settle"
            )

    def unfinished(self) -> list[Write]:
        """The writes whose compensation began and did not end. Finish it by hand, and call ``compensated``."""
        return self._writes("state = 'rejected' AND compensation = 'unfinished'")

    def compensated(self, write: Write) -> None:
        """Takes a write off the list of ``unfinished``."""
        self._file.change(
            "compensation = 'done'",
            "batch_id = :id AND compensation = 'unfinished'",
            id=write.batch_id,
        )

    def forget(self, before: datetime) -> None:
        """Removes accepted writes that are older than this. Otherwise the file keeps them all."""
        self._file.remove("state = 'accepted' AND written_at < :before", before=before.timestamp())

    def _writes(self, where: str) -> list[Write]:
        return [
            Write(self, record.batch_id)
            for record in self._file.records(f"{where} ORDER BY number")
        ]

    # What the threads of the journal do

    def _repeat(self, step: Callable[[], object]) -> None:
        """Repeats a step when something has changed, and now and then. A journal that closes first does what there is to do."""
        pause, said = SHORTEST, ""
        while True:
            seen = self._file.changes
            try:
                step()
            except (
                Exception
            ) as failure:  # A full disk, for example. Nothing is lost: the next step tries again.
                if said != (said := str(failure)):
                    logger.exception("the journal cannot go on")
            with self._file.changed:
                if self._file.changes == seen:
                    self._file.changed.wait(pause)
            if self._file.changes != seen:
                pause = SHORTEST
            elif step not in self._steps:
                return
            else:
                pause = min(2 * pause, LOOK)

    def _send_batches(self) -> None:
        """Writes down the outcomes that have arrived, and sends the batches that wait."""
        arrived = {
            batch_id: found
            for batch_id, sent in list(self._sent.items())
            if (found := _outcome(sent))
        }
        with self._file.changed:
            with self._file.step():
                for batch_id, (code, reason) in arrived.items():
                    self._judge(
                        code,
                        reason,
                        "batch_id = :id AND state = 'sent' AND process = :process",
                        id=batch_id,
                    )
            for batch_id in arrived:
                del self._sent[batch_id]
        for destination, producer in list(self._targets.items()):
            while (
                isinstance(producer, Producer)
                and _has_room(producer)
                and (record := self._take(destination))
            ):
                try:
                    self._sent[record.batch_id] = submission = producer.submit_ipc(
                        record.data, timeout=ATTEMPT
                    )
                    submission.ignore_failure()
                except Error as failure:
                    self._sent[record.batch_id] = "not_sent", str(failure)

    def _recover_commands(self) -> None:
        """Asks what became of the commands that had no answer."""
        for destination, session in list(self._targets.items()):
            if (
                not isinstance(session, Session)
                or session.closed
                or _destination(session) != destination
            ):
                continue  # Another domain may be selected by now.
            if record := self._take(destination):
                try:
                    self._sent[record.batch_id] = _run(
                        session, str(record.data), record.batch_id, ATTEMPT
                    )
                except Error as failure:
                    self._sent[record.batch_id] = "no_answer", str(failure)

    def _take(self, destination: str) -> Record | None:
        """The next write for a destination. It counts as sent from now on."""
        for record in self._file.records(_NEXT, destination=destination):
            sent = (
                "state = 'sent', process = :process, attempts = attempts + 1, attempted_at = :now"
            )
            if self._file.change(sent, "batch_id = :id AND state = 'waiting'", id=record.batch_id):
                return record
        return None

    def _judge(self, code: str, reason: str, where: str, **values: object) -> None:
        """Writes down what became of some writes."""
        change = _CHANGES[OUTCOME_CLASSES.get(code) or classify_mutation_error(code)]
        self._file.change(
            f"{change}, code = :code, reason = :reason", where, code=code, reason=reason, **values
        )

    def _report(self) -> None:
        """Hands rejected writes to the listeners and to the handlers of compensation."""
        self._housekeeping()
        mine = "state = 'rejected' AND reported = 0 AND (process IS NULL OR process = :process)"
        for record in self._file.records(mine) if self._listeners else ():
            if record.batch_id not in self._awaited:
                for listener in self._listeners:
                    self._call(listener, record)
                self._file.change("reported = 1", "batch_id = :id", id=record.batch_id)
        for kind, handler in list(self._handlers.items()):
            for record in self._file.records(
                "state = 'rejected' AND compensation IS NULL AND kind = :kind", kind=kind
            ):
                if self._file.change(
                    "compensation = :process",
                    "batch_id = :id AND compensation IS NULL",
                    id=record.batch_id,
                ):
                    end = "done" if self._call(handler, record) else "unfinished"
                    self._file.change(
                        "compensation = :end", "batch_id = :id", end=end, id=record.batch_id
                    )

    def _call(self, function: Callable[[Write], object], record: Record) -> bool:
        try:
            function(Write(self, record.batch_id))
        except Exception:
            logger.exception("the handler of the rejected write %s failed", record.batch_id)
            return False
        return True

    def _housekeeping(self) -> None:
        """Looks after the writes of processes that have ended, and after those whose time is over."""
        for process in self._file.ended():
            self._release(process)
            self._file.forget(process)
        old = "state = 'waiting' AND destination GLOB 'domain *' AND written_at < :old"
        self._judge(
            "outcome_unknown",
            "Nervix gave no answer for 15 minutes",
            old,
            old=time.time() - COMMAND_LIFETIME,
        )
        if self.deadlines_enforced:
            late = "state = 'waiting' AND expires_at <= :late"
            self._judge(
                "expired", "its deadline has passed", late, late=time.time() - 2 * TOLERANCE
            )

    def _release(self, process: str) -> None:
        """Lets any process go on with the writes of one that has ended."""
        reason = "the process that sent it has ended"
        with self._file.step():
            for code, destinations in (
                ("no_answer", "domain *"),
                ("outcome_unknown", "ingestor *"),
            ):
                sent = "state = 'sent' AND process = :ended AND destination GLOB :destinations"
                self._judge(code, reason, sent, ended=process, destinations=destinations)
            open_ = "state IN ('waiting', 'undetermined', 'rejected') AND process = :ended"
            self._file.change("process = NULL", open_, ended=process)
            self._file.change(
                "compensation = 'unfinished'",
                "state = 'rejected' AND compensation = :ended",
                ended=process,
            )


def _destination(target: Producer | Session) -> str:
    """What the file calls a producer, or the domain that a session has selected."""
    return (
        f"ingestor {target.domain}.{target.name}"
        if isinstance(target, Producer)
        else f"domain {target.domain or ''}"
    )


def _is_open(producer: Producer) -> bool:
    with suppress(ClosedError):  # Another thread may close it between the two.
        return producer.state == EndpointState.ACTIVE and producer.admission == Admission.OPEN
    return False


def _has_room(producer: Producer) -> bool:
    return (
        _is_open(producer)
        and sum(sent.outcome is None for sent in producer.pending()) < producer.grant.batches
    )


def _outcome(sent: Submission | tuple[str, str]) -> tuple[str, str] | None:
    """The code and the reason of an outcome. None while there is none."""
    if isinstance(sent, tuple):
        return sent
    try:
        if not sent.done():
            return None
        outcome = sent.result(check=False)
    except Error as failure:  # The producer was closed before.
        return "outcome_unknown", str(failure)
    if isinstance(outcome.refusal, SubmissionRefusal):
        return outcome.refusal.name.lower(), str(outcome)
    codes: dict[int, str] = {
        SubmissionResult.COMPLETED: "accepted",
        SubmissionResult.PROCESSING_FAILED: "processing_failed",
    }
    return codes.get(outcome.result, "outcome_unknown"), str(outcome)


def _run(
    session: Session, statement: str, reference: str, timeout: float | None
) -> tuple[str, str]:
    """Runs a command, or finds out what an earlier run of it did. Returns the code and the reason.

    Raises an Error when the command was refused before it was sent.
    """
    try:
        # A command that has a reference never becomes part of a transaction.
        outcome = session.prepare(statement, reference=reference).run(timeout=timeout, check=False)
    except (InvalidArgumentError, RejectedError):
        raise
    except Error as failure:
        return "no_answer", str(failure)
    if outcome.origin is None:
        raise CommandFailed(outcome)
    codes: dict[int, str] = {
        Disposition.COMPLETED: "accepted",
        Disposition.FAILED: "command_failed",
        Disposition.EXECUTION_REFERENCE_EXPIRED: "outcome_unknown",
        Disposition.EXECUTION_REFERENCE_CONFLICT: "outcome_unknown",
    }
    return codes.get(outcome.disposition, "no_answer"), outcome.message


#: What the command line shows, and what to do about it.
_SHOWN = {
    "state = 'undetermined'": "may have been accepted: find out, then call journal.settle",
    "state = 'rejected' AND compensation = 'unfinished'": "not compensated: do it by hand, then call journal.compensated",
    "state = 'waiting'": "to be sent",
    "state = 'sent'": "without an outcome yet",
}


def main() -> None:
    """Prints what a journal holds, for the person on call."""
    if len(sys.argv) != 2 or not os.path.exists(sys.argv[1]):
        sys.exit("usage: python -m nervix_ffi.verdicts FILE, where FILE is a journal")
    with closing(JournalFile(sys.argv[1])) as file:
        with file.step() as db:
            counts = db.execute(
                "SELECT count(*) || ' ' || state FROM writes GROUP BY state"
            ).fetchall()
        print(", ".join(count for (count,) in counts) or "no write")
        for where, what in _SHOWN.items():
            for number, record in enumerate(file.records(f"{where} ORDER BY number LIMIT 20")):
                if number == 0:
                    print(f"\n{what}")
                written = datetime.fromtimestamp(record.written_at).isoformat(" ", "seconds")
                print(
                    one_line(
                        f"  {record.batch_id}  {written}  {record.destination}  {record.kind}  {record.note}"
                    )
                )
                if record.code:
                    print(one_line(f"    {record.code}: {record.reason}"))


if __name__ == "__main__":
    main()
