"""Runs a test that is written for asyncio on the blocking API too."""

from __future__ import annotations

import asyncio
import inspect
import re
from collections.abc import Callable
from functools import wraps
from typing import Any

import pytest

import nervix_ffi
from nervix_ffi import aio


def both_apis(test: Callable[..., Any]) -> Callable[..., None]:
    """Run an async test with ``api=aio``, and without async and await with ``api=nervix_ffi``."""
    lines, first = inspect.getsourcelines(test)
    decorators, body = "".join(lines).split("async ", 1)
    padding = "\n" * (first - 1 + decorators.count("\n"))  # Keeps the line numbers.
    source, scope = padding + re.sub(r"\b(async |await |a(?=next\())", "", body), {}
    exec(compile(source, inspect.getfile(test), "exec"), test.__globals__, scope)

    @pytest.mark.parametrize("api", [nervix_ffi, aio], ids=["blocking", "asyncio"])
    @wraps(test)
    def run(**fixtures: Any) -> None:
        if fixtures["api"] is aio:
            asyncio.run(test(**fixtures))
        else:
            scope[test.__name__](**fixtures)

    return run
