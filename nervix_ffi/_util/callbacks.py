"""Checking that a user's callback really does its work, and counting a handler's failures."""

from __future__ import annotations

import inspect
import sys
from collections import OrderedDict
from collections.abc import Callable, Hashable

MAX_COUNTED_BATCHES = 10_000

#: Failed attempts by batch, which the protocol does not count. All consumers share it, because any
#: may get the redelivery. It needs no lock, because a batch has only one current attempt.
FAILED_ATTEMPTS: OrderedDict[Hashable, int] = OrderedDict()


class CallbackKindError(TypeError):
    """A callback is of a kind that this API cannot run, as opposed to a TypeError inside it."""


def check_callback(callback: object, name: str, *, allow_async: bool = False) -> None:
    """Refuse a callback whose body would never run, as far as that shows before calling it."""
    if not callable(callback):
        raise CallbackKindError(f"{name} must be callable, not {type(callback).__name__}")
    for function in (callback, type(callback).__call__):
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise CallbackKindError(f"{name} is a generator function; remove its yield")
        if inspect.iscoroutinefunction(function) and not allow_async:
            raise CallbackKindError(f"{name} is async, but this call needs a plain function")


def check_finished(result: object) -> None:
    """Refuse a callback's result if it stands for work that has not been done."""
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()
        raise CallbackKindError(
            f"the callback returned an unfinished {type(result).__name__}; "
            "it must complete its work before it returns"
        )


def call_back(callback: Callable[..., object], *arguments: object) -> None:
    """Run a callback to completion."""
    check_finished(callback(*arguments))


def check_handled(result: object) -> None:
    """Like ``check_finished``, but also refuse work that was passed to another thread or loop."""
    if result is None:
        return
    if isinstance(result, getattr(sys.modules.get("concurrent.futures"), "Future", ())):
        raise CallbackKindError("the handler returned a Future; wait for its result() instead")
    check_finished(result)


def call_handler(handler: Callable[..., object], *arguments: object) -> None:
    """Run a callback whose return is taken as proof that its work is done."""
    check_handled(handler(*arguments))


def count_failure(batch: Hashable) -> int:
    """Return a batch's new total. Beyond the limit, forget the one that failed longest ago."""
    count = FAILED_ATTEMPTS[batch] = FAILED_ATTEMPTS.pop(batch, 0) + 1
    if len(FAILED_ATTEMPTS) > MAX_COUNTED_BATCHES:
        FAILED_ATTEMPTS.popitem(last=False)
    return count
