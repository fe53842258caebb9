# Made by `python tools/codegen/make_sync.py` from aio/_transaction.py. Do not edit.
"""Transactions. The core adds each command of a session to its open transaction."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from nervix_ffi._native.deadline import CancelToken
from nervix_ffi._native.library import lib, library
from nervix_ffi._native.marshal import require
from nervix_ffi._native.partial import reported
from nervix_ffi._plexus.statements import bind_params
from nervix_ffi._results.outcome import Outcome, PreviewId, TransactionStatus
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi.enums import Disposition, TransactionBinding
from nervix_ffi.errors import Error, InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._sync.execution import Execution
    from nervix_ffi._sync.session import Session

#: How long a block that raised waits for its REVERT, in seconds.
REVERT_TIMEOUT_S = 2.0


class Transaction(Uncopyable):
    """Model changes that are validated and committed together (Client manual, X-1 to X-8).

    >>> with session.transaction() as tx:
    ...     schema = tx.execute("CREATE SCHEMA refund (item STRING, cents I64);")
    ...     relay = tx.execute("CREATE RELAY refunds SCHEMA refund UNBRANCHED;")
    >>> print(tx.status.state, tx.status.applied)
    COMMITTED 2

    The block commits when it ends, and reverts if it raises. If the commit fails partway,
    ``status.applied`` counts the operations that took effect. If the COMMIT or REVERT itself is
    interrupted, the session resolves it before its next command, and leaves no transaction open.

    Every command on the session joins the transaction, from any thread. Reads such as SHOW and
    DESCRIBE are refused, as are USE, START, STOP and opening subscriptions, clocks, producers or
    consumers. A reconnect does not end a transaction; by default, 15 idle minutes do.

    Attributes:
        domain: The name of the domain that it changes.
    """

    def __init__(
        self, session: Session, domain: str, timeout: float | None, cancel: CancelToken | None
    ) -> None:
        self._session = session
        self._timeout = timeout
        self._cancel = cancel
        self._begin = session._prepare("BEGIN;", domain)
        self._reverting = False
        #: The latest COMMIT, until its outcome has been read.
        self._commit: Execution | None = None
        self.domain = domain
        #: Identifies it to the library, once it has begun.
        self._id: str | None = None
        self._status: TransactionStatus | None = None
        self._preview: PreviewId | None = None

    def __repr__(self) -> str:
        state = "not begun" if self._id is None else "begun"
        return f"<Transaction of {self.domain}, {self._status.state if self._status else state}>"

    @property
    def status(self) -> TransactionStatus | None:
        """The status after the latest command, or None before BEGIN. Needs the bundled library."""
        require("nxx_outcome_details", "Transaction.status")
        return self._status

    @property
    def preview(self) -> PreviewId | None:
        """The latest preview, for ``commit(expected=...)``. Needs the bundled library."""
        require("nxx_outcome_details", "Transaction.preview")
        return self._preview

    def _binding(self) -> int:
        """Return whether the transaction is active, lost or finished."""
        return int(lib.nxx_execution_binding(self._begin._pointer))

    @property
    def finished(self) -> bool:
        """Whether it has committed, reverted, failed, expired or moved to another session."""
        return self._id is not None and self._binding() != TransactionBinding.ACTIVE

    def __enter__(self) -> Transaction:
        try:
            self.begin(timeout=self._timeout, cancel=self._cancel)
        except BaseException:
            lib.nxx_execution_abandon_transaction(self._begin._pointer)
            raise
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        try:
            if kind is not None:
                with suppress(Error):
                    self.revert(timeout=REVERT_TIMEOUT_S)
            elif not self._reverting and (
                self._commit is not None or self._binding() != TransactionBinding.FINISHED
            ):
                # If the transaction was lost, the commit raises the reason.
                self.commit(timeout=self._timeout, cancel=self._cancel)
        finally:
            # The session recovers an uncertain COMMIT, and reverts anything else still open.
            lib.nxx_execution_abandon_transaction(self._begin._pointer)

    def begin(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> Outcome:
        """Begin the transaction and return the outcome. Entering a ``with`` block does this.

        Args:
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: Interrupts the call.

        Raises:
            UncertainError: The outcome is unknown. Call this again.
        """
        outcome = self._begin.run(timeout=timeout, cancel=cancel)
        self._status = reported(outcome, "transaction")
        self._id = self._status.id if self._status else self._begin.reference
        return outcome

    def execute(
        self,
        query: str,
        params: Sequence[object] | None = None,
        *,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
        check: bool = True,
    ) -> Outcome:
        """Append one or more statements.

        Args:
            query: The statements. They may refer to models that are appended later.
            params: The parameters ``$1``, ``$2`` and so on.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: Interrupts the call.
            check: If False, return a refusal instead of raising it.

        Returns:
            The outcome of appending. The graph as a whole is not validated until the commit.

        Raises:
            CommandFailed: A statement was refused. Earlier ones stay in the transaction.
            UncertainError: It may have been appended. Rerun ``error.execution`` before committing.
        """
        return self._prepare(bind_params(query, params)).run(
            timeout=timeout, cancel=cancel, check=check
        )

    def describe(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> str:
        """Return the server's impact report as text, and refresh ``preview``.

        Args:
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: Interrupts the call.
        """
        return self.execute("DESCRIBE TRANSACTION;", timeout=timeout, cancel=cancel).message

    def commit(
        self,
        *,
        expected: PreviewId | None = None,
        timeout: float | None = None,
        cancel: CancelToken | None = None,
    ) -> Outcome:
        """Commit the transaction and return the outcome.

        Args:
            expected: The ``preview`` that was reviewed. Defaults to the latest one.
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: Interrupts the call.

        Raises:
            TransactionError: The commit failed, or the preview is stale because the transaction
                or the domain changed. A stale transaction stays open: call ``describe`` and retry.
            UncertainError: The outcome is unknown. Call this again, or rerun ``error.execution``.
        """
        # The reply to an interrupted COMMIT may have ended the transaction. A new COMMIT would
        # then be refused, even if that one succeeded. Only the bundled library sees that reply.
        is_unanswered = library().bundled and self._binding() != TransactionBinding.FINISHED
        # On a closed session, only the earlier COMMIT can report that it may have run.
        if self._commit is None or (is_unanswered and not self._session.closed):
            self._commit = self._prepare("COMMIT;", expected)
            self._commit._on_outcome = self._record_commit
        return self._commit.run(timeout=timeout, cancel=cancel)

    def revert(self, *, timeout: float | None = None, cancel: CancelToken | None = None) -> Outcome:
        """Discard the transaction and return the outcome.

        Args:
            timeout: Seconds to wait. None waits up to ``retry_timeout``.
            cancel: Interrupts the call.
        """
        self._reverting = True
        return self._prepare("REVERT;").run(timeout=timeout, cancel=cancel)

    def _prepare(self, query: str, preview: PreviewId | None = None, line: int = 1) -> Execution:
        if self._id is None:
            raise InvalidArgumentError(
                "the transaction has not begun: use it in a with block, or call begin()"
            )
        execution = self._session._prepare(query, self.domain, self._id, line, preview=preview)
        execution._on_outcome = self._record_outcome
        return execution

    def _record_commit(self, outcome: Outcome) -> None:
        self._record_outcome(outcome)
        if library().bundled or outcome.disposition != Disposition.OUTCOME_UNKNOWN:
            self._commit = None

    def _record_outcome(self, outcome: Outcome) -> None:
        self._status = status = reported(outcome, "transaction") or self._status
        self._preview = reported(outcome, "preview") or self._preview
        if status is not None and outcome.impact is not None:
            # Only an inspection of this transaction at its current position counts.
            preview = outcome.impact.preview
            if (preview.transaction, preview.position) == (status.id, status.accepted):
                self._preview = preview
