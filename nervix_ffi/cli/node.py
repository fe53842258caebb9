"""``nervix node``: the stand-in node, to try things. ``nervix draft``: a graph for the rows of a file."""

from __future__ import annotations

import re
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from nervix_ffi import Schema
from nervix_ffi._parts import open_csv
from nervix_ffi.cli.app import FAILED, as_json, fail
from nervix_ffi.cli.output import out, print_json, text_of
from nervix_ffi.testing import DemoShop, LoopbackNode
from nervix_ffi.testing.node import LoopbackError

if TYPE_CHECKING:
    import pyarrow

_GRAPH = """\
CREATE UNPACED DOMAIN {domain};
USE {domain};
CREATE SCHEMA {relay}_row ({fields});
CREATE RELAY {relay} SCHEMA {relay}_row UNBRANCHED;
CREATE CLIENT PRODUCER INGESTOR {ingestor} FROM SCHEMA {relay}_row
    MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s ON QUIESCE SUSPEND
  TIMESTAMP NOW
  TO {relay} INHERIT ALL UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG
  ON GENERAL ERROR LOG;
START;
"""


def _is_data(path: str) -> bool:
    return Path(path).suffix.lower() in (".csv", ".jsonl", ".ndjson", ".parquet")


def draft_for(path: str) -> str:
    """The statements of a graph that takes the rows of a file."""
    import pyarrow

    def fitting(kind: pyarrow.DataType) -> pyarrow.DataType:
        if pyarrow.types.is_date(kind) or pyarrow.types.is_timestamp(kind):
            return pyarrow.timestamp("ns", "UTC")
        return (
            pyarrow.string() if pyarrow.types.is_null(kind) or pyarrow.types.is_time(kind) else kind
        )

    columns = _columns(path)
    for name in columns.names:
        if not re.fullmatch(r"[A-Za-z_]\w*", name):
            raise click.UsageError(
                f"{path} has a column {name!r}. Names of fields have letters, digits and _ only."
            )
    relay = re.sub(r"\W+", "_", Path(path).stem).strip("_").lower() or "rows"
    relay = relay if relay[0].isalpha() else f"rows_{relay}"
    fields = Schema(pyarrow.schema([field.with_type(fitting(field.type)) for field in columns]))
    return _GRAPH.format(domain="trial", relay=relay, ingestor=f"{relay}_in", fields=fields)


def _columns(path: str) -> pyarrow.Schema:
    """The columns of a file, whose types are guessed from its beginning."""
    import io

    import pyarrow.json
    import pyarrow.parquet

    suffix = Path(path).suffix.lower()
    if suffix == ".parquet":
        return pyarrow.parquet.read_schema(path)
    if suffix == ".csv":
        return open_csv(path, {}).schema
    with open(path, "rb") as file:
        return pyarrow.json.read_json(io.BytesIO(b"".join(file.readlines(1_000_000)))).schema


@click.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False))
def draft(file: str) -> None:
    """Write the statements of a graph for the rows of a file: CSV, JSON Lines or Parquet.

    \b
    nervix draft sales.csv > sales.plexus    Look at it, and change what you like.
    nervix run sales.plexus                  Then the server has it.
    nervix load sales_in sales.csv
    """
    if not _is_data(file):
        raise click.UsageError(f"{file} does not end in .csv, .jsonl, .ndjson or .parquet.")
    click.echo(draft_for(file), nl=False)


@click.command()
@click.argument("file", required=False, type=click.Path(exists=True, dir_okay=False))
@click.option(
    "--port",
    default=47391,
    show_default=True,
    help="Where it listens, on this machine only. 0 is any free port.",
)
@as_json
def node(file: str | None, port: int, json: bool) -> None:
    """Start a small Nervix on this machine, to try things, until Ctrl-C.

    FILE has the statements of a graph. Of a CSV, JSON Lines or Parquet file a graph for its rows is made. Without FILE there is a shop
    that sells something every second.

    It has a part of the language, and forgets everything when it ends.
    """
    graph = draft_for(file) if file is not None and _is_data(file) else file
    try:
        running = (
            DemoShop(port=port)
            if graph is None
            else LoopbackNode(load=graph, options=["--listen", f"127.0.0.1:{port}"])
        )
        with running, suppress(KeyboardInterrupt):
            if json:
                print_json({"server": running.uri})
            else:
                _show_hints(running.uri, port, graph, file)
            while True:
                time.sleep(1)
                running.counts(references=[])  # Raises if the node has died.
    except LoopbackError as error:
        fail(str(error), FAILED)


def _show_hints(server: str, port: int, graph: str | None, file: str | None) -> None:
    out.print(f"A small Nervix is at {server}, until you press Ctrl-C. In another terminal, try:\n")
    hints = ["graph", ""]
    if graph is None:
        hints = [f"-d shop {hint}" for hint in ("watch sales", "load till FILE", *hints)]
    elif graph != file:
        made = re.findall(r"(?:RELAY|INGESTOR) (\w+)", graph)
        hints = [f"watch {made[0]}", f"load {made[1]} {file or 'FILE'}", *hints]
    for hint in hints:
        out.print(
            text_of(f"  nervix{'' if port == 47391 else f' -s {server}'} {hint}".rstrip()),
            soft_wrap=True,
        )
