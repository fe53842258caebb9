"""Reading sources as ``Producer.load`` does, without a node."""

from __future__ import annotations

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from nervix_ffi import Batch, DataError, Schema
from nervix_ffi._data.schema import batch_schema
from nervix_ffi._load.batches import Splitter
from nervix_ffi._load.result import LoadRecord
from nervix_ffi.cli._inference import draft_schema


def batches(
    source: object,
    fields: str | Schema | None = None,
    *,
    skip: Any = (),
    max_rows: int = 65_536,
    max_bytes: int = 4 << 20,
    errors: list[DataError] | None = None,
    **options: Any,
) -> Iterator[Batch]:
    """Yield the batches that a load would send. Without fields, use the source's draft."""
    schema = batch_schema(fields or draft_schema([source], options))
    grant: Any = SimpleNamespace(max_batch_rows=max_rows, max_batch_bytes=max_bytes)
    record = LoadRecord(0, None, ())
    record.skip = skip
    for _, batch in Splitter(schema, grant, options, True, record, errors).split(source):
        assert 0 < len(batch) <= max_rows
        assert len(batch.ipc) <= max_bytes
        yield batch


def read(source: object, fields: str | Schema | None = None, **options: Any) -> list[Any]:
    """Return the rows that a load would send."""
    return [row for batch in batches(source, fields, **options) for row in batch.rows()]


def refusal(source: object, fields: str | Schema, **options: Any) -> DataError:
    """Return the error with which a load refuses the source."""
    with pytest.raises(DataError) as caught:
        read(source, fields, **options)
    return caught.value
