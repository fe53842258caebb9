"""Calls into the core's conversion table. ``nervix_client_ext.h`` lists options and reports."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sized
from typing import TYPE_CHECKING, Any, TypeAlias

from nervix_ffi._data.arrow import ArrowArrayExporter, ArrowStreamExporter, export_stream
from nervix_ffi._data.validation import check_sizes
from nervix_ffi._native.library import CData, ffi, lib
from nervix_ffi._native.marshal import (
    BudgetError,
    call_for_text,
    call_with_outputs,
    check,
    read_text,
)
from nervix_ffi._native.owner import Owner
from nervix_ffi.errors import DataError, InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._data.schema import Schema

CoreOptions: TypeAlias = Mapping[str, Any]
Report: TypeAlias = dict[str, Any]


def convert_arrow(
    schema: Schema, data: ArrowArrayExporter | ArrowStreamExporter, options: CoreOptions
) -> CData:
    """Return a native batch of all rows."""
    pyarrow = sys.modules.get("pyarrow")
    if pyarrow is not None and isinstance(data, pyarrow.RecordBatchReader):
        # A stream whose columns do not fit is not read.
        convert_arrow(schema, pyarrow.Table.from_batches([], data.schema), options)
        try:
            data = data.read_all()
        except Exception as error:
            raise DataError(f"the stream cannot be read: {error}") from error
    check_sizes(data)
    batch = Owner("nx_batch", lib.nx_batch_release)
    stream, _owner = export_stream(data)
    try:
        check(lib.nxx_batch_from_stream(schema._native, stream, *_encode(options), batch.address))
    except DataError as error:
        is_about_types = error.row is None and not isinstance(error, BudgetError)
        if is_about_types and not options.get("cast") and isinstance(data, Sized):
            # The error may advise `cast`. A table can be read again, to see if that would work.
            try:
                convert_arrow(schema, data, {**options, "cast": True})
            except DataError as refusal:
                if refusal.row is not None:
                    raise refusal from None
        raise
    except InvalidArgumentError as error:  # The stream is consumed, malformed or unsupported.
        raise DataError(str(error)) from None
    return batch.pointer


def new_converter(schema: Schema, options: CoreOptions) -> CData:
    """Return a native converter for the keys and values of rows."""
    converter = Owner("nxx_converter", lib.nxx_converter_free)
    check(lib.nxx_converter_new(schema._native, *_encode(options), converter.address))
    return converter.pointer


def convert_text(
    schema: Schema, block: bytes | memoryview, options: CoreOptions
) -> tuple[CData, Report]:
    """Return a native batch of the complete rows in a block, and how much was consumed."""
    batch = Owner("nx_batch", lib.nx_batch_release)
    report = Owner("nxx_text", lib.nxx_text_free)
    # Released at once: CPython can crash collecting an exported memoryview in a traceback cycle.
    with ffi.from_buffer("uint8_t[]", block) as data:
        arguments = schema._native, data, len(block), *_encode(options)
        check(lib.nxx_batch_from_text(*arguments, batch.address, report.address))
    return batch.pointer, json.loads(read_text(report))


def infer_columns(block: bytes | memoryview, options: CoreOptions) -> Report:
    """Return the columns of the complete rows in a block, and how much was consumed."""
    with ffi.from_buffer("uint8_t[]", block) as data:
        text = call_for_text(lib.nxx_infer_columns, data, len(block), *_encode(options))
    return dict(json.loads(text))


def field_name(name: str) -> str:
    """Return the field name that a column of this name loads into."""
    name = name.encode(errors="replace").decode()
    return str(infer_columns(b"", {"header": [name]})["columns"][0]["field_name"])


def format_rows(data: ArrowArrayExporter | ArrowStreamExporter, options: CoreOptions) -> bytes:
    """Return rows as CSV without a header, or as JSON Lines."""
    text = Owner("nxx_text", lib.nxx_text_free)
    stream, _owner = export_stream(data)
    check(lib.nxx_text_from_stream(stream, *_encode(options), text.address))
    return bytes(call_with_outputs(lib.nxx_text_read, text.pointer, out="bytes")[0])


def relocate(error: DataError, file: str | None, row: int, line: int | None = None) -> DataError:
    """Restate an error in a part of a source, given the row and line at which that part starts."""
    return type(error)(
        error.reason,
        file=file,
        row=None if error.row is None else row + error.row,
        line=None if error.line is None or line is None else line + error.line,
        column=error.column,
    )


def _encode(options: CoreOptions) -> tuple[bytes, int]:
    data = json.dumps(options).encode() if options else b""
    return data, len(data)
