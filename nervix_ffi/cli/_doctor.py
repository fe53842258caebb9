"""``nervix doctor``: what works and what does not, and what to do about it."""

from __future__ import annotations

import platform
from collections.abc import Iterator
from importlib.metadata import PackageNotFoundError, version
from typing import Any

import click
from rich.text import Text

import nervix_ffi
from nervix_ffi import ConnectError, Error, Session
from nervix_ffi.cli._app import FAILED, UNREACHABLE, as_json, connects, opened
from nervix_ffi.cli._output import out, print_json
from nervix_ffi.errors import CommandFailed, ReferenceExpired, RejectedError

#: What was looked at, whether it is as it should be, and what there is to say.
Finding = tuple[str, bool, str]


def _findings(given: dict[str, Any]) -> Iterator[Finding]:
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
        session = opened(given, needs_domain=False)
    except ConnectError as failure:
        yield (
            "connection",
            False,
            f"{failure}. To name another server, use --server or NERVIX_SERVER",
        )
        return
    with session:
        yield "connection", True, repr(session).strip("<>")
        if nervix_ffi.library().bundled:
            yield from _domain(session)
        else:
            yield "domains", True, "not checked, because that needs the bundled library"


def _domain(session: Session) -> Iterator[Finding]:
    status = {domain.name: domain.status for domain in session.domains()}
    there = (
        ", ".join(f"{name} ({how})" for name, how in status.items())
        or "none yet: CREATE UNPACED DOMAIN makes one"
    )
    yield "domains", bool(status), there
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
            f"{session.domain} is stopped, so no rows pass. Start it: nervix -d {session.domain} -c 'START;'",
        )
    yield _clock(session)


def _clock(session: Session) -> Finding:
    """Whether the server takes the time of this machine, which each command that changes something has in its reference."""
    try:
        with session.transaction() as nothing:
            nothing.revert()
    except Error as failure:
        # No typed reply identifies a fast clock, so every refusal gets the advice.
        if isinstance(failure, (ReferenceExpired, RejectedError, CommandFailed)):
            advice = "Check this machine's clock (timedatectl set-ntp true)"
            return "clock", False, f"{advice}. The server refused an empty transaction: {failure}"
        return "clock", False, f"A transaction that changes nothing failed: {failure}"
    return "clock", True, "The server takes the time of this machine"


@click.command()
@as_json
@connects
def doctor(given: dict[str, Any], json: bool) -> None:
    """Look at everything that a connection needs, and say what to do about what is wrong. Changes nothing."""
    wrong = []
    for name, good, said in _findings(given):
        wrong += [] if good else [name]
        if json:
            print_json({"check": name, "good": good, "message": said})
        else:
            out.print(
                Text.assemble(
                    ("ok     " if good else "WRONG  ", "green" if good else "bold red"),
                    f"{name:11} {said}",
                )
            )
    if wrong:
        raise click.exceptions.Exit(UNREACHABLE if "connection" in wrong else FAILED)
