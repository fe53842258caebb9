"""The exact spelling of fields and values in probe reports, shared with other hosts' probes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import pairwise

from nervix_ffi import Column, Field
from nervix_ffi.enums import CellState, Type

ABSENT: dict[int, str] = {CellState.NULL: "null", CellState.REDACTED: "redacted"}


def format_enum(member: object) -> str:
    return str(getattr(member, "name", member)).lower()


def format_field(field: Field, type_name: str) -> str:
    nullable = "nullable" if field.nullable else "required"
    return f"{field.name} {type_name} {nullable} {'sensitive' if field.sensitive else 'public'}"


def format_rows(columns: Iterable[Column]) -> list[str]:
    """Format each row as ``name=value`` pairs."""
    cells = [
        [f"{column.field.name}={cell}" for cell in _format_cells(column)] for column in columns
    ]
    return [" ".join(row) for row in zip(*cells)]


def _format_cells(column: Column) -> list[str]:
    cells = _format_scalars(column)
    for depth, level in reversed(list(enumerate(column.field.levels[:-1]))):
        fixed_offsets = range(0, len(cells) + 1, level.length or 1)
        offsets: Sequence[int] = column.offsets.get(depth, fixed_offsets)
        cells = [f"[{','.join(cells[start:end])}]" for start, end in pairwise(offsets)]
    return [ABSENT.get(state, cell) for state, cell in zip(column.states, cells)]


def _format_scalars(column: Column) -> list[str]:
    """Format the innermost level from its buffer, since a Python float can alter a NaN's bits."""
    kind = Type(column.field.levels[-1].type)
    values = column.values
    match kind:
        case Type.F32:
            return [f"f32:{bits:08x}" for bits in values.cast("B").cast("I")]
        case Type.F64:
            return [f"f64:{bits:016x}" for bits in values.cast("B").cast("Q")]
        case Type.BOOL:
            return ["bool:true" if value else "bool:false" for value in values]
        case Type.STRING | Type.BYTES:
            prefix = "str" if kind == Type.STRING else "bytes"
            offsets = column.offsets[len(column.field.levels) - 1]
            return [f"{prefix}:{values[start:end].hex()}" for start, end in pairwise(offsets)]
    return [f"{format_enum(kind)}:{value}" for value in values]
