"""Run the examples in docstrings."""

from __future__ import annotations

import dataclasses
import doctest
import enum
import inspect

import pytest

import nervix_ffi
from nervix_ffi.testing import LoopbackNode

#: Classes that need an example. Exceptions and enums are exempt.
CLASSES = {
    name: value
    for name, value in sorted(
        {**vars(nervix_ffi), **vars(nervix_ffi.records), "LoopbackNode": LoopbackNode}.items()
    )
    if inspect.isclass(value)
    and not name.startswith("_")
    and not issubclass(value, (BaseException, enum.Enum))
}


@pytest.mark.parametrize("name", CLASSES)
def test_class_example(name: str, shop: dict[str, object]) -> None:
    shown = CLASSES[name]
    finder = doctest.DocTestFinder(exclude_empty=True)
    tests = [test for test in finder.find(shown, name, module=False, globs=shop) if test.examples]
    is_record = dataclasses.is_dataclass(shown) or issubclass(shown, (tuple, dict))
    assert is_record or any(test.name == name for test in tests), (
        f"the docstring of {name} has no example"
    )
    for test in tests:
        output: list[str] = []
        runner = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE)
        runner.run(test, out=output.append, clear_globs=False)
        assert not output, "".join(output)
