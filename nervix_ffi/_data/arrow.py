"""Arrow data of any library, in and out, by the Arrow PyCapsule protocol. Only ``to_arrow`` and ``to_pandas`` need pyarrow."""

from __future__ import annotations

import ctypes
from typing import TYPE_CHECKING, Any, Protocol, TypeGuard, runtime_checkable

from nervix_ffi._native.library import ffi, lib
from nervix_ffi._native.marshal import check

if TYPE_CHECKING:
    import pandas
    import polars
    import pyarrow

    from nervix_ffi._ffi import CData


@runtime_checkable
class ArrowSchemaExporter(Protocol):
    """An Arrow schema of any library."""

    def __arrow_c_schema__(self) -> object: ...


@runtime_checkable
class ArrowArrayExporter(Protocol):
    """An Arrow batch of any library."""

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]: ...


@runtime_checkable
class ArrowStreamExporter(Protocol):
    """An Arrow table or stream of any library."""

    def __arrow_c_stream__(self, requested_schema: object = None) -> object: ...


def is_arrow(data: object) -> TypeGuard[ArrowArrayExporter | ArrowStreamExporter]:
    """Whether it is an Arrow batch, table or stream. Much quicker than ``isinstance``, which looks at every member."""
    return hasattr(data, "__arrow_c_stream__") or hasattr(data, "__arrow_c_array__")


_get_pointer = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object, ctypes.c_char_p)(
    ("PyCapsule_GetPointer", ctypes.pythonapi)
)
_new_capsule = ctypes.PYFUNCTYPE(
    ctypes.py_object, ctypes.c_void_p, ctypes.c_char_p, ctypes.c_void_p
)(("PyCapsule_New", ctypes.pythonapi))


def _address(pointer: CData) -> int:
    return int(ffi.cast("uintptr_t", pointer))


# The name and the destructor of each kind of capsule. A capsule does not copy its name, so the names live as long as the process.
_SCHEMA = ctypes.c_char_p(b"arrow_schema"), _address(lib.nervix_arrow_schema_destructor())
_ARRAY = ctypes.c_char_p(b"arrow_array"), _address(lib.nervix_arrow_array_destructor())


def import_pyarrow() -> Any:
    """The module pyarrow. Raises ImportError that says how to install it."""
    try:
        import pyarrow
    except ImportError as missing:
        raise ImportError("this needs pyarrow; install it with `pip install pyarrow`") from missing
    return pyarrow


class Table:
    """Rows that other libraries can read: they take the object itself, as in ``polars.DataFrame(rows)``."""

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        """Schema and array as PyCapsules, for any consumer of the Arrow PyCapsule protocol."""
        raise NotImplementedError

    def to_arrow(self) -> pyarrow.RecordBatch:
        """The rows as a pyarrow.RecordBatch. A withheld column has nulls, and ``nervix.redacted`` in the metadata of its field."""
        return import_pyarrow().record_batch(self)

    def to_pandas(self) -> pandas.DataFrame:
        """The rows as a pandas DataFrame. Needs pyarrow. Integers with nulls have a nullable type of pandas, such as Int64."""
        return to_dataframe(self.to_arrow())

    def to_polars(self) -> polars.DataFrame:
        """The rows as a polars DataFrame."""
        import polars

        return polars.DataFrame(self)


class Exported(Table):
    """A batch of the library that other libraries read."""

    def __init__(self, batch: CData) -> None:
        self._batch = batch

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        return capsules(self._batch)


def capsules(batch: CData) -> tuple[object, object]:
    """Schema and array of a batch of the library, as capsules that release what nobody took."""
    schema = ffi.gc(lib.nervix_arrow_schema_new(), lib.nervix_arrow_schema_free)
    array = ffi.gc(lib.nervix_arrow_array_new(), lib.nervix_arrow_array_free)
    check(lib.nxx_batch_arrow(batch, schema, array))
    return _capsule(schema, _SCHEMA), _capsule(array, _ARRAY)


def _capsule(pointer: CData, kind: tuple[ctypes.c_char_p, int]) -> object:
    capsule = _new_capsule(_address(pointer), *kind)
    ffi.gc(pointer, None)  # The capsule owns it now.
    return capsule


def schema_pointer(capsule: object) -> CData:
    """The schema in a capsule, which must live as long as the schema is read."""
    return ffi.cast("struct ArrowSchema *", _get_pointer(capsule, b"arrow_schema"))


def to_dataframe(table: Any) -> pandas.DataFrame:
    """The DataFrame of a pyarrow table or batch. By itself, pyarrow makes floats of integers with nulls, and changes large ones."""
    import pandas

    frame = table.to_pandas()
    for name, column in zip(table.schema.names, table.columns, strict=True):
        if column.null_count and import_pyarrow().types.is_integer(column.type):
            nullable = pandas.api.types.pandas_dtype(
                str(column.type).replace("u", "U").replace("i", "I")
            )
            frame[name] = column.to_pandas(types_mapper={column.type: nullable}.get)
    return frame


def stream_of(data: ArrowArrayExporter | ArrowStreamExporter) -> tuple[CData, object]:
    """All rows of the data as a stream for the library, and what must live until the library has consumed it."""
    # Of objects with both methods, only a RecordBatch is surely one array. In pyarrow, its stream is much slower.
    is_batch = type(data).__name__ == "RecordBatch"
    if hasattr(data, "__arrow_c_array__") and (is_batch or not hasattr(data, "__arrow_c_stream__")):
        pair = data.__arrow_c_array__()
        array = ffi.cast("struct ArrowArray *", _get_pointer(pair[1], b"arrow_array"))
        stream = ffi.new("struct ArrowArrayStream *")
        table = ffi.new("struct nervix_arrow_table *", [schema_pointer(pair[0]), array])
        lib.nervix_arrow_stream(stream, table)
        return stream, (pair, table)
    capsule = data.__arrow_c_stream__()
    return ffi.cast(
        "struct ArrowArrayStream *", _get_pointer(capsule, b"arrow_array_stream")
    ), capsule
