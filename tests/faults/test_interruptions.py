"""Ctrl-C can interrupt any public method: nothing crashes, is sent twice or stops working."""

from __future__ import annotations

import inspect
from enum import Enum
from functools import cached_property
from itertools import chain
from pathlib import Path
from types import ModuleType

import pytest

import nervix_ffi
from nervix_ffi import aio
from tests.faults.interruptions.cases import CASES, PLAIN
from tests.support import STRESS_SEED
from tests.support.programs import run_python

#: How many points of each method are interrupted. tools/stress.py interrupts all of them.
SAMPLE = 6

SPECIAL_METHODS = {
    "__arrow_c_array__": "__arrow_c_array__",
    "__enter__": "__enter__",
    "__aenter__": "__enter__",
    "__iter__": "__iter__",
    "__aiter__": "__iter__",
}

#: One process for each, so that a crash does not hide the results of the others.
GROUPS = {
    "commands": ["Session", "Execution", "Selector", "Transaction", "Plan", "Statement", "connect"],
    "subscriptions": ["Subscription", "Clock"],
    "consumers": ["Consumer", "Delivery"],
    "producers": ["Producer", "Submission", "InFlight", "Writer", "Receipt"],
}
_GROUPED = tuple(chain(*GROUPS.values()))
GROUPS["others"] = [name for name in CASES if not name.startswith(_GROUPED)]


def public_members(cls: type) -> set[str]:
    kinds = (property, cached_property, staticmethod, classmethod)
    return {
        SPECIAL_METHODS.get(name, name)
        for base in cls.__mro__
        if base.__module__.startswith("nervix_ffi")
        for name, member in vars(base).items()
        if not name.startswith("_") or name in SPECIAL_METHODS
        if inspect.isfunction(member) or isinstance(member, kinds)
    }


def public_methods(module: ModuleType) -> set[str]:
    names = set()
    for name in module.__all__:
        value = getattr(module, name)
        if inspect.isfunction(value):
            names.add(name)
        elif inspect.isclass(value) and not issubclass(value, (Enum, BaseException)):
            names |= {f"{name}.{member}" for member in public_members(value)}
    return names


def test_every_public_method_is_listed() -> None:
    methods = public_methods(nervix_ffi) | public_methods(aio) | public_methods(nervix_ffi.records)
    covered = {name.split()[0] for name in CASES}
    unlisted = {name for name in methods - covered - PLAIN if name.split(".")[0] not in PLAIN}
    assert not unlisted, "add these to tests/faults/interruptions/cases.py"
    exports = {*nervix_ffi.__all__, *nervix_ffi.records.__all__}
    assert not (covered | PLAIN) - methods - exports, "these no longer exist"


def interrupt(group: str, **environment: str) -> str:
    """Interrupt the cases of a group, and return the report."""
    sample = [f"--sample={SAMPLE}"] if STRESS_SEED is None else []
    # Both allocators overwrite what is freed, so that a later use or release crashes.
    environment |= {"MALLOC_PERTURB_": "165", "PYTHONMALLOC": "debug"}
    result = run_python("-m", "tests.faults.interruptions", *sample, *GROUPS[group], **environment)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.rule("B-1", "B-2", "B-14", "B-15")
@pytest.mark.parametrize("group", GROUPS)
def test_interrupted_methods(group: str) -> None:
    interrupt(group)


@pytest.mark.parametrize(
    ("group", "supported"),
    [
        ("commands", "Transaction.commit"),
        ("subscriptions", "Subscription.rows"),
        ("consumers", "Consumer.next"),
        ("producers", "Producer.load"),
        ("others", "Rows.rows"),
    ],
)
def test_interrupted_methods_on_official_library(
    group: str, supported: str, imitations: dict[int, Path]
) -> None:
    report = interrupt(group, NERVIX_CLIENT_LIBRARY=str(imitations[3]))
    assert f"{supported}: {SAMPLE} points" in report or STRESS_SEED is not None
