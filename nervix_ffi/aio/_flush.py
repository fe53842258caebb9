"""Waiting for the batches of a ledger, on behalf of a producer, a writer or an InFlight."""

from __future__ import annotations

from contextlib import suppress

from nervix_ffi._native import shutdown
from nervix_ffi._native.deadline import Deadline
from nervix_ffi._native.handle import TOKEN
from nervix_ffi._native.uncertainty import mark_uncertain
from nervix_ffi._results.ledger import Flush, Group, Ledger, Scope, Ticket
from nervix_ffi.aio._wait import wait
from nervix_ffi.errors import Error, UncertainError


async def wait_for(
    ledger: Ledger, target: Ticket | Group | Flush, deadline: Deadline, scope: Scope | None = None
) -> None:
    """Wait, and dispatch the failures of the scope or ledger. Closing does not end the wait."""
    handle = ledger.handle(target)
    dispatch = (scope or ledger).dispatch
    await wait(handle, target.wait_function, shutdown.limit(deadline), TOKEN, between=dispatch)


async def drain(ledger: Ledger, scope: Scope, deadline: Deadline, *, closes: bool = False) -> Flush:
    """Wait for the batches so far, and return the flush that has their failures."""
    flush = scope.begin_flush(closes=closes)
    scope.watch()
    scope.dispatch()
    try:
        await wait_for(ledger, flush, deadline, scope)
    except Error as error:
        mark_uncertain(error)
        raise
    if closes:  # A callback may have submitted a batch, or a log handler written a row.
        await drain(ledger, scope, deadline)
    return flush


async def checkpoint(ledger: Ledger, scope: Scope, deadline: Deadline) -> Flush:
    """Drain for a user's ``flush``, unless it would wait for the callback that it runs in."""
    if scope.is_dispatching():
        raise RuntimeError("cannot flush a writer while it reports a failure")
    try:
        return await drain(ledger, scope, deadline)
    except UncertainError as error:
        error.hint = "they are still buffered or in flight; do not send them again, but flush again"
        raise


async def give_up(ledger: Ledger, scope: Scope, keys: list[int], seconds: float) -> None:
    """Flush briefly, then fail and report what is left in the writers with these IDs."""
    writers = list(filter(None, map(ledger.writers.get, keys)))
    can_wait = not scope.is_dispatching()
    try:
        try:
            if can_wait:
                with suppress(Error):
                    await drain(ledger, scope, Deadline(seconds, None), closes=True)
        finally:
            for writer in writers:
                writer.give_up()
            deadline = Deadline(shutdown.EXIT_FLUSH_TIMEOUT_S if can_wait else 0, None)
            for writer in writers:
                with suppress(Error):  # Only a slow on_failure can delay this.
                    await drain(ledger, writer, deadline)
    finally:
        for writer in writers:
            ledger.release_writer(writer.key)
