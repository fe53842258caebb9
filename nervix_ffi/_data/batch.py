"""Batches: rows for an ingestor, and rows from an emitter."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sized
from contextlib import suppress
from typing import TYPE_CHECKING, Any, TypeAlias

from nervix_ffi._data import arrow
from nervix_ffi._data.arrow import ArrowArrayExporter, ArrowRows, ArrowStreamExporter
from nervix_ffi._data.column import Column, read_batch_column, to_dicts
from nervix_ffi._data.convert import convert_arrow
from nervix_ffi._data.html import rows_to_html
from nervix_ffi._data.model_reader import RowContainer, model_reader
from nervix_ffi._data.models import RowLike
from nervix_ffi._data.packer import RowPacker
from nervix_ffi._data.pandas import unwrap_frame
from nervix_ffi._data.schema import Schema, batch_schema
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.marshal import check, require
from nervix_ffi._native.owner import Owner, borrow
from nervix_ffi._util.pickling import COPY_ROWS, refuse_pickling
from nervix_ffi._util.text import printable_name
from nervix_ffi.errors import InvalidArgumentError, ProtocolError

if TYPE_CHECKING:
    import pyarrow


class Batch(ArrowRows, RowContainer):
    """An immutable, thread-safe batch of rows, from ``Producer.batch`` or ``Delivery.batch``.

    >>> producer = session.open_producer("till", "item STRING, cents I64")
    >>> batch = producer.batch([{"item": "lamp", "cents": 4200}])
    >>> batch.rows()
    [{'item': 'lamp', 'cents': 4200}]
    >>> batch.to_arrow().column_names
    ['item', 'cents']

    Arrow libraries accept a batch directly: ``polars.DataFrame(batch)``. ``len(batch)`` is the
    number of rows. See the guide "Sending rows".

    Attributes:
        schema: The fields of the rows.
    """

    def __init__(self, schema: Schema, pointer: CData) -> None:
        self.schema = schema
        self._pointer = pointer
        self._count = int(lib.nx_batch_row_count(pointer))

    def __reduce__(self) -> str:
        refuse_pickling("batch", COPY_ROWS)

    @staticmethod
    def from_data(schema: Schema, data: BatchData, *, cast: bool = False) -> Batch:
        """Build a batch without a producer.

        Args:
            schema: The fields of the batch.
            data: An Arrow table, a DataFrame, or a list of rows.
            cast: Convert columns of other types. A time without a zone is read as UTC.

        Returns:
            A batch that any producer with the same fields accepts.

        Raises:
            InvalidArgumentError: The data does not match ``schema``.
        """
        return to_batch(batch_schema(schema), data, cast)

    def __len__(self) -> int:
        return self._count

    def __repr__(self) -> str:
        return f"<Batch of {self._count} rows: {printable_name(', '.join(self.schema.names))}>"

    def _repr_html_(self) -> str:
        return rows_to_html(self)

    @property
    def ipc(self) -> memoryview:
        """A read-only, zero-copy view of the batch as an Arrow IPC stream."""
        pointer, length = ffi.new("const uint8_t **"), ffi.new("size_t *")
        check(lib.nx_batch_ipc(self._pointer, pointer, length))
        return borrow(pointer[0], length[0], self._pointer)

    def column(self, column: int | str) -> Column:
        """Return a copy of one column.

        Args:
            column: A field name or a zero-based index.

        Raises:
            InvalidArgumentError: There is no such column.
            UnsupportedError: This version cannot read the column's type.
        """
        index = self.schema.index(column)
        return read_batch_column(self._pointer, index, self.schema.fields[index], self._count)

    def _read_rows(self, model: Any, datetimes: bool) -> list[Any]:
        if model is not None:
            return model_reader(model, self.schema.fields, False).read(self)
        columns = [
            read_batch_column(self._pointer, index, field, self._count)
            for index, field in enumerate(self.schema.fields)
        ]
        return to_dicts(columns, self._count, datetimes)

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        require("nxx_batch_", "reading a batch as Arrow")
        return arrow.export_capsules(self._pointer)


#: The data for one batch: an Arrow table, a DataFrame, or a list of rows.
BatchData: TypeAlias = Batch | ArrowArrayExporter | ArrowStreamExporter | Iterable[RowLike]

#: An Arrow IPC stream of one record batch, which is sent unchanged.
IpcData: TypeAlias = bytes | bytearray | memoryview


def is_ipc(data: object) -> bool:
    """Return whether the data is raw bytes, including a ``pyarrow.Buffer``."""
    arrow_buffer = getattr(sys.modules.get("pyarrow"), "Buffer", bytes)
    return isinstance(data, (bytes, bytearray, memoryview, arrow_buffer))


def count_batch_rows(schema: Schema, data: Batch | IpcData) -> int:
    """Count the rows of a batch. A stream that does not match the schema has none."""
    if isinstance(data, Batch):
        return len(data)
    batch = Owner("nx_batch", lib.nx_batch_release)
    with ffi.from_buffer("uint8_t[]", data) as stream, suppress(ProtocolError):
        check(lib.nxx_batch_from_ipc(schema._native, stream, len(stream), batch.address))
    return int(lib.nx_batch_row_count(batch.pointer)) if batch else 0


def to_batch(schema: Schema, data: BatchData, cast: bool) -> Batch:
    """Convert Arrow data or dicts to a batch with the schema of an endpoint (B-13).

    Raises:
        DataError: A column or value does not fit.
        TypeError: ``data`` is neither Arrow data nor rows.
    """
    if isinstance(data, Batch):
        return data
    source = unwrap_frame(data)
    options = {"cast": True} if cast else {}
    if arrow.is_arrow(source):
        pointer = convert_arrow(schema, source, options)
    else:
        if (packer := schema._packers.get(bool(cast))) is None:
            packer = schema._packers[bool(cast)] = RowPacker(schema, options)
        pointer = packer.join(packer.pack_all(source))
    batch = Batch(schema, pointer)
    if not batch and not isinstance(data, Sized):
        raise InvalidArgumentError(
            "the data yielded no rows, perhaps because it was read before; "
            "pass an empty table or [] to send an empty batch"
        )
    return batch


def arrow_schema(schema: Schema) -> pyarrow.Schema:
    return to_batch(batch_schema(schema), [], cast=False).to_arrow().schema
