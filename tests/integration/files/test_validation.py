"""Damaged and hostile Arrow data is refused before any of it is sent."""

from __future__ import annotations

import struct
from pathlib import Path

import pyarrow as pa
import pytest

from nervix_ffi import DataError
from tests.integration.files.support import batches

pytestmark = pytest.mark.rule("B-13")


def damaged_file(offset: int) -> bytes:
    """Return an Arrow file of 20 one-byte values, in which row 10 starts at ``offset``."""
    table = pa.table({"n": [b"x"] * 20})
    sink = pa.BufferOutputStream()
    with pa.ipc.new_file(sink, table.schema) as writer:
        writer.write_table(table)
    content: bytes = sink.getvalue().to_pybytes()
    return content.replace(struct.pack("<3i", 9, 10, 11), struct.pack("<3i", 9, offset, 11))


@pytest.mark.parametrize(("offset", "row"), [(500, 9), (2**31 - 1, 9), (-1, 9), (15, 10)])
def test_wrong_offset_at_a_batch_boundary_sends_nothing(
    tmp_path: Path, offset: int, row: int
) -> None:
    path = tmp_path / "a.arrow"
    path.write_bytes(damaged_file(offset))
    with pytest.raises(DataError) as caught:
        next(batches(path, "n BYTES", max_rows=10))
    assert (caught.value.row, caught.value.column) == (row, "n")
