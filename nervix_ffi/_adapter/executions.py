"""Executions, and the transaction that their outcomes imply."""

from __future__ import annotations

import os
from typing import NamedTuple

from nervix_ffi._adapter.calls import check_token
from nervix_ffi._native.lexer import fold_name, tokenize
from nervix_ffi._native.library import CData, ffi, official
from nervix_ffi._native.marshal import NULL, call_with_outputs, check
from nervix_ffi._native.owner import Owner
from nervix_ffi._plexus.statements import BOUNDARIES, split
from nervix_ffi.enums import Disposition
from nervix_ffi.errors import CancelledError, DeadlineError, InvalidArgumentError, UncertainError


class Command(NamedTuple):
    """The facts of an execution, which outlive it."""

    reference: bytes
    query: str
    #: The domain that was selected when it was prepared.
    domain: bytes | None


class Execution:
    """A native execution, and what its statements say about it."""

    def __init__(self, session: CData, query: str, domain: bytes | None = None) -> None:
        statements = split(query)
        #: Not owned.
        self.session = ffi.cast("nx_session *", session)
        #: Its BEGIN, COMMIT and REVERT statements, in order.
        self.boundaries = [each.kind for each in statements if each.kind in BOUNDARIES]
        # A client-side statement is refused beside others (L-2).
        self.kind = statements[0].kind if len(statements) == 1 else ""
        self.selects = statements[0].selects if self.kind else None
        #: The name of the subscription that it creates or deletes.
        self.name = ""
        if self.kind.endswith("SUBSCRIPTION") and (words := tokenize(query, comments=False)[2:]):
            self.name = fold_name(words[0].text.strip("`"), "subscription")
        #: The reference of the BEGIN whose transaction it must join, if any.
        self.transaction: bytes | None = None
        #: That of its last run: None before the first, and OUTCOME_UNKNOWN after an interruption.
        self.disposition: int | None = None
        #: How many transactions the session had begun before its first run.
        self.begun = 0
        #: For a BEGIN, whether its transaction was committed, reverted or abandoned.
        self.has_ended = False
        data = query.encode()
        out = Owner("nx_execution", official.nx_execution_free)
        check(official.nx_session_prepare(session, data, len(data), NULL, out.address))
        self.pointer = out.pointer
        (reference,) = call_with_outputs(official.nx_execution_reference, out.pointer, out="bytes")
        self.command = Command(reference, query, domain)

    @property
    def is_uncertain(self) -> bool:
        """Whether it may have run, with an outcome that only another run can tell."""
        return self.disposition == Disposition.OUTCOME_UNKNOWN

    def run(self, token: CData, out: CData | None = None) -> bool:
        """Return whether it completed. The caller keeps the session alive."""
        check_token(token)
        outcome = Owner("nx_outcome", official.nx_outcome_free)
        out = outcome.address if out is None else out
        try:
            check(official.nx_session_execute(self.session, self.pointer, token, out))
        except (CancelledError, DeadlineError, UncertainError):
            if self.disposition != Disposition.COMPLETED:
                self.disposition = Disposition.OUTCOME_UNKNOWN
            raise
        self.disposition = official.nx_outcome_disposition(out[0])
        return bool(self.disposition == Disposition.COMPLETED)


class Transaction:
    """The transaction of a session, as far as outcomes without a status reveal it."""

    def __init__(self) -> None:
        #: The command that began it, until one has ended it.
        self.begin: Execution | None = None
        #: A BEGIN whose transaction must be ended before the next command.
        self.abandoned: Execution | None = None
        self._commit: Execution | None = None
        self._begun = 0
        #: Whether a COMMIT or REVERT did not complete, and may have ended it all the same.
        self._may_have_ended = False

    def run(self, execution: Execution, token: CData, out: CData | None = None) -> bool:
        """Run a command, and return whether it completed."""
        if execution.disposition == Disposition.COMPLETED:  # It only recovers its outcome.
            return execution.run(token, out)
        if execution.disposition is None:
            self._check_open(execution, token)
            execution.begun = self._begun
        elif self.begin and execution.begun != self._begun:
            return execution.run(token, out)  # Its outcome is about an earlier transaction.
        if execution.kind == "COMMIT":
            self._commit = execution
        completed = False
        try:
            completed = execution.run(token, out)
        finally:
            self._record(execution, completed)
        return completed

    def _record(self, execution: Execution, completed: bool) -> None:
        if not completed:
            # A stale preview leaves it open, and asking would refresh that preview.
            if execution.disposition not in (None, Disposition.PREVIEW_STALE):
                self._may_have_ended |= bool({"COMMIT", "REVERT"} & {*execution.boundaries})
            if execution.kind == "REVERT" and execution.disposition == Disposition.FAILED:
                self.abandoned = self.abandoned or self.begin  # It may or may not be gone.
        elif execution.boundaries:
            if self.begin:
                self.begin.has_ended = True
            self.begin = execution if execution.boundaries[-1] == "BEGIN" else None
            if self.begin:
                execution.has_ended = False
                self._commit = None
                self._begun += 1
                self._may_have_ended = False

    def is_open(self, token: CData, *, ask: bool = False) -> bool:
        """Return whether a transaction is open. Only asking shows one that expired in an outage."""
        if (begin := self.begin) is None or not (ask or self._may_have_ended):
            return begin is not None
        is_held = Execution(begin.session, "DESCRIBE TRANSACTION;").run(token)
        if not is_held:  # Only a change makes the library reattach it. This one must fail.
            Execution(begin.session, f"DROP SCHEMA absent_{os.urandom(16).hex()};").run(token)
            is_held = Execution(begin.session, "DESCRIBE TRANSACTION;").run(token)
        if self._may_have_ended and not is_held and self.begin is begin:
            begin.has_ended = True
            self.begin = None
        self._may_have_ended = False
        return is_held

    def _check_open(self, execution: Execution, token: CData) -> None:
        """Keep a command from running outside its transaction, or in another one."""
        may_run = execution.kind in BOUNDARIES or self.is_open(token, ask=True)
        if begin := self.begin:
            may_run &= execution.transaction in (None, begin.command.reference)
        else:  # The library itself refuses to end a transaction that it does not hold.
            may_run = execution.transaction is None or execution.kind in ("COMMIT", "REVERT")
        if not may_run:
            raise InvalidArgumentError("the transaction has ended; revert it, and begin a new one")

    def end_abandoned(self, token: CData) -> None:
        """Recover an uncertain BEGIN or COMMIT (X-5), and revert what is then still open."""
        if (begin := self.abandoned) is None:
            return
        last = self._commit if self.begin is begin and self._commit else begin
        if last.is_uncertain:
            self.run(last, token)
        if self.begin is begin and not last.is_uncertain:
            self.run(last := Execution(begin.session, "REVERT;"), token)
        if last.is_uncertain or (self.begin is begin and self.is_open(token)):
            raise DeadlineError("the session could not end its last transaction yet; try again")
        begin.has_ended = True
        self.abandoned = None
