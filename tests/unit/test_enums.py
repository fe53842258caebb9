"""The enumerations of the package are those of the headers."""

from __future__ import annotations

from pathlib import Path

import build_ffi
from nervix_ffi import enums


def test_the_enumerations_are_current() -> None:
    assert build_ffi.enums_text() == Path(enums.__file__).read_text(encoding="utf-8"), (
        "run python build_ffi.py --enums"
    )


def test_a_value_that_a_newer_library_adds_stays_a_number() -> None:
    assert enums.enum_or_int(enums.Type, 1) is enums.Type.U8
    assert enums.enum_or_int(enums.Type, 200) == 200
