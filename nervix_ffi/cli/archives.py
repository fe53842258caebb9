"""``nervix upload``, ``backup`` and ``restore``."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

import click
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeElapsedColumn

from nervix_ffi.cli.app import as_json, connects, opened
from nervix_ffi.cli.output import err, out, print_json, show_outcome, table_of


def _move(
    given: dict[str, Any],
    what: str,
    statement: str,
    path: str,
    json: bool,
    *,
    needs_domain: bool = True,
) -> None:
    """Runs a statement that moves an archive, with a bar. ``path`` is its $1."""
    columns = TextColumn("{task.description}"), BarColumn(), DownloadColumn(), TimeElapsedColumn()
    with (
        opened(given, needs_domain=needs_domain) as session,
        Progress(*columns, console=err, disable=not err.is_terminal) as bar,
    ):
        task = bar.add_task(what, total=None)
        outcome = session.execute(
            statement,
            values=[path],
            progress=lambda done, total: bar.update(task, completed=done, total=total),
        )
    report = outcome.upload or outcome.backup or outcome.restore
    if json and report is not None:
        print_json(asdict(report))
    else:
        show_outcome(outcome)
    if outcome.restore is not None and not json:
        steps = ((step.kind, step.domain or "", step.outcome) for step in outcome.restore.steps)
        out.print(table_of(["step", "domain", "outcome"], steps))


@click.command()
@click.argument("resource")
@click.argument("folder", type=click.Path(exists=True, file_okay=False))
@as_json
@connects
def upload(given: dict[str, Any], resource: str, folder: str, json: bool) -> None:
    """Upload FOLDER as a new version of RESOURCE."""
    _move(given, f"Uploading {folder}", f"UPLOAD RESOURCE {resource} VERSION $1;", folder, json)


@click.command()
@click.argument("file", type=click.Path(dir_okay=False))
@click.option("--cluster", is_flag=True, help="Save all domains, and the users.")
@click.option("--without-resources", is_flag=True, help="Leave out what was uploaded.")
@as_json
@connects
def backup(
    given: dict[str, Any], file: str, cluster: bool, without_resources: bool, json: bool
) -> None:
    """Save a domain to FILE, which is replaced when the backup is complete.

    It holds password hashes and secrets, so only you can read it.
    """
    scope, rest = (
        "CLUSTER" if cluster else "DOMAIN",
        " WITHOUT RESOURCES" if without_resources else "",
    )
    _move(
        given,
        f"Saving to {file}",
        f"BACKUP {scope} TO $1{rest};",
        file,
        json,
        needs_domain=not cluster,
    )


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
@click.argument("source", metavar="[DOMAIN]", required=False)
@click.option("--as", "name", metavar="NAME", help="Give the domain another name.")
@click.option(
    "--cluster",
    is_flag=True,
    help="Bring back all domains, and the users, from a backup of the cluster.",
)
@click.option("--resume", is_flag=True, help="Start what was running when it was saved.")
@click.option("--dry-run", is_flag=True, help="Show what would happen. Nothing changes.")
@as_json
@connects
def restore(
    given: dict[str, Any],
    file: str,
    source: str | None,
    name: str | None,
    cluster: bool,
    resume: bool,
    dry_run: bool,
    json: bool,
) -> None:
    """Bring back DOMAIN from FILE.

    No domain of that name may exist. What comes back is stopped: start it with START, or use --resume.
    """
    if cluster == (source is not None):
        raise click.UsageError("Name the domain after the file, or add --cluster.")
    scope = "CLUSTER" if source is None else f"DOMAIN {source}" + (f" AS {name}" if name else "")
    rest = " RESUME" * resume + " DRY RUN" * dry_run
    _move(
        given,
        f"Restoring {file}",
        f"RESTORE {scope} FROM $1{rest};",
        file,
        json,
        needs_domain=False,
    )
