"""Point each function of ``lib`` at the code that implements it."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from typing import Any, NoReturn, TypeVar

from nervix_ffi._native.library import (
    FUNCTIONS,
    CData,
    bundled,
    compiled,
    ffi,
    lib,
    official,
    unsupported,
)
from nervix_ffi._native.marshal import NULL, check, read_error, unsupported_error
from nervix_ffi._native.owner import Owner, address_of, adopt
from nervix_ffi.errors import ClosedError, Error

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

_LOADER_PID = os.getpid()

#: The forked process that created an object, by address. Inherited addresses are never reused.
_creators: dict[int, int] = {}

#: The functions of the other library, without the check of the process.
unguarded = dict(vars(official))


def is_inherited(pointer: CData) -> bool:
    """Return whether an object of the other library was created before the fork."""
    return _creators.get(address_of(pointer), _LOADER_PID) != os.getpid()


def check_process(pointer: CData) -> None:
    """Raise for an inherited object. A call would wait for threads that this process lacks."""
    if is_inherited(pointer):
        raise ClosedError("the session was opened before the fork; open a new one in this process")


def _is_object(c_type: Any) -> bool:
    return bool(c_type.kind == "pointer" and c_type.item.kind == "struct")


def _call_official(function: Any, *arguments: Any) -> object:
    if os.getpid() == _LOADER_PID:
        return function(*arguments)
    signature = ffi.typeof(function)
    passed = [pair for pair in zip(signature.args, arguments) if pair[1] != NULL]
    for c_type, argument in passed:
        if _is_object(c_type):
            check_process(argument)
    result = function(*arguments)
    created = [out[0] for c_type, out in passed if _is_object(getattr(c_type, "item", c_type))]
    for pointer in [*created, result] if _is_object(signature.result) else created:
        _creators[address_of(pointer)] = os.getpid()
    return result


def _is_destructor(name: str) -> bool:
    return name.endswith(("_free", "_release")) and name != "nx_producer_release"


# Destructors stay C functions, which Ctrl-C cannot interrupt. Their owners check the process.
Owner.abandon_after_fork()
vars(official).update(
    (name, partial(_call_official, function))
    for name, function in unguarded.items()
    if not _is_destructor(name)
)


def replacement(function: F) -> F:
    """Use a function in place of the C function with the same name. None stands for no error."""
    REPLACEMENTS[function.__name__] = function
    return function


# Only later generations report these details of events and outcomes.
@replacement
def nxx_event_end_reason(event: CData, reason: CData) -> bool:
    available = hasattr(official, "nx_event_end_reason")
    if available:
        check(official.nx_event_end_reason(event, reason))
    return available


def _read_restoration(
    prefix: str, event: CData, cause: CData, message: CData, length: CData, delay: CData
) -> bool:
    """Read a RESTORATION_FAILED event, if the library has the functions for it."""
    for part, out in ("cause", [cause]), ("message", [message, length]), ("retry_after", [delay]):
        function = getattr(official, f"{prefix}_restoration_{part}", None)
        if function is None:
            return False
        check(function(event, *out))
    return True


REPLACEMENTS["nxx_event_restoration"] = partial(_read_restoration, "nx_event")
REPLACEMENTS["nxx_clock_event_restoration"] = partial(_read_restoration, "nx_clock_event")

if hasattr(official, "nx_outcome_upload_failure"):
    REPLACEMENTS["nxx_outcome_upload_failure"] = official.nx_outcome_upload_failure


def _call_bundled(function: Callable[..., CData], *arguments: object) -> CData:
    error = function(*arguments)
    if error != NULL:
        raise read_error(adopt(error, compiled.nx_error_free), compiled)
    return NULL


def _call_replacement(function: Callable[..., object], *arguments: object) -> object:
    try:
        result = function(*arguments)
    except Error as error:
        del arguments  # A traceback must not keep a closed session connected.
        raise error.with_traceback(None)  # noqa: B904 - the same exception
    return NULL if result is None else result


def refuse(name: str, *arguments: object) -> NoReturn:
    """Raise for an extension that is not emulated."""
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
            function = REPLACEMENTS[name]
            function = function if _is_destructor(name) else partial(_call_replacement, function)
        elif name.startswith("nx_") and not name.startswith("nx_batch_"):
            function = getattr(official, name)
        # Callers would pass the result of nx_batch_schema to the other library.
        elif _needs_session(signature) or name == "nx_batch_schema":
            function = partial(refuse, name)
            unsupported.add(name)
        setattr(lib, name, function)
