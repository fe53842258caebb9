"""Hypothesis strategies for schemas and rows, independent of the package.

Values are compared in canonical form: DATETIME as nanoseconds, floats as their bits, and everything
else as int, str, bytes, bool, list or None.
"""

from __future__ import annotations

import math
import struct
from itertools import accumulate
from typing import Any, NamedTuple

import pyarrow as pa
from hypothesis import strategies as st

from nervix_ffi import Timestamp

INTEGERS = {
    name: (bits, name[0] == "I")
    for name, bits in (
        ("U8", 8),
        ("I8", 8),
        ("U16", 16),
        ("I16", 16),
        ("U32", 32),
        ("I32", 32),
        ("U64", 64),
        ("I64", 64),
    )
}
SCALARS = [*INTEGERS, "F32", "F64", "BOOL", "STRING", "BYTES", "DATETIME"]

ARROW = {
    **{
        name: getattr(pa, ("int" if signed else "uint") + str(bits))()
        for name, (bits, signed) in INTEGERS.items()
    },
    "F32": pa.float32(),
    "F64": pa.float64(),
    "BOOL": pa.bool_(),
    "STRING": pa.string(),
    "BYTES": pa.binary(),
    "DATETIME": pa.timestamp("ns", tz="+00:00"),
}


class Kind(NamedTuple):
    """A type: a scalar's name; or VEC or ARRAY with an element, and a length for ARRAY."""

    name: str
    element: Kind | None = None
    length: int = 0

    def plexus(self) -> str:
        """Return the type in Plexus syntax."""
        if self.element is None:
            return self.name
        return (
            f"VEC<{self.element.plexus()}>"
            if self.name == "VEC"
            else f"ARRAY<{self.element.plexus()}, {self.length}>"
        )

    def arrow(self) -> pa.DataType:
        """Return the expected Arrow type."""
        if self.element is None:
            return ARROW[self.name]
        child = pa.field("item", self.element.arrow(), nullable=False)
        return pa.list_(child) if self.name == "VEC" else pa.list_(child, self.length)


class Field(NamedTuple):
    name: str
    kind: Kind
    nullable: bool
    sensitive: bool

    def plexus(self) -> str:
        flags = " OPTIONAL" * self.nullable + " SENSITIVE" * self.sensitive
        return f"{self.name} {self.kind.plexus()}{flags}"


class Case(NamedTuple):
    """A schema, its key field names (if branched) and rows. The first field, `id`, is the row
    index.
    """

    fields: list[Field]
    key: list[str]
    rows: list[dict[str, Any]]


kinds = st.recursive(
    st.sampled_from(SCALARS).map(Kind),
    lambda inner: st.one_of(
        inner.map(lambda kind: Kind("VEC", kind)),
        st.tuples(inner, st.integers(1, 3)).map(lambda p: Kind("ARRAY", p[0], p[1])),
    ),
    max_leaves=4,
)


def extremes(low: int, high: int) -> st.SearchStrategy[int]:
    return st.one_of(
        st.sampled_from(sorted({low, low + 1, min(0, high), high - 1, high})),
        st.integers(low, high),
    )


SINGLE_BITS = [
    0x0,
    0x80000000,
    0x1,
    0x7F7FFFFF,
    0x7F800000,
    0xFF800000,
    0x7FC00001,
    0x7FA00001,
    0xFFFFFFFF,
]
DOUBLE_BITS = [
    0x0,
    1 << 63,
    1,
    0x7FEF << 48,
    0x7FF0 << 48,
    0xFFF0 << 48,
    (0x7FF8 << 48) | 0x123,
    (0x7FF4 << 48) | 1,
]


def values(kind: Kind) -> st.SearchStrategy[Any]:
    """Canonical values of a type."""
    if kind.element is not None:
        low, high = (0, 4) if kind.name == "VEC" else (kind.length, kind.length)
        return st.lists(values(kind.element), min_size=low, max_size=high)
    if kind.name in INTEGERS:
        bits, signed = INTEGERS[kind.name]
        return (
            extremes(-(1 << bits - 1), (1 << bits - 1) - 1)
            if signed
            else extremes(0, (1 << bits) - 1)
        )
    if kind.name == "F32":
        return st.one_of(st.sampled_from(SINGLE_BITS), st.integers(0, (1 << 32) - 1))
    if kind.name == "F64":
        return st.one_of(st.sampled_from(DOUBLE_BITS), st.integers(0, (1 << 64) - 1))
    if kind.name == "BOOL":
        return st.booleans()
    if kind.name == "STRING":
        return st.one_of(st.sampled_from(["", "\0", "a\0b", "héllo 世界 🚀"]), st.text(max_size=12))
    if kind.name == "BYTES":
        return st.one_of(st.sampled_from([b"", b"\0", b"\xff\xfe\x80"]), st.binary(max_size=12))
    assert kind.name == "DATETIME"
    return extremes(-(1 << 63), (1 << 63) - 1)


@st.composite
def cases(draw: st.DrawFn) -> Case:
    """Draw up to six fields besides `id`, up to two scalar key fields, and one to eight rows."""
    fields = [Field("id", Kind("U32"), False, False)]
    for index in range(draw(st.integers(0, 6))):
        fields.append(
            Field(
                f"f{index}",
                draw(kinds),
                draw(st.booleans()),
                draw(st.sampled_from([False, False, False, True])),
            )
        )
    scalars = [field.name for field in fields[1:] if field.kind.element is None]
    key = draw(st.lists(st.sampled_from(scalars), max_size=2, unique=True)) if scalars else []
    rows = []
    for index in range(draw(st.integers(1, 8))):
        row: dict[str, Any] = {"id": index}
        for field in fields[1:]:
            value = values(field.kind)
            row[field.name] = draw(st.one_of(st.none(), value) if field.nullable else value)
        rows.append(row)
    return Case(fields, key, rows)


def to_arrow(kind: Kind, values: list[Any]) -> pa.Array:
    """Build an array of canonical values, keeping every bit of a float."""
    if kind.element is None:
        storage = {"F32": "U32", "F64": "U64", "DATETIME": "I64"}.get(kind.name, kind.name)
        return pa.array(values, ARROW[storage]).view(kind.arrow())
    lists = [_zero(kind) if value is None else value for value in values]
    elements = to_arrow(kind.element, [element for each in lists for element in each])
    mask = pa.array([value is None for value in values], pa.bool_())
    if kind.name == "ARRAY":
        return pa.FixedSizeListArray.from_arrays(elements, type=kind.arrow(), mask=mask)
    offsets = pa.array([0, *accumulate(map(len, lists))], pa.int32())
    return pa.ListArray.from_arrays(offsets, elements, type=kind.arrow(), mask=mask)


def _zero(kind: Kind) -> Any:
    """Return the value that pads a null list."""
    if kind.element is not None:
        return [_zero(kind.element)] * kind.length
    return {"BOOL": False, "STRING": "", "BYTES": b""}.get(kind.name, 0)


def to_table(fields: list[Field], rows: list[dict[str, Any]]) -> pa.Table:
    """Build a table of canonical rows."""
    return pa.table(
        {
            field.name: to_arrow(field.kind, [row.get(field.name) for row in rows])
            for field in fields
        }
    )


def from_python(kind: Kind, value: Any) -> Any:
    """Canonicalise a value from the package. NaN payloads are lost, so every NaN becomes "nan"."""
    if value is None:
        return None
    if kind.element is not None:
        assert isinstance(value, list)
        return [from_python(kind.element, element) for element in value]
    if kind.name in ("F32", "F64"):
        assert isinstance(value, float)
        if math.isnan(value):
            return "nan"
        code = (">f", ">d")[kind.name == "F64"]
        return int.from_bytes(struct.pack(code, value), "big")
    wanted = {"BOOL": bool, "STRING": str, "BYTES": bytes, "DATETIME": Timestamp}.get(
        kind.name, int
    )
    assert type(value) is wanted, f"{kind.name} came as {type(value).__name__}"
    return value


def without_payload(kind: Kind, value: Any) -> Any:
    """Replace every NaN with "nan", for comparison with `from_python`."""
    if value is None:
        return None
    if kind.element is not None:
        return [without_payload(kind.element, element) for element in value]
    if kind.name == "F32" and value & 0x7FFFFFFF > 0x7F800000:
        return "nan"
    if kind.name == "F64" and value & ((1 << 63) - 1) > 0x7FF0 << 48:
        return "nan"
    return value


def from_arrow(kind: Kind, array: pa.Array) -> list[Any]:
    """Canonicalise the values of an Arrow array."""
    if kind.element is not None:
        inner = from_arrow(kind.element, array.values)
        if kind.name == "VEC":
            spans = [
                (array.offsets[i].as_py(), array.offsets[i + 1].as_py()) for i in range(len(array))
            ]
        else:
            start = array.offset
            spans = [
                ((start + i) * kind.length, (start + i + 1) * kind.length)
                for i in range(len(array))
            ]
        return [inner[a:b] if array[i].is_valid else None for i, (a, b) in enumerate(spans)]
    if kind.name in ("F32", "F64"):
        array = array.view(pa.uint32() if kind.name == "F32" else pa.uint64())
    elif kind.name == "DATETIME":
        array = array.view(pa.int64())
    return list(array.to_pylist())
