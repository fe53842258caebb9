"""Batches, which cross between the two libraries as Arrow IPC."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from nervix_ffi._adapter.routing import replacement
from nervix_ffi._data.schema import batch_schema, read_schema
from nervix_ffi._native.library import CData, bundled, official
from nervix_ffi._native.marshal import call_with_outputs, check
from nervix_ffi._native.owner import Owner
from nervix_ffi._results.submission import Grant
from nervix_ffi.errors import InvalidArgumentError

_bundled_schema = lru_cache(maxsize=64)(batch_schema)


def read_grant(producer: CData) -> Grant:
    """Return the credit and the limits of a native producer."""
    out = "uint32_t uint64_t uint32_t uint64_t"
    return Grant(*call_with_outputs(official.nx_producer_grant, producer, out=out))


def to_stream(producer: CData, batch: CData) -> Any:
    """Check a batch of the bundled library, and return its IPC stream and length."""
    # nx_producer_submit_ipc would leave these two checks to the server.
    expected = Owner("nx_schema", official.nx_schema_free)
    actual = Owner("nx_schema", bundled.nx_schema_free)
    check(official.nx_producer_schema(producer, expected.address))
    check(bundled.nx_batch_schema(batch, actual.address))
    if read_schema(actual.pointer, bundled).fields != read_schema(expected.pointer).fields:
        raise InvalidArgumentError("the batch has another schema; build it with producer.batch()")
    max_rows = read_grant(producer).max_batch_rows
    rows = bundled.nx_batch_row_count(batch)
    if rows > max_rows:
        raise InvalidArgumentError(
            f"the batch has {rows} rows, and the limit is {max_rows}; split it, or use load()"
        )
    return call_with_outputs(bundled.nx_batch_ipc, batch, out="uint8_t* size_t")


@replacement
def nx_delivery_batch(delivery: CData, out: CData) -> CData:
    batch = Owner("nx_batch", official.nx_batch_release)
    schema = Owner("nx_schema", official.nx_schema_free)
    # This also checks the stream against the consumer's schema and the delivery's row count.
    check(official.nx_delivery_batch(delivery, batch.address))
    check(official.nx_batch_schema(batch.pointer, schema.address))
    stream, length = call_with_outputs(official.nx_delivery_ipc, delivery, out="uint8_t* size_t")
    native = _bundled_schema(read_schema(schema.pointer))._native
    return bundled.nxx_batch_from_ipc(native, stream, length, out)
