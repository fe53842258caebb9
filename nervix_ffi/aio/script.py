"""Scripts: running a file of statements, and looking first at what it would change."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from nervix_ffi._library import lib
from nervix_ffi._partial import reported
from nervix_ffi._statements import BOUNDARIES, Statement
from nervix_ffi.aio._wait import result_of
from nervix_ffi.aio.transaction import REVERT_TIMEOUT, Transaction
from nervix_ffi.cancel import Cancel, Limit
from nervix_ffi.enums import TransactionState
from nervix_ffi.errors import CommandFailed, Error, InvalidArgumentError, TransactionError
from nervix_ffi.outcome import Outcome

if TYPE_CHECKING:
    from nervix_ffi.aio.session import Session


async def run_statements(
    session: Session,
    statements: list[Statement],
    domain: str | None,
    cancel: Cancel | None,
    report: Callable[[Outcome], object] | None = None,
) -> list[Outcome]:
    """Runs statements one by one, until one is refused. A transaction that they began is reverted then."""
    outcomes, begun = [], None
    try:
        for statement in statements:
            domain = None if statement.selects else domain
            execution = session._prepare(statement.text, domain, line=statement.line)
            if statement.kind in BOUNDARIES:
                begun = execution if statement.kind == "BEGIN" else None
            outcomes.append(await execution.run(cancel=cancel))
            if report is not None:
                await result_of(report(outcomes[-1]))
    except BaseException as failure:
        if isinstance(failure, CommandFailed) and all(
            statement.kind not in BOUNDARIES for statement in statements
        ):
            done = zip(statements, outcomes, strict=False)
            failure.preceding = tuple(
                one.head
                for one, outcome in done
                if one.kind != "USE" and not reported(outcome, "already_existed")
            )
        if begun is not None:
            try:
                with suppress(Error):
                    await session._prepare("REVERT;").run(timeout=REVERT_TIMEOUT)
            finally:
                lib.nxx_execution_abandon(begun._pointer)
        raise
    return outcomes


class Plan:
    """What a script would change. ``Session.plan`` returns it.

    >>> async with session.plan("CREATE SCHEMA refund (item STRING); CREATE RELAY refunds SCHEMA refund UNBRANCHED;") as plan:
    ...     print(len(plan.checked), len(plan.unchecked))
    ...     outcomes = await plan.apply()
    2 0

    ``print(plan)`` shows the server's report. The statements in ``checked`` wait in a transaction, in a connection of their own. Those
    in ``unchecked`` cannot stand in a transaction, so nobody can say what they would do. If the domain does not exist yet, that is all
    of them.

    The server forgets the transaction after 15 minutes without a statement, by default. Then plan again.
    """

    def __init__(self, session: Session, statements: list[Statement], domain: str | None) -> None:
        self._session = session
        self._statements = statements
        self._domain = domain
        self._own: Session | None = None
        self._transaction: Transaction | None = None
        self.checked: tuple[Statement, ...] = ()
        #: What the server says about them.
        self.report = ""

    async def __aenter__(self) -> Plan:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return (
            f"<Plan of {len(self.checked)} checked and {len(self.unchecked)} unchecked statements>"
        )

    def __str__(self) -> str:
        lines = [self.report] if self.report else []
        if self.unchecked:
            lines += ["not checked:", *(f"  {statement}" for statement in self.unchecked)]
        return "\n".join(lines) or "nothing would change"

    @property
    def unchecked(self) -> tuple[Statement, ...]:
        """The statements that run by themselves."""
        return tuple(
            one for one in self._statements if one not in self.checked and one.selects is None
        )

    async def _check(self, limit: Limit) -> None:
        """Has the server check all statements that can stand in a transaction."""
        domain, domains, planned = self._domain or self._session.domain, set(), []
        for statement in self._statements:
            domain = statement.selects or domain
            if statement.kind in BOUNDARIES:
                raise InvalidArgumentError(
                    f"{statement}: a plan is one transaction, so the script must not begin or end any"
                )
            if not statement.kind:
                domains.add(domain)
                planned.append(statement)
        if not planned:
            return
        if len(domains) > 1 or None in domains:
            named = ", ".join(sorted(filter(None, domains))) or "none"
            raise InvalidArgumentError(
                f"a plan is of one domain, and the script uses {named}: pass domain=, or split the script"
            )
        self._own = await self._session._another(limit)
        transaction = self._own.transaction(domains.pop())
        try:
            await transaction.begin(timeout=limit.remaining(), cancel=limit.cancel)
        except CommandFailed as failure:  # There is no such domain yet.
            self.report = (
                f"nothing could be checked: {failure.outcome.message}. To find mistakes in a script that creates its domain, "
                "load it into a nervix_ffi.testing.LoopbackNode"
            )
            return
        self._transaction = transaction
        for statement in planned:
            execution = transaction._prepare(statement.text, line=statement.line)
            await execution.run(timeout=limit.remaining(), cancel=limit.cancel)
        self.checked = tuple(planned)
        self.report = await transaction.preview(timeout=limit.remaining(), cancel=limit.cancel)

    async def apply(self, *, cancel: Cancel | None = None) -> list[Outcome]:
        """Commits exactly what was planned, and runs the other statements before it or after it, as the script has them.

        Raises InvalidArgumentError, and does nothing, if a statement that runs by itself stands between others that were planned.
        Raises TransactionError if the plan is too old.
        """
        if self._transaction is None:
            return await run_statements(self._session, self._statements, self._domain, cancel)
        places = [
            index for index, statement in enumerate(self._statements) if statement in self.checked
        ]
        first, last = places[0], places[-1] + 1
        for statement in self._statements[first:last]:
            if statement in self.unchecked:
                raise InvalidArgumentError(
                    f"{statement}: this runs by itself, and stands between statements that take effect together. Move it to the "
                    "beginning or to the end of the script, or use run_script"
                )
        outcomes = await run_statements(
            self._session, self._statements[:first], self._domain, cancel
        )
        try:
            outcomes.append(
                await self._transaction.commit(
                    expected=self._transaction.fingerprint, cancel=cancel
                )
            )
        except TransactionError as failure:
            if failure.status is not None and failure.status.state == TransactionState.EXPIRED:
                advice = f"{failure.outcome.message}. The plan is too old: plan again"
                raise TransactionError(replace(failure.outcome, message=advice)) from failure
            raise
        return outcomes + await run_statements(
            self._session, self._statements[last:], self._transaction.domain, cancel
        )

    async def close(self) -> None:
        """Drops the plan. Nothing that was not applied happens."""
        if self._own is not None and not self._own.closed:
            if self._transaction is not None and not self._transaction.finished:
                with suppress(Error):
                    await self._transaction.revert(timeout=REVERT_TIMEOUT)
            await self._own.close()
