"""Validation of timeouts."""

from __future__ import annotations

from typing import Any

import pytest

from nervix_ffi import CancelToken, errors


@pytest.mark.parametrize("timeout", [-1, float("nan"), float("-inf")])
def test_invalid_timeout_value(timeout: float) -> None:
    with pytest.raises(errors.InvalidArgumentError):
        CancelToken(timeout)


@pytest.mark.parametrize("timeout", ["5", b"5", [], object()])
def test_invalid_timeout_type(timeout: Any) -> None:
    with pytest.raises(TypeError, match="timeout"):
        CancelToken(timeout)
