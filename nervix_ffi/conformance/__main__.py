"""Run a conformance probe and print its report, one observation per line.

probes:
  rows    commands, subscription rows, retained frames and cancellation
  clock   a paced clock across STOP, START and a lost connection
  io      a producer and a consumer across retries and a lost connection

With --node, the probe starts a loopback node, drives the scenario and compares
its report with the expected one. Otherwise it only prints the report, and your
harness drives the scenario on the server that these variables describe:

  all     NERVIX_PROBE_GRPC_URI, NERVIX_PROBE_USERNAME, NERVIX_PROBE_PASSWORD,
          NERVIX_PROBE_DOMAIN
  rows    NERVIX_PROBE_RELAY, NERVIX_PROBE_SUBSCRIPTION, NERVIX_PROBE_ROWS
  io      NERVIX_PROBE_INGESTOR, NERVIX_PROBE_EMITTER

A failed check prints "probe failed: ..." on standard error and exits with 1.
"""

from __future__ import annotations

import argparse
import logging
import os
import sys
from collections.abc import Sequence
from contextlib import closing

from nervix_ffi import Error
from nervix_ffi._util import escape_controls, relaunch_with_library, use_utf8_pipes
from nervix_ffi.conformance._checks import ProbeFailed, ProbeSettings
from nervix_ffi.conformance._scenarios import PROBES, SCENARIOS, run_scenario
from nervix_ffi.testing import LoopbackError, default_protocol


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m nervix_ffi.conformance",
        description=__doc__,
        epilog=f"The graphs and expected reports are in {SCENARIOS}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("probe", nargs="?", choices=PROBES, default="rows", help="default: rows")
    parser.add_argument("--library", metavar="PATH", help="the client library to test")
    parser.add_argument(
        "--node", action="store_true", help="run on a new loopback node and check the report"
    )
    parser.add_argument(
        "--protocol",
        choices=("nxel", "nxsm"),
        help="the protocol version of the loopback node (default: one that the library reads)",
    )
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return its exit status."""
    parser = build_parser()
    options = parser.parse_args(arguments)
    if options.protocol and not options.node:
        parser.error("--protocol needs --node")
    try:
        relaunch_with_library(options.library)
        if options.node:
            report = run_scenario(options.probe, options.protocol or default_protocol())
        else:
            report = PROBES[options.probe](ProbeSettings.from_environment(os.environ))
        with closing(report):
            for line in report:
                print(escape_controls(line), flush=True)
    except KeyboardInterrupt:
        print("probe failed: interrupted", file=sys.stderr)
        return 1
    except (ProbeFailed, Error, LoopbackError, ImportError, OSError) as error:
        print("probe failed:", *escape_controls(str(error)).split(), file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    use_utf8_pipes()
    # The faults are deliberate, and the report already shows them.
    logging.getLogger("nervix_ffi").setLevel(logging.CRITICAL)
    sys.exit(main())
