"""Resuming a command whose outcome is unknown (Client manual, B-1 and E-3).

``--reference`` takes the execution reference. A COMMIT must also be repeated with its original
position and preview, so these are appended: ``REFERENCE:POSITION:AT:BASIS:TRANSACTION``.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import contextmanager

import click

from nervix_ffi._native.lexer import redact
from nervix_ffi._native.library import library
from nervix_ffi._plexus.statements import split
from nervix_ffi._results.outcome import Outcome, PreviewId
from nervix_ffi._sync.execution import Execution
from nervix_ffi._sync.session import Session
from nervix_ffi._util.text import escape_controls
from nervix_ffi.cli._common import is_uncertain
from nervix_ffi.cli._output import print_status
from nervix_ffi.enums import Disposition
from nervix_ffi.errors import MalformedRequest, UncertainError


def prepare(session: Session, query: str, token: str | None) -> Execution:
    """Prepare a new command, or the repetition that a ``--reference`` value describes."""
    if token is None or ":" not in token:
        return session.prepare(query, reference=token)
    try:
        reference, sent_at, previewed_at, basis, transaction = token.split(":", 4)
        position = int(sent_at) if sent_at else None
        preview = PreviewId(transaction, int(previewed_at), bytes.fromhex(basis))
        return session.prepare(query, reference=reference, position=position, preview=preview)
    except (ValueError, OverflowError):
        raise click.UsageError("Pass --reference exactly as it was printed.") from None


@contextmanager
def resumable(session: Session) -> Iterator[None]:
    """Print how to resume the command, if the block ends with an unknown outcome."""
    try:
        yield
    except BaseException as error:
        execution = getattr(error, "execution", None)
        if execution and is_uncertain(error) and not _is_final(error):
            if library().bundled:
                _print_hint(execution, session.domain)
            else:  # It cannot repeat a command under an earlier reference.
                print_status(f"The command's reference is {execution.reference}.")
        raise


def _is_final(error: BaseException) -> bool:
    """Return whether the server would answer the same repetition in the same way."""
    if isinstance(error, MalformedRequest):
        return True
    outcome = error.outcome if isinstance(error, UncertainError) else None
    return isinstance(outcome, Outcome) and outcome.disposition != Disposition.OUTCOME_UNKNOWN


def _print_hint(execution: Execution, domain: str | None) -> None:
    token = execution.reference
    position = execution.position
    query = redact(execution.query)
    if preview := execution.preview:
        token += f":{'' if position is None else position}:{preview.position}"
        token += f":{preview.digest.hex()}:{preview.transaction}"
    elif position is not None or split(execution.query)[0].kind == "BEGIN":
        return  # Its transaction is never committed, so it has no effect.
    secrets = "" if query == execution.query else ", with the secrets filled in"
    print_status(f"To recover the outcome safely, run this on the same server{secrets}:")
    options = ["--domain", domain or "", "--reference", token]  # These may come from the server.
    command = ["nervix", *map(escape_controls, options), "-c", query]
    # Not through rich, which rewrites whitespace: a repetition needs the exact text.
    click.echo(f"  {shlex.join(command)}", err=True)
