"""``nervix load``: files into an ingestor."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any

import click
from rich.progress import BarColumn, Progress, ProgressColumn, Task, TextColumn
from rich.text import Text

from nervix_ffi import Producer
from nervix_ffi._parts import json_lines
from nervix_ffi.batch import arrow_schema
from nervix_ffi.cli.app import FAILED, UNKNOWN, as_json, connects, opened
from nervix_ffi.cli.output import err, out, print_json
from nervix_ffi.loaded import LoadResult

#: After so many seconds without a processed row, the reason is guessed.
PATIENCE = 5

#: Bytes at the beginning of a file that its number of rows is estimated from.
SAMPLE = 1_000_000


class _Speed(ProgressColumn):
    """Rows a second, or what may be wrong when there are none."""

    max_refresh = 0.5

    def render(self, task: Task) -> Text:
        if time.monotonic() - task.fields["moved"] > PATIENCE:
            return Text("no progress: are the emitters read?", style="yellow")
        elapsed = task.elapsed or 0
        return Text(f"{task.completed / elapsed:,.0f} rows/s" if elapsed > 1 else "")


def _rows_in(path: str) -> int | None:
    """About how many rows a file has."""
    if path == "-":
        return None
    if Path(path).suffix.lower() == ".parquet":
        import pyarrow.parquet

        return int(pyarrow.parquet.read_metadata(path).num_rows)
    with open(path, "rb") as file:
        sample = file.read(SAMPLE)
    return sample.count(b"\n") * Path(path).stat().st_size // max(1, len(sample)) or None


def _load(
    producer: Producer, path: str, skip: int, ordered: bool, progress: Progress
) -> LoadResult:
    task = progress.add_task(Path(path).name, total=_rows_in(path), moved=time.monotonic())
    source = json_lines(sys.stdin.buffer, arrow_schema(producer.schema)) if path == "-" else path
    loaded = producer.load(
        source,
        skip=skip,
        ordered=ordered,
        progress=lambda rows: progress.update(task, completed=rows, moved=time.monotonic()),
    )
    progress.update(task, total=progress.tasks[task].completed)
    return loaded


@click.command()
@click.argument("ingestor")
@click.argument(
    "files",
    metavar="FILE...",
    nargs=-1,
    required=True,
    type=click.Path(exists=True, dir_okay=False, allow_dash=True),
)
@click.option(
    "--fields",
    help='The fields of the ingestor, if the server does not say them: "item STRING, cents I64".',
)
@click.option(
    "--skip",
    type=click.IntRange(0),
    default=0,
    help="Leave out so many rows at the beginning, sent before.",
)
@click.option("--ordered", is_flag=True, help="Keep the rows in order. This is slower.")
@as_json
@connects
def load(
    given: dict[str, Any],
    ingestor: str,
    files: tuple[str, ...],
    fields: str | None,
    skip: int,
    ordered: bool,
    json: bool,
) -> None:
    """Send the rows of CSV, JSON Lines or Parquet files to INGESTOR. The file - is the standard input, with JSON Lines.

    Columns are found by their names. At the end you see how many rows were processed, and which were refused or are unknown: those are
    not sent again.
    """
    if skip and len(files) > 1:
        raise click.UsageError("--skip is for one file: load the others without it.")
    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        TextColumn("{task.completed:,.0f} rows"),
        _Speed(),
    )
    results: dict[str, LoadResult] = {}
    try:
        with (
            opened(given) as session,
            session.open_producer(ingestor, fields) as producer,
            Progress(*columns, console=err, disable=not err.is_terminal) as progress,
        ):
            for path in files:
                try:
                    results[path] = _load(producer, path, skip, ordered, progress)
                except BaseException as failure:
                    results[path] = getattr(failure, "load_result", LoadResult())
                    raise
    finally:
        for path, loaded in results.items():
            _show(path, loaded, json)
    if not all(loaded.completed for loaded in results.values()):
        raise click.exceptions.Exit(
            FAILED
            if any(loaded.failed or loaded.not_admitted for loaded in results.values())
            else UNKNOWN
        )


def _show(path: str, loaded: LoadResult, json: bool) -> None:
    if json:
        parts = {
            name: [
                {"first": part.first, "count": part.count, "outcome": str(part.outcome)}
                for part in getattr(loaded, name)
            ]
            for name in ("not_admitted", "failed", "unknown")
        }
        print_json({"file": path, "rows": loaded.rows, **parts})
    else:
        out.print(Text(f"{path}: {loaded}", style="" if loaded.completed else "yellow"))
