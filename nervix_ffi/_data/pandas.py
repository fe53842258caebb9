"""Reading a pandas DataFrame without the coercions that pyarrow applies to object columns."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi._data.validation import validate_column
from nervix_ffi.errors import DataError

#: pyarrow converts an object column exactly if all its values have one of these types.
_EXACT_TYPES = {bool, int, float, str, bytes, date, timedelta, Decimal}


def is_frame(data: object) -> bool:
    return hasattr(type(data), "iloc") and hasattr(type(data), "columns")


def frame_schema(frame: Any) -> Any:
    pyarrow = import_pyarrow()
    fields = []
    for name, column in _with_index_columns(frame).items():
        try:
            fields.append((str(name), pyarrow.array(column, from_pandas=True).type))
        except (ValueError, TypeError, OverflowError, pyarrow.ArrowException):
            raise DataError("the values have no common type", column=str(name)) from None
    return pyarrow.schema(fields)


def _with_index_columns(frame: Any) -> Any:
    if levels := [name for name in frame.index.names if name and name not in frame.columns]:
        frame = frame.reset_index(levels)
    if frame.columns.has_duplicates:
        name = str(frame.columns[frame.columns.duplicated()][0])
        raise DataError("several columns have this name; rename or remove all but one", column=name)
    return frame


def unwrap_frame(data: Any) -> Any:
    """Return a DataFrame as a pyarrow table or an iterator of dicts, and other data unchanged.

    Named index levels become columns. As everywhere in pandas, NaN is a missing value.
    """
    if not is_frame(data):
        return data
    data = _with_index_columns(data)
    pyarrow = import_pyarrow()
    if all(_converts_exactly(column) for _, column in data.items()):
        # pyarrow's errors quote the value and lack the row.
        with suppress(ValueError, TypeError, OverflowError, pyarrow.ArrowException):
            return pyarrow.Table.from_pandas(data, preserve_index=False)
    for name, column in data.items():
        if getattr(column.dtype, "storage", None) == "pyarrow":  # pandas trusts its offsets.
            validate_column(column.array.__arrow_array__(), str(name))
    return _iter_rows(data)


def _converts_exactly(column: Any) -> bool:
    if column.dtype != object:
        return True
    kinds = set(map(type, column.dropna().to_numpy()))
    return len(kinds) <= 1 and kinds <= _EXACT_TYPES


def _iter_rows(frame: Any) -> Iterator[dict[str, Any]]:
    names = list(frame.columns)
    for cells in zip(*(zip(column, column.isna()) for _, column in frame.items())):
        yield {name: None if missing else value for name, (value, missing) in zip(names, cells)}
