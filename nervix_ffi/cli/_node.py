"""``nervix node``: run a loopback node."""

from __future__ import annotations

import shlex
import socket
import time
import warnings
from contextlib import suppress

import click

from nervix_ffi import DataError
from nervix_ffi._load.paths import detect_format
from nervix_ffi.cli._common import FAILED, as_json, fail
from nervix_ffi.cli._draft import draft_graph, relay_name
from nervix_ffi.cli._output import out, print_json, print_status, safe_text
from nervix_ffi.testing import DemoShop, LoopbackError, LoopbackNode, PartialGraphWarning


@click.command()
@click.argument("file", required=False, type=click.Path(exists=True, dir_okay=False))
@click.option(
    "--port",
    default=47391,
    show_default=True,
    help="The localhost port to listen on. 0 picks a free port.",
)
@as_json
def node(file: str | None, port: int, json: bool) -> None:
    """Run a loopback node on this machine until Ctrl-C.

    FILE is a graph file, or a data file to draft a graph from. Without FILE, the node runs a demo
    shop that makes a sale every second.

    The node keeps everything in memory and runs no processors or connectors. Connector ingestors
    become client ingestors, which nervix load can feed.
    """
    graph = _draft(file) if file is not None and detect_format(file) else file
    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", PartialGraphWarning)
            running = (
                DemoShop(port=port)
                if graph is None
                else LoopbackNode(load=graph, start=True, options=["--listen", f"127.0.0.1:{port}"])
            )
        for warning in caught:
            print_status(f"Warning: {warning.message}", "yellow")
        with running, suppress(KeyboardInterrupt):
            if json:
                print_json({"server": running.uri})
            else:
                _show_hints(running.uri, port, graph, file)
            while True:
                time.sleep(1)
                running.counts(references=[])  # Raises if the node has died.
    except LoopbackError as error:
        fail(f"{error}{'; choose another port with --port' if _is_busy(port) else ''}", FAILED)


def _draft(file: str) -> str:
    try:
        return draft_graph([file], {})
    except DataError as error:
        advice = "To pass options, write the graph with nervix draft, and give node that file."
        fail(f"{error}\n{advice}", FAILED)


def _is_busy(port: int) -> bool:
    with suppress(OSError, OverflowError), socket.create_connection(("127.0.0.1", port), timeout=1):
        return True
    return False


def _show_hints(server: str, port: int, graph: str | None, file: str | None) -> None:
    out.print(f"Loopback node at {server} (Ctrl-C to stop). In another terminal:\n")
    hints = ["graph", ""]
    if graph is None:
        hints = [f"-d shop {hint}" for hint in ("watch sales", "load till FILE", *hints)]
    elif file is not None and graph != file:
        relay = relay_name(file)
        hints = [f"watch {relay}", f"load {relay}_in {shlex.quote(file)}", *hints]
    program = "nervix" if port == 47391 else f"nervix -s {server}"
    for hint in hints:
        out.print(safe_text(f"  {program} {hint}".rstrip()), soft_wrap=True)
