"""The command line: its commands, the options that they share, and the status that they leave with.

A command is imported when it is called, so that ``nervix --help`` is quick.
"""

from __future__ import annotations

import functools
import signal
import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any, NoReturn

import click

from nervix_ffi import errors
from nervix_ffi._settings import read_settings
from nervix_ffi.enums import SubmissionResult
from nervix_ffi.session import Session, connect

#: Each command with its module and what it does, as ``nervix --help`` has them.
COMMANDS = {
    "Rows": {
        "watch": ("watch", "Show the rows of a relay as they come, or write them to a file."),
        "load": ("load", "Send files to an ingestor: CSV, JSON Lines, Parquet or Arrow."),
        "take": ("take", "Receive the rows of an emitter into files, and acknowledge them."),
    },
    "Graphs": {
        "run": ("scripts", "Run files of statements."),
        "plan": ("scripts", "Show what a file of statements would change."),
        "apply": ("scripts", "Show what a file would change, ask, and do it."),
        "graph": ("graph", "Draw the graph of a domain."),
        "clock": ("clock", "Follow the clock of a domain."),
    },
    "Archives": {
        "upload": ("archives", "Upload a folder as a new version of a resource."),
        "backup": ("archives", "Save a domain, or the whole cluster, to a file."),
        "restore": ("archives", "Bring back what a backup holds."),
    },
    "Help": {
        "node": ("node", "Start a small Nervix on this machine, to try things."),
        "draft": ("_draft", "Print a graph for the rows of a file."),
        "doctor": ("doctor", "Find out why something does not work."),
    },
}

EPILOG = """\b
Examples:
  nervix node trips.csv              start a small Nervix here, with a graph for the rows of a file
  nervix watch trips                 in another terminal: see the rows that pass
  nervix load trips_in trips.csv     in a third one: send the file
  nervix -c "LIST DOMAINS;"          run a statement

\b
Environment variables, for what no option says:
  NERVIX_SERVER, NERVIX_USERNAME, NERVIX_PASSWORD, NERVIX_DOMAIN, NERVIX_CA_FILE

\b
Exit status:
  0    done
  1    refused, or failed in a part
  2    the command line is wrong
  3    no connection
  4    unknown: it may have happened
  130  ended by Ctrl-C
"""

#: Seconds.
CONNECT_TIMEOUT = 10

FAILED, UNREACHABLE, UNKNOWN, INTERRUPTED = 1, 3, 4, 130


class Commands(click.Group):
    """Imports a command when it is called, and ends with the status for what was raised."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for section in COMMANDS.values() for name in section]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        for section in COMMANDS.values():
            if cmd_name in section:
                command: click.Command = getattr(
                    import_module(f"nervix_ffi.cli.{section[cmd_name][0]}"), cmd_name
                )
                return command
        return None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, section in COMMANDS.items():
            with formatter.section(title):
                formatter.write_dl(
                    [(name, said) for name, (_, said) in section.items()], col_max=10
                )

    def invoke(self, ctx: click.Context) -> Any:
        # A service that is stopped ends as if by Ctrl-C, so that its files are complete.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt as stop:
            doubt = "; it may happen all the same" if getattr(stop, "execution", None) else ""
            fail(f"interrupted{doubt}", INTERRUPTED)
        except errors.Error as failure:
            fail(str(failure), status_of(failure))
        except BrokenPipeError:
            raise
        except (OSError, ImportError, ValueError) as failure:
            fail(str(failure), FAILED)


def fail(message: str, status: int) -> NoReturn:
    """Says why, and ends."""
    from nervix_ffi.cli.output import say

    say(message, "red")
    raise click.exceptions.Exit(status)


def status_of(failure: errors.Error) -> int:
    """The exit status for an error."""
    if isinstance(failure, errors.ConnectError):
        return UNREACHABLE
    if isinstance(failure, errors.BatchFailed):
        return UNKNOWN if failure.outcome.result == SubmissionResult.OUTCOME_UNKNOWN else FAILED
    if isinstance(failure, (errors.UncertainError, errors.DeadlineError, errors.TransportError)):
        return UNKNOWN
    return FAILED


OPTIONS = (
    click.option(
        "-s",
        "--server",
        metavar="ADDRESS",
        help="Where to connect, for example node-1 or https://node-1:47391.",
    ),
    click.option(
        "-d", "--domain", metavar="NAME", help="The domain. If there is only one, it is that."
    ),
    click.option(
        "-u",
        "--user",
        metavar="NAME",
        help="Who you are. The password is asked for, or in NERVIX_PASSWORD.",
    ),
    click.option(
        "--ca-file",
        metavar="FILE",
        help="The authorities that the server's certificate is checked against.",
    ),
)

as_json = click.option("--json", is_flag=True, help="Print JSON, for programs.")


def connects(function: Callable[..., Any]) -> Callable[..., Any]:
    """Gives a command the options of a connection. It gets what they say as its first argument, a dict for ``opened``."""

    @functools.wraps(function)
    @click.pass_context
    def command(ctx: click.Context, *arguments: Any, **values: Any) -> Any:
        own = {name: values.pop(name) for name in ("server", "domain", "user", "ca_file")}
        # They can stand before the command, too.
        ctx.obj = {
            **(ctx.obj or {}),
            **{name: value for name, value in own.items() if value is not None},
        }
        return function(ctx.obj, *arguments, **values)

    for option in reversed(OPTIONS):
        command = option(command)
    return command


def opened(given: dict[str, Any], *, needs_domain: bool = True) -> Session:
    """A session for the options of ``connects``. If no domain was named and there is only one, that is selected."""
    from nervix_ffi.cli.output import show_log

    show_log()
    settings = read_settings(
        given.get("server"),
        domain=given.get("domain"),
        username=given.get("user"),
        password=None,
        ca_file=given.get("ca_file"),
    )
    password = None
    if settings.username is not None and settings.password is None:
        if not sys.stdin.isatty():
            raise click.UsageError(
                f"Put the password of {settings.username} into the variable NERVIX_PASSWORD."
            )
        password = click.prompt(f"Password of {settings.username}", hide_input=True, err=True)
    try:
        session = connect(
            given.get("server"),
            username=given.get("user"),
            password=password,
            domain=given.get("domain"),
            ca_file=given.get("ca_file"),
            timeout=CONNECT_TIMEOUT,
        )
    except errors.DeadlineError as failure:
        raise errors.ConnectError(
            f"{failure}: check the address, and whether a firewall is in the way"
        ) from failure
    if session.domain is None:
        names = [domain.name for domain in session.domains()]
        if len(names) == 1:
            session.use(names[0])
        elif needs_domain:
            session.close()
            there = (
                f"there are {', '.join(names)}. Name one with --domain"
                if names
                else "there is none yet"
            )
            fail(f"Which domain? On this server {there}.", FAILED)
    return session


@click.group(
    cls=Commands,
    invoke_without_command=True,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="nervix-ffi")
@click.option("-c", "statements", metavar="STATEMENTS", help="Run statements.")
@as_json
@connects
@click.pass_context
def nervix(ctx: click.Context, given: dict[str, Any], statements: str | None, json: bool) -> None:
    """Type statements at a Nervix cluster, and see and send its rows.

    Without a command this is a shell. NAME --help says more of a command.
    """
    if ctx.invoked_subcommand is not None:
        if json:
            raise click.UsageError(
                f"Write --json after the command: nervix {ctx.invoked_subcommand} --json"
            )
        return
    if statements is None and sys.stdin.isatty():
        from nervix_ffi.cli.shell import shell

        shell(given)
        return
    from nervix_ffi.cli.scripts import run_script

    run_script(given, sys.stdin.read() if statements is None else statements, json)


# From these, click guesses which command was meant.
nervix.commands = dict.fromkeys(nervix.list_commands(click.Context(nervix)), nervix)
