"""Checks that a user's callback really does its work when it is called."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable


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
