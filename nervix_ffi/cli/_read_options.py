"""The command-line form of ``ReadOptions``."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

import click

from nervix_ffi._load.options import FORMATS, ReadOptions, to_core_options
from nervix_ffi.errors import InvalidArgumentError

_OPTIONS = (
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

    @functools.wraps(function)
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

    for option in reversed(_OPTIONS):
        command = option(command)
    return command
