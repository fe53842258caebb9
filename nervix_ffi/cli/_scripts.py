"""``nervix run``, ``plan`` and ``apply``."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import click

from nervix_ffi import InvalidArgumentError, Plan
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.lexer import redact
from nervix_ffi._plan.sync import run_statements
from nervix_ffi._plexus.statements import Statement, find_unfinished_begin, split_script
from nervix_ffi.cli._common import FAILED, fail, open_session, with_common_options
from nervix_ffi.cli._output import out, print_json, print_status, safe_text, show_outcome
from nervix_ffi.cli._resume import prepare, resumable
from nervix_ffi.cli._stop_hint import StopHint

_files = click.argument(
    "files", metavar="FILE...", nargs=-1, required=True, type=click.File(encoding="utf-8-sig")
)

_report = click.option(
    "--report", is_flag=True, help="Show the impact report even without a pause."
)

_STYLES = {"create": "green", "drop": "red", "alter": "yellow", "unchanged": "dim", "skip": "dim"}


def _read(files: tuple[Any, ...]) -> list[Statement]:
    return [each for file in files for each in split_script(file.read(), file.name)]


def run_script(statements: list[Statement], json: bool, reference: str | None = None) -> None:
    """Run statements, or resume one by its reference, printing each outcome as it arrives."""
    if begin := find_unfinished_begin(statements):  # It would be lost when the program exits.
        raise InvalidArgumentError(
            f"{begin}: the transaction is never finished; add COMMIT or REVERT"
        )
    if reference is not None and len(statements) != 1:
        raise click.UsageError("--reference needs exactly the statement that was interrupted.")
    texts = (statement.text for statement in statements)
    with (
        open_session(needs_domain=False) as session,
        resumable(session),
        StopHint().watch(texts, partial(show_outcome, as_json=json)) as report,
    ):
        if reference is None:
            run_statements(session, statements, None, None, report)
        else:
            report(prepare(session, statements[0].text, reference).run())


@click.command()
@_files
@with_common_options
def run(files: tuple[Any, ...], json: bool) -> None:
    """Run the statements in FILE one by one, stopping at the first failure.

    Earlier statements stay in effect. To preview the changes, use plan and apply.
    """
    run_script(_read(files), json)


@contextmanager
def _planned(files: tuple[Any, ...]) -> Iterator[Plan]:
    statements = _read(files)
    with (
        open_session(needs_domain=False) as session,
        session._plan(statements, None, Deadline(None, None)) as changes,
        resumable(session),
    ):
        yield changes


def _show_plan(changes: Plan, report: bool) -> None:
    # The typed steps are not decoded for nxel, whose builds differ in them. So this reads the
    # server's text, only to decide whether to print it. An unknown format is printed.
    never_pauses = set(re.findall(r"\w+_PAUSE\b", changes.report)) == {"NO_PAUSE"}
    if changes.report and (report or not never_pauses):
        out.print(safe_text(changes.report, "dim"), end="\n\n")
    for step in changes.steps:
        out.print(safe_text(str(step), "yellow" if step.warning else _STYLES.get(step.action, "")))
    if not changes.steps:
        out.print(str(changes))


@click.command()
@_files
@_report
@with_common_options
def plan(files: tuple[Any, ...], report: bool, json: bool) -> None:
    """Check FILE on the server and show what it would change."""
    with _planned(files) as changes:
        if not json:
            _show_plan(changes, report)
            return
        steps = [
            {
                **vars(step),
                "statement": redact(step.statement.text),
                "file": step.statement.file,
                "line": step.statement.line,
            }
            for step in changes.steps
        ]
        print_json({"steps": steps, "report": changes.report})


@click.command()
@_files
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@_report
@with_common_options
def apply(files: tuple[Any, ...], yes: bool, report: bool, json: bool) -> None:
    """Show what FILE would change, then apply it.

    In a terminal, this asks for confirmation. Elsewhere, a plan that drops a model needs --yes.
    """
    with _planned(files) as changes:
        interactive = not yes and sys.stdin.isatty()
        drops = [str(step) for step in changes.steps if step.action == "drop"]
        if not json:
            _show_plan(changes, report)
        elif interactive:
            print_status(str(changes))
        if interactive:
            click.confirm("Apply this?", abort=True, err=True)
        elif drops and not yes:
            fail("\n".join(("Nothing was changed. Pass --yes to confirm:", *drops)), FAILED)
        # Each stage has one outcome.
        texts = ("" if each.transactional else each.statements[0].text for each in changes._stages)
        with StopHint().watch(texts, partial(show_outcome, as_json=json)) as on_outcome:
            changes.apply(on_outcome=on_outcome)
