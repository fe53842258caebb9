"""Marshalling between Python and the C interface: strings, out-parameters and errors."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any

from nervix_ffi import errors
from nervix_ffi._native.library import VARIABLE, compiled, ffi, has_extension, lib, library
from nervix_ffi._native.owner import Owner, adopt
from nervix_ffi._native.uncertainty import UncertainClosedError, UncertainProtocolError
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.text import one_line
from nervix_ffi._util.times import Duration
from nervix_ffi.enums import ErrorKind, OpenRefusal, RestorationCause

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData, Lib

NULL: CData = ffi.NULL

_NO_CREDIT = (OpenRefusal.SESSION_CAPACITY_EXHAUSTED, OpenRefusal.NODE_CAPACITY_EXHAUSTED)

#: The exception class for each native error kind.
ERROR_CLASSES: dict[int, type[errors.Error]] = {
    ErrorKind.INVALID_ARGUMENT: errors.InvalidArgumentError,
    ErrorKind.CONNECT: errors.ConnectError,
    ErrorKind.TRANSPORT: errors.TransportError,
    ErrorKind.UNCERTAIN: errors.UncertainError,
    ErrorKind.REJECTED: errors.RejectedError,
    ErrorKind.DEADLINE: errors.DeadlineError,
    ErrorKind.CANCELLED: errors.CancelledError,
    ErrorKind.OVERFLOW: errors.EventOverflowError,
    ErrorKind.PROTOCOL: errors.ProtocolError,
    ErrorKind.TYPE: errors.TypeMismatchError,
    ErrorKind.CLOSED: errors.ClosedError,
    ErrorKind.INTERRUPTED: errors.InterruptedReadError,
    ErrorKind.REOPEN_REQUIRED: errors.ReopenRequiredError,
}


class BudgetError(errors.DataError):
    """The rows take more memory than one conversion may use. Fewer at a time may fit."""


def unsupported_error(feature: str) -> errors.UnsupportedError:
    """Return the error for a feature that the selected library lacks."""
    return errors.UnsupportedError(
        f"{feature} is not supported by {library().path}; "
        f"unset {VARIABLE} to use the bundled library"
    )


def require(prefix: str, feature: str) -> None:
    """Raise UnsupportedError for ``feature`` unless the extensions with this prefix exist."""
    if not has_extension(prefix):
        raise unsupported_error(feature)


def encode(text: str, label: str) -> bytes:
    """Encode a string argument as UTF-8. ``label`` names it in errors."""
    if not isinstance(text, str):
        raise TypeError(f"{label} must be a str, not {type(text).__name__}")
    try:
        return text.encode("utf-8")
    except UnicodeEncodeError as error:
        raise errors.InvalidArgumentError(
            f"{label} has a lone surrogate at index {error.start}; pass well-formed text"
        ) from None


def optional(text: str | None, label: str) -> tuple[CData | bytes, int]:
    """Return the pointer and length of an optional string."""
    if text is None:
        return NULL, 0
    data = encode(text, label)
    return data, len(data)


#: The outputs that take two parameters: a pointer and a length.
_STRINGS = ("text", "bytes")


@cache
def _parse_outputs(out: str) -> tuple[list[str], list[tuple[str, int]]]:
    """Return the C types of the out-parameters, and each output's kind and first index in them."""
    types: list[str] = []
    outputs = []
    for kind in out.split():
        outputs.append((kind, len(types)))
        types += ["const uint8_t **", "size_t *"] if kind in _STRINGS else [f"{kind} *"]
    return types, outputs


def _read_output(out_ptrs: list[CData], kind: str, index: int) -> object:
    if kind not in _STRINGS:
        return out_ptrs[index][0]
    data = read_bytes(out_ptrs[index], out_ptrs[index + 1])
    return data.decode("utf-8", "replace") if kind == "text" else data


def call_with_outputs(function: Callable[..., Any], *arguments: object, out: str) -> Any:
    """Call a C function and return its out-parameters, or None if it returns false.

    ``out`` lists their types. "text" and "bytes" each stand for a pointer and a length:

        name, generation = call_with_outputs(lib.nx_event_subscription, event, out="text uint64_t")
    """
    types, outputs = _parse_outputs(out)
    out_ptrs = list(map(ffi.new, types))
    result = function(*arguments, *out_ptrs)
    if result is False:
        return None
    if result is not None and result is not True:
        check(result)
    return [_read_output(out_ptrs, kind, index) for kind, index in outputs]


def read_bytes(pointer: CData, length: CData) -> bytes:
    """Copy the borrowed bytes that two out-parameters describe, including any NUL (B-4)."""
    size: int = length[0]
    return ffi.buffer(pointer[0], size)[:] if size else b""


def read_text(text: Owner) -> str:
    """Decode an nxx_text."""
    (decoded,) = call_with_outputs(lib.nxx_text_read, text.pointer, out="text")
    return str(decoded)


def call_for_text(function: Callable[..., CData], *arguments: object) -> str:
    """Call a C function whose last parameter receives an nxx_text, and return that text."""
    text = Owner("nxx_text", lib.nxx_text_free)
    check(function(*arguments, text.address))
    return read_text(text)


def read_json(function: Callable[[CData, CData], bool], handle: CData) -> Any:
    """Return the JSON value that an accessor yields, or None if there is none."""
    text = Owner("nxx_text", lib.nxx_text_free)
    return json.loads(read_text(text)) if function(handle, text.address) else None


def read_restoration(
    function: Callable[..., bool], event: CData
) -> tuple[RestorationCause | int | None, str | None, Duration | None]:
    """Return the cause, message and retry delay of a failed restoration, if known."""
    outputs = call_with_outputs(function, event, out="nxx_restoration_cause text uint64_t")
    if outputs is None:
        return None, None, None
    cause, message, delay_ns = outputs
    return enum_or_int(RestorationCause, cause), message, Duration(delay_ns)


def check(error: CData) -> None:
    """Raise the exception for ``error``, unless it is NULL."""
    if error != NULL:
        raise read_error(adopt(error, lib.nx_error_free))


def read_error(error: CData, lib: Lib = lib) -> errors.Error:
    """Convert a native error to an exception. ``lib`` is the library that created it."""
    (message,) = call_with_outputs(lib.nx_error_message, error, out="text")
    if lib is compiled or has_extension("nxx_error_data"):
        data = read_json(lib.nxx_error_data, error)
        if data is not None:
            return (BudgetError if data.pop("too_large") else errors.DataError)(message, **data)
    refusal = call_with_outputs(lib.nx_error_open_refusal, error, out="nx_open_refusal")
    if refusal is not None and refusal[0] in _NO_CREDIT:
        message += "; pass a smaller credit_bytes to every producer and consumer, or close some"
    kind = ERROR_CLASSES.get(lib.nx_error_kind_of(error), errors.Error)
    if has_extension("nxx_error_malformed") and lib.nxx_error_malformed(error):
        kind = errors.MalformedRequest
    problem = None
    if has_extension("nxx_error_cause") and (
        cause := call_with_outputs(lib.nxx_error_cause, error, out="nx_error_kind text")
    ):
        problem = one_line(cause[1])
        if cause[0] == ErrorKind.CLOSED and kind is errors.UncertainError:
            kind = UncertainClosedError
            message = problem  # That class gives the advice, in Python's terms.
        elif cause[0] == ErrorKind.CLOSED:
            kind = errors.ClosedError
        elif cause[0] == ErrorKind.PROTOCOL and kind is errors.UncertainError:
            kind = UncertainProtocolError
    exception = kind(one_line(message))
    exception._problem = problem
    if isinstance(exception, (errors.ConnectError, errors.ClosedError)) and has_extension(
        "nxx_error_unauthenticated"
    ):
        exception.unauthenticated = lib.nxx_error_unauthenticated(error)
    if refusal is not None:
        exception.refusal = enum_or_int(OpenRefusal, refusal[0])
    return exception
