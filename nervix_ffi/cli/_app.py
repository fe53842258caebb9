"""The command group.

Commands are imported on demand, which keeps ``nervix --help`` fast.
"""

from __future__ import annotations

import errno
import signal
import sys
from importlib import import_module
from typing import Any

import click

from nervix_ffi import errors
from nervix_ffi._plexus.statements import split_script
from nervix_ffi._util.platform import is_broken_pipe
from nervix_ffi.cli._common import (
    FAILED,
    INTERRUPTED,
    exit_status,
    fail,
    is_uncertain,
    with_common_options,
    with_reference,
)

#: The module and summary of each command, grouped as in ``nervix --help``.
COMMANDS = {
    "Rows": {
        "watch": ("watch", "Show a relay's rows as they arrive, or write them to a file."),
        "load": ("load", "Send files to an ingestor: CSV, JSON Lines, Parquet or Arrow."),
        "consume": ("consume", "Receive the rows of an emitter into files, and acknowledge them."),
    },
    "Graphs": {
        "run": ("scripts", "Run files of statements."),
        "plan": ("scripts", "Show what a file of statements would change."),
        "apply": ("scripts", "Show what a file would change, then apply it."),
        "graph": ("graph", "Draw the graph of a domain."),
        "clock": ("watch", "Follow the clock of a domain."),
    },
    "Archives": {
        "upload": ("archives", "Upload a folder as a new version of a resource."),
        "backup": ("archives", "Save a domain, or the whole cluster, to a file."),
        "restore": ("archives", "Restore a domain or a cluster from a backup."),
    },
    "Help": {
        "node": ("node", "Run a loopback node on this machine."),
        "draft": ("draft", "Print a graph for the rows of a file."),
        "doctor": ("doctor", "Diagnose the installation and the connection."),
    },
}

_MODULES = {name: module for section in COMMANDS.values() for name, (module, _) in section.items()}

EPILOG = """\b
Examples:
  nervix node trips.csv              run a loopback node with a graph for this file
  nervix watch trips                 in another terminal: show rows as they arrive
  nervix load trips_in trips.csv     in a third one: send the file
  nervix -c "LIST DOMAINS;"          run a statement

\b
Environment variables (options take precedence):
  NERVIX_SERVER, NERVIX_USERNAME, NERVIX_PASSWORD, NERVIX_DOMAIN, NERVIX_CA_FILE

\b
Exit status:
  0    success
  1    refused, or partly failed
  2    usage error
  3    no connection
  4    unknown outcome; see --reference
  130  interrupted; a command in flight may still take effect
"""


class Commands(click.Group):
    """Imports commands lazily and maps exceptions to exit statuses."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_MODULES)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _MODULES:
            return None
        module = import_module(f"nervix_ffi.cli._{_MODULES[cmd_name]}")
        command: click.Command = getattr(module, cmd_name)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, section in COMMANDS.items():
            rows = [(name, summary) for name, (_, summary) in section.items()]
            with formatter.section(title):
                formatter.write_dl(rows, col_max=10)

    def invoke(self, ctx: click.Context) -> Any:
        # Treat SIGTERM like Ctrl-C, so that output files are finished.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt as error:
            fail(f"interrupted{_describe_uncertainty(error)}", INTERRUPTED)
        except errors.Error as error:
            fail(f"{error}{_describe_uncertainty(error)}", exit_status(error))
        except (OSError, ImportError, ValueError) as error:
            if is_broken_pipe(error):  # click exits quietly on EPIPE.
                raise BrokenPipeError(errno.EPIPE, "broken pipe") from error
            fail(str(error), FAILED)


def _describe_uncertainty(error: BaseException) -> str:
    execution = getattr(error, "execution", None)
    if execution is None or not is_uncertain(error):
        return ""
    return f"\nThe command may have taken effect. Its reference is {execution.reference}."


@click.group(
    cls=Commands,
    invoke_without_command=True,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="nervix-ffi")
@click.option("-c", "statements", metavar="STATEMENTS", help="Run statements.")
@with_reference
@with_common_options
@click.pass_context
def nervix(ctx: click.Context, statements: str | None, reference: str | None, json: bool) -> None:
    """Run statements on a Nervix cluster, and send or watch its rows.

    Without a command, this opens a shell. Use COMMAND --help for details.
    """
    if reference is not None and (ctx.invoked_subcommand or statements is None):
        raise click.UsageError("Use --reference with -c, or after upload, backup or restore.")
    if ctx.invoked_subcommand is not None:
        if statements is not None:
            raise click.UsageError(f"Run -c and {ctx.invoked_subcommand} as separate commands.")
        if json:
            raise click.UsageError(
                f"Write --json after the command: nervix {ctx.invoked_subcommand} --json"
            )
        return
    if statements is None and sys.stdin.isatty():
        from nervix_ffi.cli._shell import shell

        shell()
        return
    from nervix_ffi.cli._scripts import run_script

    if statements is None:
        statements = sys.stdin.read().removeprefix("\N{BYTE ORDER MARK}")
    run_script(split_script(statements + "\n"), json, reference)


# click uses these names for "Did you mean" suggestions.
nervix.commands = dict.fromkeys(_MODULES, nervix)
