"""``nervix doctor``: diagnose the installation and the connection."""

from __future__ import annotations

import platform
from collections.abc import Iterator
from importlib.metadata import PackageNotFoundError, version
from typing import Any

import click
from rich.text import Text

import nervix_ffi
from nervix_ffi import ConnectError, Error, Session
from nervix_ffi.cli._common import FAILED, UNREACHABLE, as_json, open_session, with_connection
from nervix_ffi.cli._output import out, print_json
from nervix_ffi.errors import CommandFailed, ReferenceExpired, RejectedError

#: The name of a check, whether it passed, and a message.
Finding = tuple[str, bool, str]


def _run_checks(connect_options: dict[str, Any]) -> Iterator[Finding]:
    try:
        package = version("nervix-ffi")
    except PackageNotFoundError:
        package = "from a source tree"
    yield (
        "versions",
        True,
        f"nervix-ffi {package}, Python {platform.python_version()}, {platform.platform()}",
    )
    yield "library", True, nervix_ffi.library().path
    try:
        session = open_session(connect_options, needs_domain=False)
    except ConnectError as error:
        yield (
            "connection",
            False,
            f"{error}. To use another server, set --server or NERVIX_SERVER",
        )
        return
    with session:
        yield "connection", True, repr(session).strip("<>")
        if nervix_ffi.library().bundled:
            yield from _check_domain(session)
        else:
            yield "domains", True, "not checked, because that needs the bundled library"


def _check_domain(session: Session) -> Iterator[Finding]:
    status = {domain.name: domain.status for domain in session.domains()}
    summary = (
        ", ".join(f"{name} ({state})" for name, state in status.items())
        or "none yet: create one with CREATE UNPACED DOMAIN"
    )
    yield "domains", bool(status), summary
    if session.domain is not None and session.domain not in status:
        yield (
            "domain",
            False,
            f"There is no domain {session.domain}. Change --domain or NERVIX_DOMAIN",
        )
        return
    if session.domain is None:
        return
    if status[session.domain] == "stopped":
        yield (
            "domain",
            False,
            f"{session.domain} is stopped, so it processes no rows. "
            f"Start it: nervix -d {session.domain} -c 'START;'",
        )
    yield _check_clock(session)


def _check_clock(session: Session) -> Finding:
    """Check for clock skew. The server validates the timestamp in each execution reference."""
    try:
        with session.transaction() as transaction:
            transaction.revert()
    except Error as error:
        # No typed reply identifies a fast clock, so every refusal gets the advice.
        if isinstance(error, (ReferenceExpired, RejectedError, CommandFailed)):
            advice = "Check this machine's clock (timedatectl set-ntp true)"
            return "clock", False, f"{advice}. The server refused an empty transaction: {error}"
        return "clock", False, f"An empty transaction failed: {error}"
    return "clock", True, "The server accepts this machine's clock"


@click.command()
@as_json
@with_connection
def doctor(connect_options: dict[str, Any], json: bool) -> None:
    """Check the installation and the connection, and suggest fixes. Changes nothing."""
    failed = []
    for name, passed, message in _run_checks(connect_options):
        failed += [] if passed else [name]
        if json:
            print_json({"check": name, "passed": passed, "message": message})
        else:
            out.print(
                Text.assemble(
                    ("ok     " if passed else "FAIL   ", "green" if passed else "bold red"),
                    f"{name:11} {message}",
                )
            )
    if failed:
        raise click.exceptions.Exit(UNREACHABLE if "connection" in failed else FAILED)
