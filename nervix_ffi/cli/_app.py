"""The command group, shared options and exit statuses.

Commands are imported on demand, which keeps ``nervix --help`` fast.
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
from nervix_ffi._native.library import has_extension
from nervix_ffi._runtime.settings import DEFAULT_USER, read_settings
from nervix_ffi._sync.session import Session, connect
from nervix_ffi.enums import SubmissionResult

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
        "clock": ("clock", "Follow the clock of a domain."),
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

CONNECT_TIMEOUT_S = 10

FAILED, UNREACHABLE, UNKNOWN, INTERRUPTED = 1, 3, 4, 130


class Commands(click.Group):
    """Imports commands lazily and maps exceptions to exit statuses."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [name for section in COMMANDS.values() for name in section]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        for section in COMMANDS.values():
            if cmd_name in section:
                command: click.Command = getattr(
                    import_module(f"nervix_ffi.cli._{section[cmd_name][0]}"), cmd_name
                )
                return command
        return None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, section in COMMANDS.items():
            with formatter.section(title):
                formatter.write_dl(
                    [(name, summary) for name, (_, summary) in section.items()], col_max=10
                )

    def invoke(self, ctx: click.Context) -> Any:
        # Treat SIGTERM like Ctrl-C, so that output files are finished.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            return super().invoke(ctx)
        except KeyboardInterrupt as error:
            fail(f"interrupted{_describe_uncertainty(error)}", INTERRUPTED)
        except errors.Error as error:
            fail(f"{error}{_describe_uncertainty(error)}", exit_status(error))
        except BrokenPipeError:
            raise
        except (OSError, ImportError, ValueError) as error:
            fail(str(error), FAILED)


def is_uncertain(error: BaseException) -> bool:
    """Return whether a command that ended with ``error`` may have taken effect."""
    refusals = errors.CommandFailed, errors.InvalidArgumentError, errors.RejectedError
    return not isinstance(error, (*refusals, errors.ConnectError))


def _describe_uncertainty(error: BaseException) -> str:
    execution = getattr(error, "execution", None)
    if execution is None or not is_uncertain(error):
        return ""
    return f"\nThe command may have taken effect. Its reference is {execution.reference}."


def fail(message: str, status: int) -> NoReturn:
    """Print an error and exit."""
    from nervix_ffi.cli._output import print_status

    print_status(message, "red")
    raise click.exceptions.Exit(status)


def exit_status(error: errors.Error) -> int:
    """Return the exit status for an error."""
    if isinstance(error, errors.ConnectError):
        return UNREACHABLE
    if isinstance(error, errors.BatchFailed):
        return UNKNOWN if error.outcome.result == SubmissionResult.OUTCOME_UNKNOWN else FAILED
    if isinstance(error, (errors.UncertainError, errors.DeadlineError, errors.TransportError)):
        return UNKNOWN
    return FAILED


OPTIONS = (
    click.option(
        "-s",
        "--server",
        metavar="ADDRESS",
        help="The server, for example node-1 or https://node-1:47391.",
    ),
    click.option(
        "-d", "--domain", metavar="NAME", help="The domain. Optional if there is only one."
    ),
    click.option(
        "-u",
        "--user",
        metavar="NAME",
        help="The username. The password comes from NERVIX_PASSWORD or a prompt.",
    ),
    click.option(
        "--ca-file",
        metavar="FILE",
        help="CA certificates for verifying the server.",
    ),
    click.option(
        "--timeout",
        metavar="SECONDS",
        type=click.FloatRange(min=0, min_open=True),
        help="Time limit for connecting, and for each request or archive transfer.",
    ),
)

with_reference = click.option(
    "--reference",
    metavar="REFERENCE",
    help="Resume an interrupted command by its reference, without running it twice.",
)

as_json = click.option("--json", is_flag=True, help="Print JSON.")


def with_connection(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the connection options to a command, passed as a dict in its first argument."""

    @functools.wraps(function)
    @click.pass_context
    def command(ctx: click.Context, *arguments: Any, **values: Any) -> Any:
        overrides = {
            name: values.pop(name) for name in ("server", "domain", "user", "ca_file", "timeout")
        }
        # The options may also precede the subcommand.
        ctx.obj = {
            **(ctx.obj or {}),
            **{name: value for name, value in overrides.items() if value is not None},
        }
        return function(ctx.obj, *arguments, **values)

    for option in reversed(OPTIONS):
        command = option(command)
    return command


def open_session(connect_options: dict[str, Any], *, needs_domain: bool = True) -> Session:
    """Connect with the options of ``with_connection``, selecting the only domain by default."""
    from nervix_ffi.cli._output import show_log

    show_log()
    settings = read_settings(
        connect_options.get("server"),
        domain=connect_options.get("domain") or None,
        username=connect_options.get("user"),
        password=None,
        ca_file=connect_options.get("ca_file"),
    )
    password = None
    if settings.username is not None and settings.password is None:
        if not sys.stdin.isatty():
            raise click.UsageError(f"No password for {settings.username}. Set NERVIX_PASSWORD.")
        password = click.prompt(f"Password of {settings.username}", hide_input=True, err=True)
    try:
        session = connect(
            connect_options.get("server"),
            username=connect_options.get("user"),
            password=password,
            domain=connect_options.get("domain") or None,
            ca_file=connect_options.get("ca_file"),
            request_timeout=connect_options.get("timeout"),
            retry_timeout=connect_options.get("timeout"),
            archive_timeout=connect_options.get("timeout"),
            timeout=connect_options.get("timeout", CONNECT_TIMEOUT_S),
        )
    except errors.DeadlineError as error:
        raise errors.ConnectError(
            f"{error}: check the address, and whether a firewall blocks it"
        ) from error
    except errors.ConnectError as error:
        if error.unauthenticated and settings.username is None and sys.stdin.isatty():
            return open_session(
                {**connect_options, "user": DEFAULT_USER}, needs_domain=needs_domain
            )
        raise
    # An empty --domain selects none, to resume a command that was sent without one.
    wants_domain = session.domain is None and (needs_domain or connect_options.get("domain") != "")
    if wants_domain and has_extension("nxx_outcome_domains"):
        names = [domain.name for domain in session.domains()]
        if len(names) == 1:
            session.use(names[0])
        elif needs_domain:
            session.close()
            hint = (
                f"there are {', '.join(names)}. Name one with --domain"
                if names
                else "there is none yet"
            )
            fail(f"Which domain? On this server {hint}.", FAILED)
    return session


@click.group(
    cls=Commands,
    invoke_without_command=True,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.version_option(package_name="nervix-ffi")
@click.option("-c", "statements", metavar="STATEMENTS", help="Run statements.")
@with_reference
@as_json
@with_connection
@click.pass_context
def nervix(
    ctx: click.Context,
    connect_options: dict[str, Any],
    statements: str | None,
    reference: str | None,
    json: bool,
) -> None:
    """Run statements on a Nervix cluster, and send or watch its rows.

    Without a command, this opens a shell. Use COMMAND --help for details.
    """
    if reference is not None and (ctx.invoked_subcommand or statements is None):
        raise click.UsageError("Use --reference with -c, or after upload, backup or restore.")
    if ctx.invoked_subcommand is not None:
        if json:
            raise click.UsageError(
                f"Write --json after the command: nervix {ctx.invoked_subcommand} --json"
            )
        return
    if statements is None and sys.stdin.isatty():
        from nervix_ffi.cli._shell import shell

        shell(connect_options)
        return
    from nervix_ffi.cli._scripts import run_script

    run_script(
        connect_options, sys.stdin.read() if statements is None else statements, json, reference
    )


# click uses these names for "Did you mean" suggestions.
nervix.commands = dict.fromkeys(nervix.list_commands(click.Context(nervix)), nervix)
