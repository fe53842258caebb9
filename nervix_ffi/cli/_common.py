"""The options, connection and exit statuses that all commands share."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any, NoReturn

import click

from nervix_ffi import errors
from nervix_ffi._native.library import has_extension
from nervix_ffi._native.settings import DEFAULT_USER, read_settings
from nervix_ffi._sync.session import Session, connect
from nervix_ffi.enums import SubmissionResult

FAILED = 1
UNREACHABLE = 3
UNKNOWN = 4
INTERRUPTED = 130


def is_uncertain(error: BaseException) -> bool:
    """Return whether a command that ended with ``error`` may have taken effect."""
    refusals = errors.CommandFailed, errors.InvalidArgumentError, errors.RejectedError
    return not isinstance(error, (*refusals, errors.ConnectError))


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
        domain=connect_options.get("domain"),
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
            domain=connect_options.get("domain"),
            ca_file=connect_options.get("ca_file"),
            request_timeout=connect_options.get("timeout"),
            retry_timeout=connect_options.get("timeout"),
            archive_timeout=connect_options.get("timeout"),
            timeout=connect_options.get("timeout"),
        )
    except errors.DeadlineError as error:
        raise errors.ConnectError(str(error)) from error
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
