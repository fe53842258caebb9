"""The options, connection and exit statuses that all commands share."""

from __future__ import annotations

import functools
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NoReturn

import click

from nervix_ffi import errors
from nervix_ffi._native.library import has_extension
from nervix_ffi._native.settings import DEFAULT_USER, read_settings
from nervix_ffi._sync.session import Session, connect

FAILED = 1
UNREACHABLE = 3
UNKNOWN = 4
INTERRUPTED = 130

#: How long connecting may take without a message.
QUIET_CONNECT_S = 5.0

_STILL_CONNECTING = (
    "Still connecting. To give up sooner and see each server's answer, use --timeout."
)


class StopSignals(ExitStack):
    """Turns SIGINT, SIGTERM and SIGHUP into a flag, so that they cannot interrupt a write."""

    received = False
    #: Whether a second signal raises, which is the only way out of a blocked pipe.
    forceable = True

    def __init__(self, on_stop: Callable[[], None] = lambda: None) -> None:
        super().__init__()
        self._on_stop = on_stop

    def __enter__(self) -> StopSignals:
        for name in ("SIGINT", "SIGTERM", "SIGHUP"):
            number = getattr(signal, name, None)
            if number is not None and signal.getsignal(number) != signal.SIG_IGN:  # As by nohup.
                self.callback(signal.signal, number, signal.signal(number, self._handle))
        return self

    def _handle(self, *_: object) -> None:
        if self.received and self.forceable:
            raise KeyboardInterrupt
        self.received = True
        self._on_stop()


def is_uncertain(error: BaseException) -> bool:
    """Return whether a command that ended with ``error`` may have taken effect."""
    if not isinstance(error, errors.Error):
        return True
    return isinstance(error, (errors.UncertainError, errors.TransportError))  # A backup's download.


def fail(message: str, status: int) -> NoReturn:
    """Print an error and exit."""
    from nervix_ffi.cli._output import print_status

    print_status(message, "red")
    raise click.exceptions.Exit(status)


def exit_status(error: errors.Error) -> int:
    if isinstance(error, (errors.UncertainError, errors.DeadlineError, errors.TransportError)):
        return UNKNOWN
    is_refused = isinstance(error, errors.ClosedError) and error.unauthenticated
    if is_refused or isinstance(error, errors.ConnectError):
        return UNREACHABLE
    return FAILED


def _store(ctx: click.Context, option: click.Parameter, value: object) -> None:
    """Keep a connection option for ``open_session``. It may precede or follow the subcommand."""
    options = ctx.ensure_object(dict)
    if value is not None:
        options[option.name] = value


_connection_option = functools.partial(click.option, callback=_store, expose_value=False)

as_json = click.option("--json", is_flag=True, help="Print JSON.")

_COMMON_OPTIONS = (
    as_json,
    _connection_option(
        "-s",
        "--server",
        metavar="ADDRESS",
        help="The server, for example node-1 or https://node-1:47391.",
    ),
    _connection_option(
        "-d", "--domain", metavar="NAME", help="The domain. Optional if there is only one."
    ),
    _connection_option(
        "-u",
        "--user",
        "username",
        metavar="NAME",
        help="The username. The password comes from NERVIX_PASSWORD or a prompt.",
    ),
    _connection_option(
        "--ca-file", metavar="FILE", help="CA certificates for verifying the server."
    ),
    _connection_option(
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


def with_common_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--json``, and the options that ``open_session`` reads."""
    for option in reversed(_COMMON_OPTIONS):
        command = option(command)
    return command


@contextmanager
def report_if_slow(seconds: float, notice: str) -> Iterator[None]:
    """Print a notice if the block is still running after ``seconds``."""
    from nervix_ffi.cli._output import print_status

    timer = threading.Timer(seconds, print_status, (notice, "yellow"))
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


def open_session(*, needs_domain: bool = True, list_timeout: float | None = None) -> Session:
    """Connect with the command line's options, selecting the only domain by default."""
    from nervix_ffi.cli._output import show_log

    show_log()
    options = click.get_current_context().obj
    target = {name: options.get(name) for name in ("server", "domain", "username", "ca_file")}
    timeout = options.get("timeout")
    settings = read_settings(**target, password=None)
    password = None
    if settings.username is not None and settings.password is None:
        if not sys.stdin.isatty():
            raise click.UsageError(f"No password for {settings.username}. Set NERVIX_PASSWORD.")
        password = click.prompt(f"Password of {settings.username}", hide_input=True, err=True)
    try:
        with report_if_slow(QUIET_CONNECT_S, _STILL_CONNECTING):
            session = connect(
                **target,
                password=password,
                request_timeout=timeout,
                retry_timeout=timeout,
                archive_timeout=timeout,
                timeout=timeout,
            )
    except errors.DeadlineError as error:
        raise errors.ConnectError(str(error)) from error
    except errors.ConnectError as error:
        if error.unauthenticated and settings.username is None and sys.stdin.isatty():
            options["username"] = DEFAULT_USER
            return open_session(needs_domain=needs_domain, list_timeout=list_timeout)
        raise
    # An empty --domain selects none, to resume a command that was sent without one.
    wants_domain = session.domain is None and (needs_domain or target["domain"] != "")
    if wants_domain and has_extension("nxx_outcome_details"):
        names = [domain.name for domain in session.domains(timeout=list_timeout)]
        if len(names) == 1:
            session.use(names[0])
        elif needs_domain:
            session.close()
            choice = f"there are {', '.join(names)}. Name one with --domain"
            hint = choice if names else "there is none yet"
            fail(f"Which domain? On this server {hint}.", FAILED)
    return session
