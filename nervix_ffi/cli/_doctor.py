"""``nervix doctor``: diagnose the installation and the connection."""

from __future__ import annotations

import platform
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from importlib.metadata import PackageNotFoundError, version

import click
from rich.text import Text

import nervix_ffi
from nervix_ffi import Error, InvalidArgumentError, Session
from nervix_ffi.cli._common import FAILED, UNREACHABLE, open_session, with_common_options
from nervix_ffi.cli._output import out, print_json
from nervix_ffi.errors import CommandFailed, ReferenceExpired, RejectedError

#: The name of a check, whether it passed, and a message.
Finding = tuple[str, bool, str]

#: How long each request may take without --timeout. It leaves time to move on to another server.
CHECK_TIMEOUT_S = 8.0


def _run_checks() -> Iterator[Finding]:
    try:
        package = version("nervix-ffi")
    except PackageNotFoundError:
        package = "from a source tree"
    system = f"Python {platform.python_version()}, {platform.platform()}"
    yield "versions", True, f"nervix-ffi {package}, {system}"
    yield "library", True, nervix_ffi.library().path
    timeout = click.get_current_context().obj.get("timeout", CHECK_TIMEOUT_S)
    with ExitStack() as stack:
        try:
            session = stack.enter_context(open_session(needs_domain=False, list_timeout=timeout))
            # A server of another build can greet, and then fail every request.
            domains = session.domains(timeout=timeout) if nervix_ffi.library().bundled else None
        except InvalidArgumentError:
            raise
        except Error as error:
            advice = "To use another server, set --server or NERVIX_SERVER"
            yield "connection", False, f"{error}. {advice}"
            return
        yield "connection", True, repr(session).strip("<>")
        if domains is None:
            yield "domains", True, "not checked, because that needs the bundled library"
        else:
            status = {domain.name: domain.status for domain in domains}
            yield from _check_domain(session, status, timeout)


def _check_domain(session: Session, status: Mapping[str, str], timeout: float) -> Iterator[Finding]:
    summary = ", ".join(f"{name} ({state})" for name, state in status.items())
    yield "domains", bool(status), summary or "none yet: create one with CREATE UNPACED DOMAIN"
    domain = session.domain
    if domain is None:
        return
    if domain not in status:
        yield "domain", False, f"There is no domain {domain}. Change --domain or NERVIX_DOMAIN"
        return
    if status[domain] == "stopped":
        advice = f"Start it: nervix -d {domain} -c 'START;'"
        yield "domain", False, f"{domain} is stopped, so it processes no rows. {advice}"
    yield _check_clock(session, timeout)


def _check_clock(session: Session, timeout: float) -> Finding:
    """Check for clock skew. The server validates the timestamp in each execution reference."""
    try:
        with session.transaction(timeout=timeout) as transaction:
            transaction.revert(timeout=timeout)
    except (ReferenceExpired, RejectedError, CommandFailed) as error:
        # No typed reply identifies a fast clock, so every refusal gets the advice.
        advice = "Check this machine's clock (timedatectl set-ntp true)"
        return "clock", False, f"{advice}. The server refused an empty transaction: {error}"
    except Error as error:
        return "clock", False, f"An empty transaction failed: {error}"
    return "clock", True, "The server accepts this machine's clock"


@click.command()
@with_common_options
def doctor(json: bool) -> None:
    """Check the installation and the connection, and suggest fixes. Changes nothing."""
    failed = []
    for name, passed, message in _run_checks():
        if not passed:
            failed.append(name)
        if json:
            print_json({"check": name, "passed": passed, "message": message})
        else:
            verdict = ("ok     ", "green") if passed else ("FAIL   ", "bold red")
            out.print(Text.assemble(verdict, f"{name:11} {message}"))
    if failed:
        raise click.exceptions.Exit(UNREACHABLE if "connection" in failed else FAILED)
