"""Checking pyarrow data against its buffer sizes, which the Arrow C interface does not carry.

The core derives those sizes from lengths and last offsets, and checks every access against them.
So whatever is exported needs ``check_sizes``. Whatever is split into several batches also needs
``validate_batches``, or the first of them could be sent before a later one reveals the damage.
"""

from __future__ import annotations

import sys
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import Any

from nervix_ffi._data.arrow import import_pyarrow
from nervix_ffi.errors import DataError

_MALFORMED = "the Arrow array is malformed or contains invalid UTF-8"
#: Smaller buffers are validated with every batch that uses them.
_SHARED_BYTES = 64 << 10


def check_sizes(data: Any) -> None:
    """Refuse a pyarrow table or array that is larger than its buffers. Reads no values."""
    pyarrow = sys.modules.get("pyarrow")
    if pyarrow is None:
        return
    is_table = isinstance(data, (pyarrow.RecordBatch, pyarrow.Table))
    is_array = isinstance(data, (pyarrow.Array, pyarrow.ChunkedArray))
    if (is_table or is_array) and not _is_valid(data, full=False):
        raise DataError(_MALFORMED, column=_find_oversized_column(data) if is_table else None)
    if isinstance(data, pyarrow.Table):  # Exporting slices each column wherever any chunk ends.
        for batch in data.to_batches():
            check_sizes(batch)


def validate_column(column: Any, name: str) -> None:
    """Check all values of a pyarrow array, before Python code reads them."""
    if not _is_valid(column):
        row = _find_invalid_row(column) if _is_valid(column, full=False) else None
        raise DataError(_MALFORMED, row=row, column=name)


def validate_batches(batches: Iterable[Any], file: str | None, first_row: int) -> Iterator[Any]:
    """Check all values of each record batch before yielding it."""
    validated: dict[int, Any] = {}
    for batch in batches:
        if not _is_valid(batch, full=False):
            raise DataError(_MALFORMED, file=file, column=_find_oversized_column(batch))
        previous = validated
        validated = {}
        for index, column in enumerate(batch.columns):
            try:
                buffers = _large_child_buffers(column)
            except RecursionError:
                name = batch.field(index).name
                raise DataError("the type is nested too deeply", file=file, column=name) from None
            validated |= buffers
            # pyarrow would validate a shared dictionary once per batch, in quadratic time.
            if not previous.keys().isdisjoint(buffers):
                continue
            if not _is_valid(column):
                row = _find_invalid_row(column)
                row = None if row is None else first_row + row
                raise DataError(_MALFORMED, file=file, row=row, column=batch.field(index).name)
            if _is_misaligned(column):  # The core would copy it again for every slice.
                aligned = import_pyarrow().concat_arrays([column])
                batch = batch.set_column(index, batch.field(index), aligned)
        first_row += len(batch)
        yield batch


def empty_batch(schema: Any, file: str) -> Any:
    """Return a record batch that has the columns of a file's schema and no rows."""
    pyarrow = import_pyarrow()
    for field in schema:
        if _has_union(field.type):  # pyarrow.nulls crashes on one without members.
            raise DataError("union types are not supported", file=file, column=field.name)
    columns = [pyarrow.nulls(0, field.type) for field in schema]
    return pyarrow.RecordBatch.from_arrays(columns, schema=schema)


def child_arrays(array: Any) -> list[Any]:
    """Return the arrays that hold the values of a nested or encoded array."""
    pyarrow = import_pyarrow()
    if isinstance(array, pyarrow.ExtensionArray):
        return child_arrays(array.storage)
    if isinstance(array, pyarrow.DictionaryArray):
        return [array.dictionary]
    if isinstance(array, (pyarrow.StructArray, pyarrow.UnionArray)):
        return [array.field(index) for index in range(array.type.num_fields)]
    return [array.values] if array.type.num_fields else []


def _large_child_buffers(array: Any) -> dict[int, Any]:
    """Return buffers by address. Holding them keeps the addresses from being reused."""
    found: dict[int, Any] = {}
    for child in child_arrays(array):
        found |= _large_child_buffers(child)
        for buffer in child.buffers():
            if buffer is not None and buffer.size >= _SHARED_BYTES:
                found[buffer.address] = buffer
    return found


def _is_misaligned(column: Any) -> bool:
    """Return whether there are 16-byte values, which Arrow files align to only 8 bytes."""
    kind = str(column.type)
    if "decimal" not in kind and "_view" not in kind:
        return False
    return any(buffer is not None and buffer.address % 16 for buffer in column.buffers())


def _has_union(kind: Any) -> bool:
    types = import_pyarrow().types
    kind = getattr(kind, "storage_type", kind)
    if types.is_dictionary(kind):
        return _has_union(kind.value_type)
    children = (kind.field(index).type for index in range(kind.num_fields))
    return types.is_union(kind) or any(map(_has_union, children))


def _is_valid(data: Any, *, full: bool = True) -> bool:
    try:
        data.validate(full=full)
    except import_pyarrow().ArrowException:  # Its message may quote a value.
        return False
    return True


def _find_oversized_column(table: Any) -> str | None:
    for index, name in enumerate(table.schema.names):
        if not _is_valid(table.select([index]), full=False):
            return str(name)
    return None


def _find_invalid_row(column: Any) -> int | None:
    """Return the first invalid row, unless the damage is in a part that all rows share."""
    if not _is_valid(column[:0]):
        return None
    row = bisect_left(range(len(column)), True, key=lambda row: not _is_valid(column[: row + 1]))
    return None if _is_valid(column[row : row + 1]) else row
