"""``nervix run``, ``plan`` and ``apply``: files of statements."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import click

from nervix_ffi import CommandFailed, Outcome, Plan, TransactionError
from nervix_ffi._lexer import redact
from nervix_ffi.cli.app import as_json, connects, opened
from nervix_ffi.cli.output import listed, out, print_json, say, show_outcome, text_of

_files = click.argument(
    "files", metavar="FILE...", nargs=-1, required=True, type=click.File(encoding="utf-8")
)

#: The colour of a change.
_COLOURS = {"CREATE": "green", "DROP": "red", "ALTER": "yellow"}


@contextmanager
def _script(files: tuple[Any, ...]) -> Iterator[str]:
    """The statements of all files as one script. A refusal names the file, and the line in it."""
    texts = [file.read() + "\n;\n" for file in files]
    try:
        yield "".join(texts)
    except TransactionError:  # It is about all of them.
        raise
    except CommandFailed as failure:
        line = failure.outcome.line
        for file, text in zip(files, texts):
            if line <= text.count("\n"):
                failure.outcome = replace(failure.outcome, line=line)
                say(f"In {file.name}:")
                break
            line -= text.count("\n")
        raise


def run_script(given: dict[str, Any], script: str, json: bool) -> None:
    """Runs statements, and prints each outcome as soon as it is there."""
    with opened(given, needs_domain=False) as session:
        session.run_script(script + "\n", report=_print_outcome if json else show_outcome)


def _print_outcome(outcome: Outcome) -> None:
    print_json({"line": outcome.line, "message": outcome.message, "rows": listed(outcome.message)})


@click.command()
@_files
@as_json
@connects
def run(given: dict[str, Any], files: tuple[Any, ...], json: bool) -> None:
    """Run the statements of files, one after the other, up to the first that is refused.

    What ran before stays. To see first what would change, use plan and apply.
    """
    with _script(files) as script:
        run_script(given, script, json)


def _show_plan(plan: Plan) -> None:
    for line in str(plan).splitlines():
        change = re.match(r"[\s\d.]*(?:line \d+: )?(CREATE|DROP|ALTER)\b", line)
        out.print(text_of(line, _COLOURS[change[1]] if change else ""))


@click.command()
@_files
@as_json
@connects
def plan(given: dict[str, Any], files: tuple[Any, ...], json: bool) -> None:
    """Show what files of statements would change. Nothing changes."""
    with (
        _script(files) as script,
        opened(given, needs_domain=False) as session,
        session.plan(script) as made,
    ):
        if json:
            checked, unchecked = (
                [redact(one.text) for one in part] for part in (made.checked, made.unchecked)
            )
            print_json({"report": made.report, "checked": checked, "unchecked": unchecked})
        else:
            _show_plan(made)


@click.command()
@_files
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
@as_json
@connects
def apply(given: dict[str, Any], files: tuple[Any, ...], yes: bool, json: bool) -> None:
    """Show what files of statements would change, and change it.

    What was checked is committed at once. The other statements run before it or after it. In a terminal you are asked first.
    """
    with (
        _script(files) as script,
        opened(given, needs_domain=False) as session,
        session.plan(script) as made,
    ):
        if not json:
            _show_plan(made)
        if not yes and sys.stdin.isatty():
            click.confirm("Apply this?", abort=True, err=True)
        for outcome in made.apply():
            (_print_outcome if json else show_outcome)(outcome)
