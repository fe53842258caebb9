"""Arrow import and export through the PyCapsule protocol, which does not need pyarrow."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol, TypeGuard, runtime_checkable

from nervix_ffi._capi import capsule_address
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.marshal import check
from nervix_ffi._native.owner import new_arrow_capsules

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow


@runtime_checkable
class ArrowSchemaExporter(Protocol):
    """An object that exports an Arrow schema."""

    def __arrow_c_schema__(self) -> object: ...


@runtime_checkable
class ArrowArrayExporter(Protocol):
    """An object that exports an Arrow record batch."""

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]: ...


@runtime_checkable
class ArrowStreamExporter(Protocol):
    """An object that exports an Arrow stream, such as a table."""

    def __arrow_c_stream__(self, requested_schema: object = None) -> object: ...


def is_arrow(data: object) -> TypeGuard[ArrowArrayExporter | ArrowStreamExporter]:
    """Test for Arrow data. This is much faster than ``isinstance`` with a protocol."""
    return hasattr(data, "__arrow_c_stream__") or hasattr(data, "__arrow_c_array__")


def import_pyarrow() -> Any:
    """Import pyarrow, or raise ImportError with installation instructions."""
    try:
        import pyarrow
    except ImportError as error:
        raise ImportError("this needs pyarrow; install it with `pip install pyarrow`") from error
    return pyarrow


class ArrowRows:
    """Rows that Arrow libraries accept directly, as in ``polars.DataFrame(rows)``.

    This is the type of ``StatePage.batches``, and the base class of Batch and Delivery.

    >>> with session.open_producer("till") as till:
    ...     table = till.batch([{"item": "lamp", "cents": 4200}])
    >>> table.to_arrow().num_rows
    1
    """

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        """Export the schema and the array as PyCapsules."""
        raise NotImplementedError

    def to_arrow(self) -> pyarrow.RecordBatch:
        """Return the rows as a ``pyarrow.RecordBatch``.

        A redacted column contains nulls and has ``nervix.redacted`` in its field metadata.

        Raises:
            ImportError: pyarrow is not installed.
        """
        return import_pyarrow().record_batch(self)

    def to_pandas(self) -> pandas.DataFrame:
        """Return the rows as a pandas DataFrame.

        Integer columns with nulls get a nullable dtype, such as ``Int64``.

        Raises:
            ImportError: pandas or pyarrow is not installed.
        """
        return to_dataframe(self.to_arrow())

    def to_polars(self) -> polars.DataFrame:
        """Return the rows as a polars DataFrame.

        Raises:
            ImportError: polars is not installed.
        """
        import polars

        return polars.DataFrame(self)


class Exported(ArrowRows):
    """An Arrow exporter for a native batch."""

    def __init__(self, batch: CData) -> None:
        self._batch = batch

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        return export_capsules(self._batch)


def export_capsules(batch: CData) -> tuple[object, object]:
    """Export a native batch as schema and array capsules, which free any unconsumed data."""
    schema, array = new_arrow_capsules()
    array_pointer = ffi.cast("struct ArrowArray *", capsule_address(array, b"arrow_array"))
    check(lib.nxx_batch_arrow(batch, schema_pointer(schema), array_pointer))
    return schema, array


def schema_pointer(capsule: object) -> CData:
    """Borrow the schema in a capsule. The capsule must outlive the pointer."""
    return ffi.cast("struct ArrowSchema *", capsule_address(capsule, b"arrow_schema"))


def to_dataframe(table: Any) -> pandas.DataFrame:
    """Convert to pandas, avoiding pyarrow's lossy cast of nullable integers to floats."""
    import pandas

    frame = table.to_pandas()
    for name, column in zip(table.schema.names, table.columns, strict=True):
        if column.null_count and import_pyarrow().types.is_integer(column.type):
            dtype_name = str(column.type).replace("u", "U").replace("i", "I")
            nullable = pandas.api.types.pandas_dtype(dtype_name)
            frame[name] = column.to_pandas(types_mapper={column.type: nullable}.get)
    return frame


def export_stream(data: ArrowArrayExporter | ArrowStreamExporter) -> tuple[CData, object]:
    """Return an ArrowArrayStream, and an owner to keep alive until the stream is consumed."""
    # pyarrow exports an array much faster than a stream, but among objects that offer both, only a
    # RecordBatch is guaranteed to be a single array.
    is_batch = type(data).__name__ == "RecordBatch"
    if hasattr(data, "__arrow_c_array__") and (is_batch or not hasattr(data, "__arrow_c_stream__")):
        pair = data.__arrow_c_array__()
        array = ffi.cast("struct ArrowArray *", capsule_address(pair[1], b"arrow_array"))
        stream = ffi.new("struct ArrowArrayStream *")
        table = ffi.new("struct nervix_arrow_table *", [schema_pointer(pair[0]), array])
        lib.nervix_arrow_stream(stream, table)
        return stream, (pair, table)
    capsule = data.__arrow_c_stream__()
    address = capsule_address(capsule, b"arrow_array_stream")
    return ffi.cast("struct ArrowArrayStream *", address), capsule
