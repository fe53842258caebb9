"""``nervix upload``, ``backup`` and ``restore``."""

from __future__ import annotations

import shutil
import sys
import tempfile
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeElapsedColumn

from nervix_ffi._native.lexer import identifier
from nervix_ffi._native.library import library
from nervix_ffi._native.partial import reported
from nervix_ffi._plexus.statements import bind_params
from nervix_ffi._results.outcome import Outcome
from nervix_ffi.cli._common import open_session, with_common_options, with_reference
from nervix_ffi.cli._output import err, make_table, out, print_json, print_status, show_outcome
from nervix_ffi.cli._resume import prepare, resumable


def _transfer(
    title: str,
    query: str,
    reference: str | None,
    *,
    needs_domain: bool = True,
    can_resume: bool = True,
) -> Outcome:
    """Run a statement that transfers an archive, with a progress bar."""
    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        DownloadColumn(),
        TimeElapsedColumn(),
    )
    with (
        open_session(needs_domain=needs_domain) as session,
        resumable(session) if can_resume else nullcontext(),
        Progress(*columns, console=err, disable=not err.is_terminal) as bar,
    ):
        task = bar.add_task(title, total=None)

        def update(done: int, total: int) -> None:
            bar.update(task, completed=done, total=total)

        execution = prepare(session, query, reference)
        return execution.run(progress=update if library().bundled else None)


def _show(outcome: Outcome, json: bool) -> None:
    report = reported(outcome, "upload") or outcome.backup or outcome.restore
    if json:
        to_dict: Callable[[Any], object] = asdict if library().bundled else vars
        print_json({"message": outcome.message} if report is None else to_dict(report))
        return
    show_outcome(outcome)
    if outcome.restore is not None and reported(outcome.restore, "steps"):
        steps = ((step.kind, step.domain or "", step.outcome) for step in outcome.restore.steps)
        out.print(make_table(["step", "domain", "outcome"], steps))


@click.command()
@click.argument("resource")
@click.argument("folder", type=click.Path(exists=True, file_okay=False))
@with_reference
@with_common_options
def upload(resource: str, folder: str, reference: str | None, json: bool) -> None:
    """Upload FOLDER as a new version of RESOURCE."""
    query = bind_params(f"UPLOAD RESOURCE {identifier(resource, 'resource')} VERSION $1;", [folder])
    _show(_transfer(f"Uploading {folder}", query, reference), json)


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True))
@click.option("--cluster", is_flag=True, help="Back up all domains and users.")
@click.option("--without-resources", is_flag=True, help="Leave out uploaded resources.")
@with_reference
@with_common_options
def backup(
    file: str, cluster: bool, without_resources: bool, reference: str | None, json: bool
) -> None:
    """Back up a domain to FILE, or to standard output if FILE is -.

    FILE is replaced only when the backup is complete. It contains password hashes and secrets,
    so only you can read it.
    """
    scope = "CLUSTER" if cluster else "DOMAIN"
    template = f"BACKUP {scope} TO $1{' WITHOUT RESOURCES' * without_resources};"
    if file != "-":
        query = bind_params(template, [file])
        _show(_transfer(f"Saving to {file}", query, reference, needs_domain=not cluster), json)
        return
    if json or reference is not None or sys.stdout.isatty():
        raise click.UsageError("A backup to - needs a pipe, and excludes --json and --reference.")
    # A download can restart, and its digest is checked at the end, so it cannot be streamed.
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "backup")
        query = bind_params(template, [str(path)])
        outcome = _transfer("Saving", query, None, needs_domain=not cluster, can_resume=False)
        with path.open("rb") as archive:
            shutil.copyfileobj(archive, sys.stdout.buffer)
        sys.stdout.buffer.flush()
    print_status(outcome.message)


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
@click.argument("source", metavar="[DOMAIN]", required=False)
@click.option("--as", "name", metavar="NAME", help="Restore the domain under another name.")
@click.option("--cluster", is_flag=True, help="Restore all domains and users.")
@click.option(
    "--on-existing-user",
    type=click.Choice(["fail", "skip", "replace"], case_sensitive=False),
    help="With --cluster: what to do with a user that already exists.  [default: fail]",
)
@click.option("--without-state", is_flag=True, help="Restore the configuration only.")
@click.option("--without-source-offsets", is_flag=True, help="Leave out the offsets of sources.")
@click.option("--resume", is_flag=True, help="Start the domains that were running.")
@click.option("--dry-run", is_flag=True, help="Show what would happen, and change nothing.")
@with_reference
@with_common_options
def restore(
    file: str,
    source: str | None,
    name: str | None,
    cluster: bool,
    on_existing_user: str | None,
    without_state: bool,
    without_source_offsets: bool,
    resume: bool,
    dry_run: bool,
    reference: str | None,
    json: bool,
) -> None:
    """Restore DOMAIN, or the whole cluster, from FILE.

    The domain must not exist yet, and is left stopped unless you pass --resume. A new cluster
    already has its first user, so --cluster usually needs --on-existing-user.
    """
    for wrong, message in (
        (cluster == (source is not None), "Give either a DOMAIN after the file, or --cluster."),
        (cluster and name, "--as cannot be combined with --cluster."),
        (on_existing_user and not cluster, "--on-existing-user needs --cluster."),
        (without_state and without_source_offsets, "Give at most one --without option."),
    ):
        if wrong:
            raise click.UsageError(message)
    clauses = (
        "CLUSTER" if source is None else f"DOMAIN {identifier(source, 'domain')}",
        name and f"AS {identifier(name, 'domain')}",
        "FROM $1",
        "RESUME" * resume,
        on_existing_user and f"ON EXISTING USER {on_existing_user.upper()}",
        "DRY RUN" * dry_run,
        "WITHOUT STATE" * without_state,
        "WITHOUT SOURCE OFFSETS" * without_source_offsets,
    )
    query = bind_params(f"RESTORE {' '.join(filter(None, clauses))};", [file])
    _show(_transfer(f"Restoring {file}", query, reference, needs_domain=False), json)
