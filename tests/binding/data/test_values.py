"""Redacted values."""

from __future__ import annotations

import copy
import pickle

import pytest

from nervix_ffi import REDACTED
from nervix_ffi._data.values import Redacted


@pytest.mark.rule("R-4")
def test_redacted_is_neither_none_nor_a_value() -> None:
    assert REDACTED is not None
    assert not REDACTED
    assert REDACTED not in (None, 0, "", b"", False, [])
    assert repr(REDACTED) == "REDACTED"


def test_redacted_is_singleton() -> None:
    assert Redacted() is REDACTED
    assert copy.deepcopy({"a": [REDACTED]})["a"][0] is REDACTED
    assert pickle.loads(pickle.dumps(REDACTED)) is REDACTED
