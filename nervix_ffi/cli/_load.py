"""``nervix load``: send files to an ingestor. ``draft`` shares its options for reading them."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial, wraps
from typing import Any
from urllib.parse import urlsplit

import click
from rich.progress import BarColumn, Progress, ProgressColumn, Task, TextColumn
from rich.text import Text

from nervix_ffi import DataError, InvalidArgumentError, LoadResult, ReadOptions
from nervix_ffi._load.options import FORMATS, UNITS, to_core_options
from nervix_ffi._load.paths import find_files
from nervix_ffi._util.text import printable
from nervix_ffi.cli._common import FAILED, UNKNOWN, open_session, with_common_options
from nervix_ffi.cli._output import err, out, pluralize, print_json, print_status

#: After this long without an outcome, the progress bar suggests a cause.
STALL_TIMEOUT_S = 5

_READ_OPTIONS = (
    click.option("-f", "--format", type=click.Choice(FORMATS), help="Override the file suffix."),
    click.option("--encoding", metavar="NAME", help="The text encoding. UTF-8 by default."),
    click.option(
        "--skip-lines",
        type=click.IntRange(0),
        metavar="N",
        help="Ignore the first N lines of each text file, such as a title above the header.",
    ),
    click.option(
        "--columns", metavar="A,B,...", help="The column names of CSV files that have no header."
    ),
    click.option("--delimiter", metavar="CHAR", help="The CSV delimiter. Write a tab as '\\t'."),
    click.option(
        "--quote", metavar="CHAR", help="The CSV quote, or none if cells are never quoted."
    ),
    click.option(
        "--null",
        "null_values",
        metavar="TEXT",
        multiple=True,
        help="A CSV cell that means null. Repeatable. The empty cell by default.",
    ),
    click.option(
        "--timezone", metavar="ZONE", help="The zone of timestamps that have none. UTC by default."
    ),
    click.option(
        "--rename", metavar="COLUMN=FIELD", multiple=True, help="Rename a column. Repeatable."
    ),
)


def with_read_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the parsing options to a command. It receives all its ``ReadOptions`` as ``options``."""

    @wraps(function)
    def command(*arguments: Any, **values: Any) -> Any:
        quote = values.pop("quote")
        options: Any = {
            name: values.pop(name, None) or None for name in ReadOptions.__annotations__
        }
        if quote is None:
            del options["quote"]
        else:
            options["quote"] = None if quote.lower() == "none" else quote
        if options["columns"]:
            options["columns"] = [name.strip() for name in options["columns"].split(",")]
        pairs = options["rename"] or ()
        if not all("=" in pair for pair in pairs):
            raise click.UsageError("Write --rename as COLUMN=FIELD.")
        options["rename"] = dict(pair.rsplit("=", 1) for pair in pairs)
        if options["delimiter"] == "\\t":
            options["delimiter"] = "\t"
        try:
            to_core_options(options)
        except InvalidArgumentError as error:
            raise click.UsageError(str(error)) from None
        return function(*arguments, options=options, **values)

    for option in reversed(_READ_OPTIONS):
        command = option(command)
    return command


class _Speed(ProgressColumn):
    max_refresh = 0.5

    def render(self, task: Task) -> Text:
        if time.monotonic() - task.fields["reported"] > STALL_TIMEOUT_S:
            return Text("no progress: are the emitters read?", style="yellow")
        if task.fields["reported"] - task.fields["moved"] > STALL_TIMEOUT_S:
            return Text("sending continues after a batch that is not completed", style="yellow")
        elapsed = task.elapsed or 0
        return Text(f"{task.completed / elapsed:,.0f} rows/s" if elapsed > 1 else "")


@contextmanager
def _progress_bar(name: str) -> Iterator[Callable[[int, int | None], None] | None]:
    if not err.is_terminal:
        yield None
        return
    label = TextColumn("{task.description}", markup=False)
    columns = label, BarColumn(), TextColumn("{task.completed:,.0f} rows"), _Speed()
    with Progress(*columns, console=err, transient=True) as bar:
        started = time.monotonic()
        task = bar.add_task(printable(name), total=None, reported=started, moved=started)

        def update(done: int, total: int | None) -> None:
            now = time.monotonic()
            if done > bar.tasks[0].completed:
                bar.update(task, moved=now)
            bar.update(task, completed=done, total=total, reported=now)

        yield update


@click.command()
@click.argument("ingestor")
@click.argument("sources", metavar="SOURCE...", nargs=-1, required=True)
@click.option(
    "--fields",
    help='The ingestor\'s fields, if the server does not report them: "item STRING, cents I64".',
)
@click.option(
    "--skip", type=click.IntRange(0), default=0, help="Skip this many rows, to resume a load."
)
@click.option("--ordered", is_flag=True, help="Keep the rows in order. This is slower.")
@click.option("--dry-run", is_flag=True, help="Send nothing, and list the first 20 errors.")
@with_read_options
@click.option(
    "--epoch-unit", type=click.Choice(UNITS), help="The unit of numbers in DATETIME fields."
)
@click.option(
    "--duration-unit", type=click.Choice(UNITS), help="The unit of numbers in DURATION fields."
)
@click.option("--ignore-extra", is_flag=True, help="Drop columns that match no field.")
@with_common_options
def load(
    ingestor: str,
    sources: tuple[str, ...],
    fields: str | None,
    skip: int,
    ordered: bool,
    dry_run: bool,
    options: ReadOptions,
    json: bool,
) -> None:
    """Send CSV, TSV, JSON, JSON Lines, Parquet or Arrow files to INGESTOR.

    A SOURCE is a file, a folder, a quoted glob, an object store URL, or - for standard input (JSON
    Lines unless --format is given). Columns are matched to fields by name, ignoring case.

    The report lists the rows that failed or whose outcome is unknown. They are not resent.
    """
    if skip and len(sources) > 1:
        raise click.UsageError("--skip needs a single SOURCE; use a folder or a quoted glob.")
    for source in sources:  # A wrong name must fail before anything is sent.
        try:
            find_files(source, options["format"])
        except FileNotFoundError as error:
            raise click.UsageError(f"{error.strerror}: {error.filename}") from None
    names = list(map(_display_name, sources))
    total = LoadResult()
    with open_session() as session, session.open_producer(ingestor, fields) as producer:
        send = partial(producer.load, skip=skip, ordered=ordered, check=False, **options)
        for index, (source, name) in enumerate(zip(sources, names)):
            result = None
            try:
                with _progress_bar(name) as progress:
                    if dry_run:
                        rows = producer.validate(source, skip=skip, progress=progress, **options)
                    else:
                        result = send(source, progress=progress)
            except BaseException as error:
                result = result or getattr(error, "load_result", None)
                _report(name, "stopped", result or LoadResult(skipped=skip), json, error, dry_run)
                for remaining in names[index + 1 :]:
                    _report(remaining, "not_started", LoadResult(), json)
                raise
            if result is not None:
                total += result
                _report(name, "completed" if result.completed else "partial", result, json)
            elif json:
                print_json({"file": name, "status": "valid", "rows": 0, "valid_rows": rows})
            else:
                summary = f"{pluralize(rows, 'valid row')}; nothing was sent"
                out.print(Text(f"{printable(name)}: {summary}"))
    if not total.completed:
        counts = total.counts
        raise click.exceptions.Exit(FAILED if counts.failed or counts.not_admitted else UNKNOWN)


def _display_name(source: str) -> str:
    """Remove the credentials and parameters of a URL."""
    if "://" not in source:
        return source
    url = urlsplit(source)
    return f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path}"


def _print_hint(name: str, result: LoadResult, error: BaseException) -> None:
    offset = result.resume_offset
    if not offset:
        return
    if isinstance(error, DataError) and error._source_row == offset:
        print_status(
            f"To resume, correct the row and load {name} with --skip {offset}, "
            f"or leave the row out with --skip {offset + 1}."
        )
    elif offset > result.skipped:
        fix = "correct the data and " if isinstance(error, DataError) else ""
        print_status(f"To resume, {fix}load {name} with --skip {offset}.")


def _report(
    name: str,
    status: str,
    result: LoadResult,
    json: bool,
    error: BaseException | None = None,
    dry_run: bool = False,
) -> None:
    if not json:
        summary = "not started" if status == "not_started" else result
        out.print(Text(f"{printable(name)}: {summary}", "" if status == "completed" else "yellow"))
        if error is not None and not dry_run:
            _print_hint(name, result, error)
        return
    report: dict[str, Any] = {
        "file": name,
        "status": status,
        "rows": result.rows,
        "resume_offset": result.resume_offset,
    }
    for kind, ranges in (
        ("not_admitted", result.not_admitted_ranges),
        ("failed", result.failed_ranges),
        ("unknown", result.unknown_ranges),
    ):
        report[kind] = [
            {"first": run.first, "count": run.count, "outcome": run.outcome and str(run.outcome)}
            for run in ranges
        ]
    if error is not None:
        report["error"] = {"message": str(error) or "interrupted"}
    if isinstance(error, DataError):
        keys = "reason", "file", "row", "line", "column"
        errors = error, *error.others
        report["errors"] = [{key: getattr(each, key) for key in keys} for each in errors]
        report["error"] |= report["errors"][0]
    print_json(report)
