"""``nervix node``: the stand-in node, to try things. ``nervix draft``: a graph for the rows of a file."""

from __future__ import annotations

import random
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
from nervix_ffi.testing import LoopbackNode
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

_SHOP = (
    _GRAPH.format(domain="shop", relay="sales", ingestor="till", fields="item STRING, cents I64")
    + """\
CREATE CLIENT CONSUMER EMITTER refunds FROM sales DETACHED TO SCHEMA sales_row
    MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
  INHERIT ALL WHERE input.cents < 0
  BATCH MAX MESSAGES 1000 MAX SIZE 1MiB FLUSH IMMEDIATE ON MESSAGE ERROR LOG
  ON GENERAL ERROR LOG;
"""
)

_ITEMS = {"lamp": 4200, "desk": 9900, "sofa": 59900, "bulb": 150, "chair": 7900}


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
    nervix draft sales.csv > sales.nspl    Look at it, and change what you like.
    nervix run sales.nspl                  Then the server has it.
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
    graph = _SHOP if file is None else draft_for(file) if _is_data(file) else file
    try:
        with (
            LoopbackNode(load=graph, options=["--listen", f"127.0.0.1:{port}"]) as running,
            suppress(KeyboardInterrupt),
        ):
            if json:
                print_json({"server": running.uri})
            else:
                _show_hints(running.uri, port, graph, file)
            while True:
                if file is None:
                    _sell(running)
                time.sleep(1)
    except LoopbackError as failure:
        fail(str(failure), FAILED)


def _sell(running: LoopbackNode) -> None:
    item = random.choice(list(_ITEMS))
    try:
        running.publish("sales", [{"item": item, "cents": _ITEMS[item]}], domain="shop")
    except LoopbackError as failure:
        if failure.status is None:  # The node is gone. Otherwise somebody has changed the shop.
            raise


def _show_hints(server: str, port: int, graph: str, file: str | None) -> None:
    out.print(f"A small Nervix is at {server}, until you press Ctrl-C. In another terminal, try:\n")
    hints = ["graph", ""]
    if graph != file:
        made = re.findall(r"(?:RELAY|INGESTOR) (\w+)", graph)
        hints = [f"watch {made[0]}", f"load {made[1]} {file or 'FILE'}", *hints]
    for hint in hints:
        out.print(
            text_of(f"  nervix{'' if port == 47391 else f' -s {server}'} {hint}".rstrip()),
            soft_wrap=True,
        )
