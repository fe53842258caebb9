"""Simulate sensors on a paced domain clock, and consume what the graph emits.

The driver stamps each reading with a tick center of the domain clock, writes it
to a ledger and submits it. Consumers record each reading's effect once, then
acknowledge it. Both files are crash-safe, and --replay resubmits the readings
that did not complete. The report goes to standard output.

exit status:
  0  every submitted reading completed
  1  the driver failed, or outcomes were outstanding at the deadline
  2  the options, files, server, credentials, graph or domain are unusable
  3  a reading did not complete
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import logging
import os
import re
import sys
import threading
from collections.abc import Callable
from pathlib import Path

from nervix_ffi import Error
from nervix_ffi._util import relaunch_with_library, use_utf8_pipes
from nervix_ffi.paced_simulation._records import SetupError
from nervix_ffi.paced_simulation._report import UNIT_NS
from nervix_ffi.paced_simulation._simulation import NEVER, Interval, Simulation
from nervix_ffi.testing import LoopbackNode, default_protocol

GRAPH = Path(__file__).with_name("paced_simulation.plexus")
NXSM_GRAPH = GRAPH.with_suffix(".nspl")
LEDGER = "paced-simulation-ledger.jsonl"
EFFECTS = "paced-simulation-effects.jsonl"

UNIT_BYTES = {"": 1, "bytes": 1, "KiB": 2**10, "MiB": 2**20, "GiB": 2**30}

#: The limit for counts and sizes, some of which reach the library as 32-bit integers.
MAX_NUMBER = 2**32 - 1

#: The graph's ingestor for each value of ``--timestamps``.
INGESTORS = {"at": "simulated_readings", "now": "live_readings"}


def parse_duration(text: str) -> float:
    """Parse a duration such as ``250ms`` into seconds, capped at what a lock can wait."""
    match = re.fullmatch(r"(\d+(?:\.\d+)?)(ns|us|ms|s|m|h)", text)
    if match is None:
        raise argparse.ArgumentTypeError(f"expected a duration such as 250ms or 5s, got {text!r}")
    return min(float(match[1]) * (UNIT_NS[match[2]] / 10**9), threading.TIMEOUT_MAX / 2)


def parse_size(text: str) -> int:
    """Parse a size such as ``1MiB`` into bytes."""
    match = re.fullmatch(r"(\d+)(|bytes|KiB|MiB|GiB)", text)
    if match is None:
        raise argparse.ArgumentTypeError(f"expected a size such as 4096 or 1MiB, got {text!r}")
    return at_least(1)(str(int(match[1]) * UNIT_BYTES[match[2]]))


def at_least(minimum: int) -> Callable[[str], int]:
    """Return a parser for integers from ``minimum`` to ``MAX_NUMBER``."""

    def parse(text: str) -> int:
        if not text.isdecimal() or not minimum <= int(text) <= MAX_NUMBER:
            raise argparse.ArgumentTypeError(f"expected {minimum} to {MAX_NUMBER}, got {text!r}")
        return int(text)

    return parse


def parse_interval(text: str) -> Interval:
    """Parse a positive count, or a duration."""
    if text.isdecimal():
        return Interval(count=at_least(1)(text))
    return Interval(seconds=parse_duration(text))


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m nervix_ffi.paced_simulation",
        description=__doc__,
        epilog=f"Without --node, first load this graph into the server:\n  {GRAPH}\n"
        f"or, if it speaks the older protocol version nxsm:\n  {NXSM_GRAPH}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )

    def option(
        name: str, text: str, default: str | None = None, parse: Callable[[str], object] = str
    ) -> None:
        suffix = "" if default is None else f" (default: {default})"
        parser.add_argument(name, type=parse, default=default, help=text + suffix)

    def flag(name: str, text: str) -> None:
        parser.add_argument(name, action="store_true", help=text)

    target = parser.add_mutually_exclusive_group()
    target.add_argument(
        "--node",
        action="store_true",
        help="run on a new loopback node, with files in a new paced-simulation-run-N folder",
    )
    target.add_argument(
        "--server",
        default=os.environ.get("NERVIX_SERVER") or "http://127.0.0.1:47391",
        help="URL of a node (default: $NERVIX_SERVER, or this machine)",
    )
    option("--library", "path of the client library to use")
    option("--username", "user name (default: $NERVIX_USERNAME)")
    option("--password", "password (default: $NERVIX_PASSWORD)")
    option("--domain", "domain of the graph", "paced_simulation")
    parser.add_argument(
        "--timestamps",
        choices=INGESTORS,
        default="at",
        help="timestamp readings at the tick center, or on arrival (default: at)",
    )
    option("--ingestor", "ingestor of readings (default: the one that matches --timestamps)")
    option("--emitter", "emitter of accepted readings", "observed_readings")
    option("--rejections", "emitter of rejected readings", "rejection_notices")
    option("--ticks", "number of ticks to submit; 0 only replays", "50", at_least(0))
    option("--sensors", "number of sensors", "3", at_least(1))
    option("--burst", "readings per sensor and tick", "1", at_least(1))
    option("--invalid-every", "backdate one reading of every Nth tick", "0", at_least(0))
    option("--consumers", "number of competing consumers", "1", at_least(1))
    option("--consumer-delay", "delay before the consumers open", "0s", parse_duration)
    option(
        "--consumer-leave-after",
        "close the last consumer after this number of deliveries or this duration",
        parse=parse_interval,
    )
    option("--processing-time", "time spent on each delivery", "0s", parse_duration)
    option("--credit-batches", "batch credit of the producer and each consumer", "8", at_least(1))
    option("--credit-bytes", "byte credit of the producer", "1MiB", parse_size)
    option(
        "--inspect-every",
        "describe the endpoints at this interval, in ticks or as a duration",
        parse=parse_interval,
    )
    option("--ledger", f"file of submitted readings (default: {LEDGER})", parse=Path)
    option("--effects", f"file of applied effects (default: {EFFECTS})", parse=Path)
    flag("--replay", "first resubmit the ledger's incomplete readings")
    flag("--follow-generations", "after a STOP, continue with the next START")
    option("--deadline", "time to wait for credit, outcomes or the clock", "10m", parse_duration)
    parser.set_defaults(consumer_leave_after=NEVER, inspect_every=NEVER, ca_file=None)
    return parser


def choose_files(options: argparse.Namespace) -> None:
    """Fill in the paths of the ledger and the effect store.

    Every new node starts at generation 1, so its reading ids would collide with those of any
    other run, and its effects would be dropped as duplicates. Such a run gets files of its own.
    """
    folder = Path()
    if options.node and options.replay and None in (options.ledger, options.effects):
        # The default ledger is a real server's, and would record readings that it never got.
        raise SetupError("--replay with --node needs explicit --ledger and --effects")
    if options.node and not options.replay:
        for path in (options.ledger, options.effects):
            if path is not None and path.exists() and path.stat().st_size:
                raise SetupError(f"{path} belongs to an earlier run; use a new file with --node")
        if None in (options.ledger, options.effects):
            for number in itertools.count(1):
                folder = Path(f"paced-simulation-run-{number}")
                with contextlib.suppress(FileExistsError):
                    folder.mkdir()
                    break
    options.ledger = options.ledger or folder / LEDGER
    options.effects = options.effects or folder / EFFECTS
    if options.ledger.resolve() == options.effects.resolve():
        raise SetupError("--ledger and --effects must be different files")


def main() -> int:
    """Run the command line and return its exit status."""
    logging.getLogger("nervix_ffi").setLevel(logging.CRITICAL)  # The report has the same events.
    options = build_parser().parse_args()
    options.ingestor = options.ingestor or INGESTORS[options.timestamps]
    try:
        relaunch_with_library(options.library)
        choose_files(options)
        with contextlib.ExitStack() as stack:
            if options.node:
                graph = NXSM_GRAPH if default_protocol() == "nxsm" else GRAPH
                node = stack.enter_context(LoopbackNode(load=graph))
                options.server = node.uri
                options.username = "default"
                options.password = "unused"
                options.ca_file = ""  # Hides NERVIX_CA_FILE.
            return Simulation(options).run()
    except KeyboardInterrupt:
        print("error: interrupted", file=sys.stderr)
        return 1
    except Exception as error:
        print("error:", *(str(error) or type(error).__name__).split(), file=sys.stderr)
        return 2 if isinstance(error, Error | SetupError | ImportError) else 1


if __name__ == "__main__":
    use_utf8_pipes()
    sys.exit(main())
