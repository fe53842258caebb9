"""``nervix draft``: a graph for the rows of some files."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import PurePath

import click

from nervix_ffi._data.convert import field_name
from nervix_ffi._load.options import ReadOptions
from nervix_ffi._load.paths import COMPRESSIONS
from nervix_ffi.cli._inference import draft_schema
from nervix_ffi.cli._load import with_read_options
from nervix_ffi.cli._output import print_status
from nervix_ffi.testing import default_protocol

_GRAPH = """\
CREATE UNPACED DOMAIN {relay};
USE {relay};
CREATE SCHEMA {relay}_row (
  {fields}
);
CREATE RELAY {relay} SCHEMA {relay}_row UNBRANCHED;
CREATE {ingestor} SCHEMA {relay}_row
    MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s ON QUIESCE SUSPEND
  TIMESTAMP NOW
  TO {relay} INHERIT ALL UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG
  ON GENERAL ERROR LOG;
START;
"""


def relay_name(source: str) -> str:
    """Name a domain and its relay after a file or folder."""
    path = PurePath(re.sub(r"^\w+://([^/]*@)?|[*?].*", "", source))
    stem = PurePath(path.stem).stem if path.suffix.lower() in COMPRESSIONS else path.stem
    name = field_name(f"rows {stem}").removeprefix("rows_")[:100]
    valid = name[0].isalpha() and name not in ("message", "branch", "if")
    return name if valid else f"rows_{name}"


def _warn(message: str) -> None:
    print_status(f"Warning: {message}", "yellow")


def draft_graph(sources: Sequence[str], options: ReadOptions, *, header: bool = False) -> str:
    """Return the statements of a graph that ingests the files."""
    schema = draft_schema(sources, options, header=header, warn=_warn)
    fields = ",\n  ".join(map(str, schema.fields))
    relay = relay_name(sources[0])
    if default_protocol() == "nxsm":
        ingestor = f"INGESTOR {relay}_in FROM CLIENT"
    else:
        ingestor = f"CLIENT PRODUCER INGESTOR {relay}_in FROM"
    return _GRAPH.format(relay=relay, fields=fields, ingestor=ingestor)


@click.command()
@click.argument("sources", metavar="SOURCE...", nargs=-1, required=True)
@click.option(
    "--header", is_flag=True, help="The first line is the header, even if it looks like data."
)
@with_read_options
def draft(sources: tuple[str, ...], header: bool, options: ReadOptions) -> None:
    """Print a graph for the rows of files, folders, globs or URLs.

    Every row is scanned. A column gets a type only if no value loses information in it, and STRING
    otherwise. The domain and the relay are named after the first SOURCE. Pass the same options to
    load, apart from --header. For an nxsm server, set NERVIX_LOOPBACK_PROTOCOL=nxsm.

    \b
    nervix draft sales.csv > sales.plexus
    nervix run sales.plexus
    nervix load -d sales sales_in sales.csv
    """  # noqa: D301 (click needs a literal backspace)
    if header and options.get("columns"):
        raise click.UsageError("To replace the header with --columns, pass --skip-lines 1.")
    click.echo(draft_graph(sources, options, header=header), nl=False)
