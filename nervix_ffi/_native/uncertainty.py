"""Errors that are uncertain only in some calls: a timeout is in a command, but not in a read."""

from __future__ import annotations

from nervix_ffi.errors import (
    CancelledError,
    ClosedError,
    DeadlineError,
    Error,
    MalformedRequest,
    ProtocolError,
    ReferenceExpired,
    RejectedError,
    TransportError,
    UncertainError,
)


class UncertainDeadlineError(DeadlineError, UncertainError):
    """The timeout expired before an outcome was known."""


class UncertainCancelledError(CancelledError, UncertainError):
    """A token ended the wait for an outcome."""


class UncertainProtocolError(ProtocolError, UncertainError):
    """A violation of the protocol ended the wait for an outcome."""


class UncertainClosedError(ClosedError, UncertainError):
    """The object was closed before an outcome was known."""

    def __str__(self) -> str:
        if self.reference is None:
            return super().__str__()
        recovery = f"in another session, run prepare(query, reference={self.reference!r})"
        return f"{super().__str__()}. The command may have happened; {recovery}"


#: The subclass of each error that is also an UncertainError.
_UNCERTAIN_CLASSES: dict[type[Error], type[Error]] = {
    DeadlineError: UncertainDeadlineError,
    CancelledError: UncertainCancelledError,
    ProtocolError: UncertainProtocolError,
    ClosedError: UncertainClosedError,
}


def mark_uncertain(error: BaseException) -> None:
    """Make an error that ends the wait for an outcome an UncertainError too. Others are ignored."""
    if isinstance(error, Error) and type(error) in _UNCERTAIN_CLASSES:
        error.__class__ = _UNCERTAIN_CLASSES[type(error)]


def without_effect(error: UncertainError, consequence: str) -> Error:
    """Restate the error of a command for a call that ran it, and that leaves nothing to recover."""
    is_final = isinstance(error, (MalformedRequest, ReferenceExpired))
    fallback = RejectedError if is_final else TransportError
    kind = next((kind for kind in _UNCERTAIN_CLASSES if isinstance(error, kind)), fallback)
    restated = kind(f"{consequence}: {error._problem or error.args[0]}")
    if isinstance(restated, ClosedError) and isinstance(error, ClosedError):
        restated.unauthenticated = error.unauthenticated
    return restated
