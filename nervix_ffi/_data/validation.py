"""Checking pyarrow data against its buffer sizes, which the Arrow C interface does not carry."""

from __future__ import annotations

from bisect import bisect_left
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi.errors import DataError

MALFORMED = "the Arrow array is malformed or contains invalid UTF-8"


def validate_columns(batch: Any, file: str | None, first_row: int) -> None:
    """Check every value of a record batch."""
    batch.validate()
    for name, column in zip(batch.schema.names, batch.columns):
        if not _is_valid(column):
            row = _find_invalid_row(column)
            row = None if row is None else first_row + row
            raise DataError(MALFORMED, file=file, row=row, column=name)


def _is_valid(data: Any, *, full: bool = True) -> bool:
    try:
        data.validate(full=full)
    except import_pyarrow().ArrowException:  # Its message may quote a value.
        return False
    return True


def _find_invalid_row(column: Any) -> int | None:
    """Return the first invalid row, unless the damage is in a part that all rows share."""
    if not _is_valid(column, full=False) or not _is_valid(column[:0]):
        return None
    row = bisect_left(range(len(column)), True, key=lambda row: not _is_valid(column[: row + 1]))
    return None if _is_valid(column[row : row + 1]) else row
