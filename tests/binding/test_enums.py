"""The package's enums match the C headers."""

from __future__ import annotations

from pathlib import Path

import build_ffi
from nervix_ffi import enums
from nervix_ffi._util.enum import enum_or_int


def test_enums_are_current() -> None:
    assert build_ffi.enums_text() == Path(enums.__file__).read_text(encoding="utf-8"), (
        "run python build_ffi.py --enums"
    )


def test_unknown_value_stays_int() -> None:
    assert enum_or_int(enums.Type, 1) is enums.Type.U8
    assert enum_or_int(enums.Type, 200) == 200
