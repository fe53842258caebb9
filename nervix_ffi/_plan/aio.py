"""Running a script of statements, and planning it first."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Container
from contextlib import suppress
from dataclasses import replace
from itertools import chain
from typing import TYPE_CHECKING

from nervix_ffi._native.deadline import CancelToken, Deadline
from nervix_ffi._native.lexer import identifier
from nervix_ffi._native.library import lib
from nervix_ffi._native.log import logger
from nervix_ffi._native.partial import reported
from nervix_ffi._plan.outline import ACTIONS, Outline, PlanStep, Stage, compare_fields, group_stages
from nervix_ffi._plexus.statements import BOUNDARIES, Statement, naming_file
from nervix_ffi._results.outcome import Outcome
from nervix_ffi._util.pickling import Uncopyable
from nervix_ffi._util.text import describe_partial
from nervix_ffi.aio._concurrency import call_back, check_callback
from nervix_ffi.aio._transaction import REVERT_TIMEOUT_S, Transaction
from nervix_ffi.enums import Disposition
from nervix_ffi.errors import (
    ClosedError,
    CommandFailed,
    Error,
    IncompletePlanError,
    InvalidArgumentError,
    ProtocolError,
    TransactionError,
)

if TYPE_CHECKING:
    from nervix_ffi.aio._session import Session

#: The default limit of a server.
MAX_TRANSACTION_STATEMENTS = 256

_TOO_MANY_CHANGES = (
    "A plan applies consecutive model changes as one transaction, which holds "
    f"{MAX_TRANSACTION_STATEMENTS} statements by default. Split them into several BEGIN ... COMMIT "
    "blocks, or run them one at a time with run_script()"
)
_STATUS_AFTER = {"start": "running", "stop": "stopped"}
_NO_EFFECT = ("use", "show", "describe", "lookup", "list")
_UNCHANGED = "already exists, left unchanged"


async def run_statements(
    session: Session,
    statements: list[Statement],
    domain: str | None,
    cancel: CancelToken | None,
    on_outcome: Callable[[Outcome], object] | None = None,
) -> list[Outcome]:
    """Run statements in order. On failure, revert any transaction that they began."""
    if on_outcome is not None:
        check_callback(on_outcome, "on_outcome")
    outcomes = []
    begun = None
    is_ending = False
    try:
        for statement in statements:
            domain = None if statement.selects else domain
            execution = session._prepare(statement.text, domain, line=statement.line)
            if statement.kind == "BEGIN":
                begun = begun or execution
            is_ending = statement.kind in ("COMMIT", "REVERT")
            with naming_file(statement.file):
                outcomes.append(await execution.run(cancel=cancel))
            if is_ending:
                begun = None
                is_ending = False
            if on_outcome is not None:
                await call_back(on_outcome, outcomes[-1])
    except BaseException as error:
        if isinstance(error, CommandFailed):
            error.preceding = _list_effects(statements, outcomes)
            if error.execution is begun:  # It was refused, so any transaction is the caller's.
                begun = None
        if begun is not None:
            try:
                # A COMMIT may have been sent. In that case the session recovers its outcome.
                if not is_ending:
                    with suppress(Error):
                        await session._prepare("REVERT;").run(timeout=REVERT_TIMEOUT_S)
            finally:
                lib.nxx_execution_abandon_transaction(begun._pointer)
        raise
    return outcomes


def _list_effects(statements: list[Statement], outcomes: list[Outcome]) -> tuple[str, ...]:
    """Return the heads of the statements that changed something and were not reverted."""
    committed: list[str] = []
    current = committed
    for statement, outcome in zip(statements, outcomes, strict=False):
        head = Outline(statement.text).head
        if statement.kind in BOUNDARIES:
            if head.verb == "commit" and current is not committed:
                committed += current
            current = [] if head.verb == "begin" else committed
        elif head.verb not in _NO_EFFECT and not reported(outcome, "already_existed"):
            current.append(str(head))
    return tuple(committed)


class Plan(Uncopyable):
    """A preview of what a script would change, returned by ``Session.plan``.

    >>> async with session.plan("CREATE SCHEMA refund (item STRING);") as plan:
    ...     print(plan.steps[0])
    ...     outcomes = await plan.apply()
    + line 1: CREATE SCHEMA refund (item STRING);

    Each BEGIN ... COMMIT block, and each other run of model changes, is applied as one
    transaction. The plan keeps the first one open on its own connection, where it expires after
    15 idle minutes by default. See the guide "Deploy a graph".

    Attributes:
        report: The server's impact report as text, including the pauses that a commit needs.
        applied: The statements that ``apply`` has completed so far and that changed something.
    """

    def __init__(self, session: Session, statements: list[Statement], domain: str | None) -> None:
        self._session = session
        self._stages = group_stages(
            statements, identifier(domain, "domain") if domain else session.domain
        )
        self._steps: dict[Stage, list[PlanStep]] = {}
        self._plan_session: Session | None = None
        self._transaction: Transaction | None = None
        #: The stage that ``_transaction`` contains when planning ends.
        self._prepared: Stage | None = None
        self._finished = False
        self.report = ""
        self.applied: list[Statement] = []

    async def __aenter__(self) -> Plan:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return (
            f"<Plan of {len(self.checked)} checked and {len(self.unchecked)} unchecked statements>"
        )

    def __str__(self) -> str:
        return "\n".join(map(str, self.steps)) or "nothing would change"

    @property
    def steps(self) -> tuple[PlanStep, ...]:
        """One step for each statement other than USE, BEGIN and COMMIT, in order."""
        steps = chain.from_iterable(self._steps.values())
        return tuple(step for step in steps if step.statement.selects is None)

    @property
    def checked(self) -> tuple[Statement, ...]:
        """The statements that the server has validated."""
        return tuple(step.statement for step in self.steps if step.checked)

    @property
    def unchecked(self) -> tuple[Statement, ...]:
        """The statements that the server can only validate during ``apply``."""
        return tuple(step.statement for step in self.steps if not step.checked)

    async def _check(self, deadline: Deadline) -> None:
        self._plan_session = await self._session._open_sibling(deadline)
        status = await self._domain_status(deadline)
        await self._predict(dict(status), deadline)
        checkable = self._select_checkable(status)
        # A stage builds on the earlier ones, so they are checked in one transaction.
        reports = [await self._begin(stages, deadline) for stages in checkable.values()]
        self.report = "\n".join(reports)
        first = next((stage for stage in self._stages if stage.transactional), None)
        if first is not None and first.domain in checkable:
            if list(checkable.values()) != [[first]]:
                await self._begin([first], deadline)
            self._prepared = first

    async def _predict(self, status: dict[str, str], deadline: Deadline) -> None:
        """Work out the action of each statement, updating ``status`` as the script would."""
        dropped: set[tuple[str | None, str, str]] = set()
        restores = False
        for stage in self._stages:
            self._steps[stage] = []
            for statement in stage.statements:
                outline = Outline(statement.text)
                head = outline.head
                if stage.domain is None and (stage.transactional or head.verb in _STATUS_AFTER):
                    raise InvalidArgumentError(
                        f"{statement}: no domain is selected; add USE, or specify a domain"
                    )
                restores = restores or head.verb == "restore"
                if head.verb in _STATUS_AFTER and stage.domain not in status and not restores:
                    raise InvalidArgumentError(f"{statement}: there is no domain {stage.domain}")
                if head.verb == "upload":
                    _check_upload(statement, outline)
                step = PlanStep(statement, stage.domain, ACTIONS.get(head.verb, "run"))
                model = stage.domain, head.kind, head.name
                if head.verb == "drop":
                    dropped.add(model)
                elif head.verb in _STATUS_AFTER and stage.domain is not None:
                    if note := _skip_reason(head.verb, stage.domain, status):
                        step = replace(step, action="skip", note=note)
                    status[stage.domain] = _STATUS_AFTER[head.verb]
                elif head[:2] == ("create", "domain"):
                    if head.name in status and not head.if_not_exists:
                        raise InvalidArgumentError(
                            f"{statement}: the domain already exists; write CREATE IF NOT EXISTS"
                        )
                    if head.name in status:
                        step = replace(step, action="unchanged", note=_UNCHANGED)
                    status.setdefault(head.name, "stopped")
                elif head.if_not_exists and stage.transactional and model not in dropped:
                    step = await self._compare(step, outline, deadline)
                self._steps[stage].append(step)

    async def _compare(self, step: PlanStep, outline: Outline, deadline: Deadline) -> PlanStep:
        """Mark a CREATE IF NOT EXISTS as unchanged if the server has its model."""
        kind = outline.head.kind
        name = outline.tokens[outline.name_index].text
        read = "DESCRIBE" if kind == "resource" else "SHOW CREATE"
        assert self._plan_session is not None
        execution = self._plan_session._prepare(f"{read} {kind.upper()} {name};", step.domain)
        try:
            existing = await execution.run(timeout=deadline.remaining(), cancel=deadline.cancel)
        except CommandFailed:
            return step
        warning = ""
        if kind.endswith("schema"):
            warning = compare_fields(outline, Outline(existing.message))
        return replace(step, action="unchanged", note=_UNCHANGED, warning=warning)

    def _select_checkable(self, existing: Container[str]) -> dict[str | None, list[Stage]]:
        """Return each domain's stages that can be checked now, and annotate the others."""
        checkable: dict[str | None, list[Stage]] = {}
        obstacles: dict[str | None, str] = {}
        uploads: set[tuple[str | None, str]] = set()
        sizes: Counter[str | None] = Counter()
        restores = False
        for stage in self._stages:
            domain = stage.domain
            outlines = [Outline(each.text) for each in stage.statements]
            if not stage.transactional:
                head = outlines[0].head
                restores = restores or head.verb == "restore"
                if head[:2] == ("create", "domain") and head.name not in existing:
                    obstacles[head.name] = "the domain does not exist yet"
                elif head.verb == "upload":
                    uploads.add((domain, head.name))
                continue
            sizes[domain] += len(outlines)
            if restores and domain not in existing:
                obstacles.setdefault(domain, "the domain does not exist yet")
            elif any((domain, word) in uploads for each in outlines for word in each.all_words):
                obstacles.setdefault(domain, "it depends on an upload")
            elif domain in checkable and sizes[domain] > MAX_TRANSACTION_STATEMENTS:
                obstacles.setdefault(domain, "it depends on an earlier transaction")
            note = f"not checked: {obstacles[domain]}" if domain in obstacles else ""
            self._steps[stage] = [
                replace(step, checked=not note, note=step.note or note)
                for step in self._steps[stage]
            ]
            if not note:
                checkable.setdefault(domain, []).append(stage)
        return checkable

    async def _domain_status(self, deadline: Deadline) -> dict[str, str]:
        domains = await self._session.domains(timeout=deadline.remaining(), cancel=deadline.cancel)
        return {domain.name: domain.status for domain in domains}

    async def _begin(self, stages: list[Stage], deadline: Deadline) -> str:
        """Replace the plan's transaction with one that holds the stages, and return its report."""
        assert self._plan_session is not None
        if self._transaction is not None and not self._transaction.finished:
            await self._transaction.revert(timeout=deadline.remaining(), cancel=deadline.cancel)
        self._transaction = self._plan_session.transaction(stages[0].domain)
        await self._transaction.begin(timeout=deadline.remaining(), cancel=deadline.cancel)
        for stage in stages:
            await self._append(self._transaction, stage, deadline)
            report = await self._inspect(self._transaction, deadline)
        return report.message

    async def _append(self, transaction: Transaction, stage: Stage, deadline: Deadline) -> None:
        for position, statement in enumerate(stage.statements):
            execution = transaction._prepare(statement.text, line=statement.line)
            with naming_file(statement.file):
                try:
                    await execution.run(timeout=deadline.remaining(), cancel=deadline.cancel)
                except CommandFailed as error:
                    if position != MAX_TRANSACTION_STATEMENTS:
                        raise
                    message = f"{error.outcome.message}. {_TOO_MANY_CHANGES}"
                    raise CommandFailed(replace(error.outcome, message=message)) from None

    async def _inspect(self, transaction: Transaction, deadline: Deadline) -> Outcome:
        """Refresh the transaction's preview, and raise if its graph does not build."""
        outcome = await transaction.execute(
            "DESCRIBE TRANSACTION;", timeout=deadline.remaining(), cancel=deadline.cancel
        )
        if outcome.impact is None:
            raise ProtocolError("the reply to DESCRIBE TRANSACTION has no impact report")
        if outcome.impact.problems:
            message = "\n  ".join(("the resulting graph is not valid:", *outcome.impact.problems))
            raise IncompletePlanError(
                replace(outcome, disposition=Disposition.FAILED, message=message)
            )
        return outcome

    async def apply(
        self,
        *,
        on_outcome: Callable[[Outcome], object] | None = None,
        cancel: CancelToken | None = None,
    ) -> list[Outcome]:
        """Run the script in order, skipping a START or STOP that is redundant.

        Stages that completed before a failure stay in effect, and ``applied`` lists their
        statements. A CommandFailed also names them and any domain left stopped. After any other
        exception, that information is logged as a warning.

        Args:
            on_outcome: Called with each outcome as soon as it is known.
            cancel: Interrupts the call.

        Returns:
            One outcome for each transaction and for each other statement.

        Raises:
            TransactionError: The plan expired, the domain changed after planning (Client manual,
                X-4), or a commit failed.
            IncompletePlanError: A stage that could not be checked earlier is not valid.
            CommandFailed: The server refused a statement.
            ClosedError: The plan was already applied or closed.
        """
        if on_outcome is not None:
            check_callback(on_outcome, "on_outcome")
        if self._finished:
            raise ClosedError("the plan was already applied or closed; plan again")
        self._finished = True
        deadline = Deadline(None, cancel)
        outcomes = []
        try:
            await self._require_current(deadline)
            for stage in self._stages:
                run = self._commit if stage.transactional else self._run
                outcomes.append(await run(stage, deadline))
                if on_outcome is not None:
                    await call_back(on_outcome, outcomes[-1])
        except BaseException as error:
            await self._report_partial(error)
            raise
        return outcomes

    async def _require_current(self, deadline: Deadline) -> None:
        """Refuse an expired or stale plan before a STOP or an upload can take effect."""
        if self._prepared is None or self._transaction is None:
            return
        reviewed = self._transaction.preview
        try:
            outcome = await self._inspect(self._transaction, deadline)
        except CommandFailed as error:
            message = f"{error.outcome.message}; plan again"
            raise TransactionError(replace(error.outcome, message=message)) from error
        if self._transaction.finished or self._transaction.preview != reviewed:
            message = "the plan has expired, or the domain changed after it was made; plan again"
            raise TransactionError(
                replace(outcome, disposition=Disposition.PREVIEW_STALE, message=message)
            )

    async def _commit(self, stage: Stage, deadline: Deadline) -> Outcome:
        if stage is not self._prepared:
            await self._begin([stage], deadline)
        transaction = self._transaction
        assert transaction is not None
        # The script's own STOP, START or UPLOAD has made a prepared stage's preview stale.
        if stage is self._prepared and self.applied:
            await self._inspect(transaction, deadline)
        steps = self._steps[stage]
        count = None
        try:
            outcome = await transaction.commit(expected=transaction.preview, cancel=deadline.cancel)
        except BaseException:
            # A failed commit may have applied its first operations.
            count = transaction.status.applied if transaction.status else 0
            raise
        finally:
            self.applied += [step.statement for step in steps[:count] if step.action != "unchanged"]
        for step in steps:
            if step.warning:
                logger.warning("%s", step.warning)
        return replace(outcome, line=stage.statements[0].line)

    async def _run(self, stage: Stage, deadline: Deadline) -> Outcome:
        (statement,) = stage.statements
        verb = Outline(statement.text).head.verb
        if verb in _STATUS_AFTER and stage.domain is not None:
            status = await self._domain_status(deadline)
            if note := _skip_reason(verb, stage.domain, status):
                return Outcome(
                    Disposition.COMPLETED, note, already_existed=True, line=statement.line
                )
        domain = None if statement.selects else stage.domain
        execution = self._session._prepare(statement.text, domain, line=statement.line)
        with naming_file(statement.file):
            outcome = await execution.run(cancel=deadline.cancel)
        if verb not in _NO_EFFECT and not outcome.already_existed:
            self.applied.append(statement)
        return outcome

    async def _report_partial(self, error: BaseException) -> None:
        applied = tuple(str(Outline(statement.text).head) for statement in self.applied)
        status = {
            step.domain: "in an unknown state"
            for step in self.steps
            if step.domain and Outline(step.statement.text).head.kind != "domain"
        }
        try:
            with suppress(Error):
                current = await self._domain_status(Deadline(REVERT_TIMEOUT_S, None))
                status = {name: current[name] for name in status if name in current}
        finally:
            if isinstance(error, CommandFailed):
                error.preceding = applied
                error.domain_status = status
            else:
                logger.warning("apply did not finish.%s", describe_partial(applied, status))

    async def close(self) -> None:
        """Discard whatever was not applied, and close the plan's connection."""
        self._finished = True
        if self._plan_session is not None and not self._plan_session.closed:
            try:
                if self._transaction is not None and not self._transaction.finished:
                    deadline = Deadline(REVERT_TIMEOUT_S, None)
                    if self._transaction.status is None:  # Recover an interrupted BEGIN.
                        await self._transaction.begin(timeout=deadline.remaining())
                    await self._transaction.revert(timeout=deadline.remaining())
            except CommandFailed:
                pass  # It never began, or has already ended.
            except Error as error:
                logger.warning("the plan's transaction may stay open until it expires: %s", error)
            finally:
                await self._plan_session.close()


def _check_upload(statement: Statement, outline: Outline) -> None:
    index = outline.find("version")
    if index is None or outline.tokens[index].kind != "string":
        return
    text = outline.tokens[index].text
    quote = text.index("$", 1) + 1 if text.startswith("$") else 1
    if not os.path.exists(os.path.expanduser(text[quote:-quote])):
        raise InvalidArgumentError(f"{statement}: the directory does not exist")


def _skip_reason(verb: str, domain: str, status: dict[str, str]) -> str:
    if status.get(domain) != _STATUS_AFTER[verb]:
        return ""
    return f"{verb.upper()} skipped: domain {domain} is already {status[domain]}"
