"""The examples in docstrings do what they say."""

from __future__ import annotations

import dataclasses
import doctest
import enum
import inspect

import pytest

import nervix_ffi
from nervix_ffi._data.column import Column
from nervix_ffi.testing import LoopbackNode

#: The classes whose use needs an example. Exceptions are shown where they are raised, and an enum is a list of words.
CLASSES = {
    name: value
    for name, value in sorted(
        {**vars(nervix_ffi), "Column": Column, "LoopbackNode": LoopbackNode}.items()
    )
    if inspect.isclass(value)
    and not name.startswith("_")
    and not issubclass(value, (BaseException, enum.Enum))
}


@pytest.mark.parametrize("name", CLASSES)
def test_a_class_opens_with_an_example_that_works(name: str, shop: dict[str, object]) -> None:
    shown = CLASSES[name]
    finder = doctest.DocTestFinder(exclude_empty=True)
    tests = [test for test in finder.find(shown, name, globs=shop) if test.examples]
    is_record = dataclasses.is_dataclass(shown) or issubclass(shown, (tuple, dict))
    assert is_record or any(test.name == name for test in tests), (
        f"the docstring of {name} has no example"
    )
    for test in tests:
        said: list[str] = []
        runner = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE)
        runner.run(test, out=said.append, clear_globs=False)
        assert not said, "".join(said)
