"""Cutting Ray's blocks into slices, and saving the rows that were not completed."""

from __future__ import annotations

import hashlib
import os
import uuid
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import numpy
import pyarrow
import pyarrow.fs
import pyarrow.parquet
from ray.data.block import BlockAccessor

from nervix_ffi import DataError, InvalidArgumentError

STATUSES = ("not_admitted", "failed", "unknown")

_FIXED_TENSORS = ("ray.data.arrow_tensor", "ray.data.arrow_tensor_v2", "arrow.fixed_shape_tensor")
_RAGGED_TENSOR = "ray.data.arrow_variable_shaped_tensor"


def iter_slices(blocks: Iterable[Any], slice_bytes: int) -> Iterator[pyarrow.Table]:
    """Yield contiguous tables of about `slice_bytes`. Equal blocks give equal slices."""
    for block in blocks:
        table = BlockAccessor.for_block(block).to_arrow()
        _validate(table)
        table = _unpack_tensors(table)
        rows = max(1, len(table) * slice_bytes // max(1, table.nbytes))
        for first in range(0, len(table), rows):
            yield table.slice(first, rows).combine_chunks()


def hash_slice(table: pyarrow.Table) -> bytes:
    """Return a digest that differs if the rows or their order differ."""
    stream = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(stream, table.schema.remove_metadata()) as writer:
        writer.write_table(table)
    return hashlib.sha256(stream.getvalue()).digest()


def _validate(table: pyarrow.Table) -> None:
    """Refuse damaged offsets, through which slicing would copy unrelated memory."""
    for name, column in zip(table.schema.names, table.columns):
        try:
            column.validate(full=True)
        except pyarrow.ArrowException:  # Its message may quote a value.
            reason = "the Arrow array is malformed or contains invalid UTF-8"
            raise DataError(reason, column=name) from None


def _unpack_tensors(table: pyarrow.Table) -> pyarrow.Table:
    """Replace tensor columns, whose storage is flat, with nested lists."""
    for index, field in enumerate(table.schema):
        if getattr(field.type, "extension_name", "") in (*_FIXED_TENSORS, _RAGGED_TENSOR):
            order = list(getattr(field.type, "permutation", None) or ())
            if order != sorted(order):
                raise DataError("the tensors are permuted; transpose them", column=field.name)
            chunks = [_nest(chunk) for chunk in table.column(index).chunks if len(chunk)]
            if chunks:
                table = table.set_column(index, field.name, pyarrow.chunked_array(chunks))
    return table


def _nest(tensors: pyarrow.ExtensionArray) -> pyarrow.Array:
    storage = tensors.storage
    is_null = storage.is_null().to_numpy(zero_copy_only=False)
    present = storage.drop_null()
    if tensors.type.extension_name == _RAGGED_TENSOR:
        values = present.field("data").flatten()
        lengths = present.field("shape").flatten().to_numpy().reshape(-1, tensors.type.ndim)
    else:
        values = present.flatten()
        lengths = numpy.tile(numpy.array(tensors.type.shape, "int64"), (len(present), 1))
    is_rays = tensors.type.extension_name.startswith("ray.")
    if is_rays and pyarrow.types.is_fixed_size_binary(values.type):  # numpy's padded UTF-32.
        texts = [cell.decode("utf-32-le").rstrip("\0") for cell in values.to_pylist()]
        values = pyarrow.array(texts, pyarrow.large_string())
    shapes = numpy.zeros((len(storage), lengths.shape[1]), "int64")
    shapes[~is_null] = lengths
    for depth in reversed(range(shapes.shape[1])):
        sizes = numpy.repeat(shapes[:, depth], shapes[:, :depth].prod(axis=1))
        offsets = numpy.concatenate([[0], sizes.cumsum()])
        mask = None if depth else pyarrow.array(is_null)
        values = pyarrow.LargeListArray.from_arrays(offsets, values, mask=mask)
    return values


class RowStore:
    """A folder or URL with a subfolder of Parquet files for each status."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        name = os.fspath(path)
        location = name if "://" in name else os.path.abspath(name)
        self._filesystem, self._root = pyarrow.fs.FileSystem.from_uri(location)
        #: The location for messages. A URL's credentials and options are left out.
        self.path = f"{name.partition('://')[0]}://{self._root}" if "://" in name else location

    def check_empty(self) -> None:
        """Refuse a location with files, whose rows would be taken for those of this write."""
        selector = pyarrow.fs.FileSelector(self._root, allow_not_found=True, recursive=True)
        if any(entry.is_file for entry in self._filesystem.get_file_info(selector)):
            raise InvalidArgumentError(
                f"unprocessed_path {self.path} already has files; use a new folder for each write"
            )

    def check_writable(self) -> None:
        """Create the folders, and write and delete a file in each. Raises OSError."""
        for status in STATUSES:
            self._filesystem.create_dir(f"{self._root}/{status}")
            probe = f"{self._root}/{status}/.probe-{uuid.uuid4().hex}"
            self._filesystem.open_output_stream(probe).close()
            self._filesystem.delete_file(probe)

    def save(self, status: str, name: str, table: pyarrow.Table) -> str:
        """Write a file, and return its path. Readers skip what a killed task leaves behind."""
        file = f"{status}/{name}.parquet"
        hidden = f"{self._root}/{status}/.{name}.part"
        pyarrow.parquet.write_table(table, hidden, filesystem=self._filesystem)
        self._filesystem.move(hidden, f"{self._root}/{file}")
        return f"{self.path}/{file}"

    def remove(self, name: str) -> None:
        for status in STATUSES:
            with suppress(FileNotFoundError):
                self._filesystem.delete_file(f"{self._root}/{status}/{name}.parquet")
