"""Point each function of ``lib`` at the code that implements it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from nervix_ffi._native.library import (
    FUNCTIONS,
    bundled,
    compiled,
    ffi,
    lib,
    official,
    unsupported,
)
from nervix_ffi._native.marshal import (
    NULL,
    read_error,
    unsupported_error,
)
from nervix_ffi._native.owner import adopt
from nervix_ffi.errors import (
    Error,
)

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData

F = TypeVar("F", bound=Callable[..., object])

#: The C functions that this package implements in Python, by name.
REPLACEMENTS: dict[str, Callable[..., object]] = {}

#: The types that belong to the library that owns sessions.
_SESSION_TYPES = {
    *("nx_session", "nx_execution", "nx_outcome", "nx_suggestions", "nx_cancel", "nx_error"),
    *("nx_event", "nx_clock_event", "nx_domain_clock", "nx_submission_outcome"),
    *("nx_producer", "nx_consumer", "nx_delivery"),
    *("nxx_connect_options", "nxx_prepare_options", "nxx_subscription", "nxx_clock"),
}


def replacement(function: F) -> F:
    """Use a function in place of the C function with the same name and arguments."""
    REPLACEMENTS[function.__name__] = function
    return function


def _call_bundled(function: Callable[..., CData], *arguments: object) -> CData:
    error = function(*arguments)
    if error != NULL:
        raise read_error(adopt(error, compiled.nx_error_free), compiled)
    return NULL


def _call_replacement(function: Callable[..., object], *arguments: object) -> object:
    try:
        return function(*arguments)
    except Error as error:
        del arguments  # A traceback must not keep a closed session connected.
        raise error.with_traceback(None)  # noqa: B904 - the same exception


def _refuse(name: str, *arguments: object) -> NoReturn:
    del arguments
    raise unsupported_error(f"this call ({name})")


def _needs_session(signature: Any) -> bool:
    return any(_SESSION_TYPES & set(parameter.cname.split()) for parameter in signature.args)


def install() -> None:
    """Fill ``lib``, ``bundled`` and ``unsupported``."""
    for name in FUNCTIONS:
        function = getattr(compiled, name)
        signature = ffi.typeof(function)
        if signature.result is ffi.typeof("nx_error *"):
            function = partial(_call_bundled, function)
        setattr(bundled, name, function)
        if name in REPLACEMENTS:
            function = partial(_call_replacement, REPLACEMENTS[name])
        elif name.startswith("nx_") and not name.startswith("nx_batch_"):
            function = getattr(official, name)
        # Callers would pass the result of nx_batch_schema to the other library.
        elif _needs_session(signature) or name == "nx_batch_schema":
            function = partial(_refuse, name)
            unsupported.add(name)
        setattr(lib, name, function)
