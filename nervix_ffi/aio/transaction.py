"""Transactions: statements that are checked one by one, and committed at once.

The client library knows which transaction a session holds, and adds every command to it. This module begins one and ends it.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from nervix_ffi._library import lib
from nervix_ffi._statements import bound
from nervix_ffi.cancel import Cancel
from nervix_ffi.enums import Standing
from nervix_ffi.errors import Error, InvalidArgumentError
from nervix_ffi.outcome import Fingerprint, Outcome, TransactionStatus

if TYPE_CHECKING:
    from nervix_ffi.aio.execution import Execution
    from nervix_ffi.aio.session import Session

#: How long a block that raised waits for its REVERT, in seconds.
REVERT_TIMEOUT = 2.0


class Transaction:
    """Statements that are checked one by one, and committed at once.

    >>> async with session.transaction() as tx:
    ...     schema = await tx.execute("CREATE SCHEMA refund (item STRING, cents I64);")
    ...     relay = await tx.execute("CREATE RELAY refunds SCHEMA refund UNBRANCHED;")
    >>> print(tx.status.state, tx.status.applied)
    COMMITTED 2

    ``execute`` checks a statement and keeps it. The end of the block commits them all, in order. A block that raises reverts them. If
    a statement fails during the commit, those before it may stay: ``status.applied`` says how many.

    Everything else that the session executes meanwhile belongs to the transaction too, in every task. Only reads run at once.
    Subscriptions, clocks, producers, consumers and USE are refused. A transaction outlives a lost connection. It expires when no
    statement comes for 15 minutes, by default.

    If the end of a block fails, the session ends the transaction before it runs anything else.
    """

    def __init__(
        self, session: Session, domain: str, timeout: float | None, cancel: Cancel | None
    ) -> None:
        self._session = session
        self._timeout, self._cancel = timeout, cancel
        self._begin = session._prepare("BEGIN;", domain)
        self._reverting = False
        self.domain = domain
        #: How the transaction stood at its last command. None before it began.
        self.status: TransactionStatus | None = None
        #: What the transaction holds, for ``commit(expected=...)``. None before the first statement.
        self.fingerprint: Fingerprint | None = None

    def __repr__(self) -> str:
        return (
            f"<Transaction of {self.domain}, {self.status.state if self.status else 'not begun'}>"
        )

    def _standing(self) -> int:
        """Whether the session holds the transaction, lost it, or ended it."""
        return int(lib.nxx_execution_standing(self._begin._pointer))

    @property
    def finished(self) -> bool:
        """Whether the transaction is over: committed, reverted, failed, expired, or taken over by another session."""
        return self.status is not None and self._standing() != Standing.HELD

    async def __aenter__(self) -> Transaction:
        try:
            await self.begin(timeout=self._timeout, cancel=self._cancel)
        except BaseException:
            lib.nxx_execution_abandon(self._begin._pointer)
            raise
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        try:
            if kind is not None:
                with suppress(Error):
                    await self.revert(timeout=REVERT_TIMEOUT)
            elif self._standing() != Standing.OVER and not self._reverting:
                # If the transaction was lost, the commit raises the reason.
                await self.commit(timeout=self._timeout, cancel=self._cancel)
        finally:
            # The session ends what is still open. It asks about a COMMIT that may have happened, and reverts anything else.
            lib.nxx_execution_abandon(self._begin._pointer)

    async def begin(self, *, timeout: float | None = None, cancel: Cancel | None = None) -> Outcome:
        """Begins the transaction, as a ``with`` block does. If it raises UncertainError or DeadlineError, call it again."""
        outcome = await self._begin.run(timeout=timeout, cancel=cancel)
        self.status = outcome.transaction
        return outcome

    async def execute(
        self,
        query: str,
        values: Sequence[object] | None = None,
        *,
        timeout: float | None = None,
        cancel: Cancel | None = None,
        check: bool = True,
    ) -> Outcome:
        """Adds a statement, or several. A read runs at once.

        The outcome says that the statement was accepted, not that it took effect. A refused statement raises CommandFailed and
        changes nothing; those before it in the same text stay. After UncertainError run ``error.execution`` again before you
        commit: the statement may be part of the transaction.
        """
        return await self._prepare(bound(query, values)).run(
            timeout=timeout, cancel=cancel, check=check
        )

    async def preview(self, *, timeout: float | None = None, cancel: Cancel | None = None) -> str:
        """What a commit would do, in words."""
        return (await self.execute("DESCRIBE TRANSACTION;", timeout=timeout, cancel=cancel)).message

    async def commit(
        self,
        *,
        expected: Fingerprint | None = None,
        timeout: float | None = None,
        cancel: Cancel | None = None,
    ) -> Outcome:
        """Lets all statements take effect, in order.

        With ``expected``, a ``fingerprint`` that you kept, this raises TransactionError if the transaction holds anything else by
        now. Then nothing happened, and the transaction stays open. After UncertainError run ``error.execution`` again to find out
        whether the transaction was committed.
        """
        return await self._prepare("COMMIT;", expected).run(timeout=timeout, cancel=cancel)

    async def revert(
        self, *, timeout: float | None = None, cancel: Cancel | None = None
    ) -> Outcome:
        """Drops all statements."""
        self._reverting = True
        return await self._prepare("REVERT;").run(timeout=timeout, cancel=cancel)

    def _prepare(
        self, query: str, fingerprint: Fingerprint | None = None, line: int = 1
    ) -> Execution:
        if self.status is None:
            raise InvalidArgumentError(
                "the transaction has not begun: use it in a with block, or call begin()"
            )
        if fingerprint is None:
            execution = self._session._prepare(query, self.domain, self.status.id, line)
        else:
            execution = self._session.prepare(query, fingerprint=fingerprint)
        execution._on_outcome = self._learn
        return execution

    def _learn(self, outcome: Outcome) -> None:
        self.status = outcome.transaction or self.status
        self.fingerprint = outcome.fingerprint or self.fingerprint
