"""Reading the rows of a DB-API cursor (PEP 249)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

from nervix_ffi._data.models import as_dict
from nervix_ffi.errors import DataError, InvalidArgumentError

FETCH_ROWS = 1000


def is_cursor(source: object) -> bool:
    """Return whether ``read_cursor`` accepts the source."""
    return callable(getattr(source, "fetchmany", None)) and hasattr(source, "description")


def read_cursor(cursor: Any) -> Iterator[object]:
    """Yield the remaining rows, with the names from the cursor's description."""
    rows = cursor.fetchmany(FETCH_ROWS)  # A server-side cursor has no description until then.
    if cursor.description is None:
        raise InvalidArgumentError("the cursor has no result; execute a query first")
    names = [column[0] for column in cursor.description]
    for name, count in Counter(names).items():
        if count > 1:
            raise DataError("several columns have this name; rename them with AS", column=name)
    while rows:
        for row in rows:
            is_named = not isinstance(row, (tuple, list)) and as_dict(row) is not None
            yield row if is_named else dict(zip(names, row, strict=True))
        rows = cursor.fetchmany(FETCH_ROWS)
