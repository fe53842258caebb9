"""Convert the JSON rows of the probes' scenarios to Arrow, without the package's help."""

from __future__ import annotations

import struct
from typing import Any

import pyarrow as pa

from tests.conformance.probes import golden
from tests.support.values import Field, Kind, to_table


def scenario_table(name: str, rows: list[dict[str, Any]]) -> pa.Table:
    """Return rows as a table for the relay of the scenario ``name``."""
    fields = [
        Field(field.name, _kind(field.type), field.nullable, field.sensitive)
        for field in golden.read_scenario(name).fields
    ]
    canonical = [
        {field.name: _canonical(field.kind, row.get(field.name)) for field in fields}
        for row in rows
    ]
    return to_table(fields, canonical)


def _kind(declared: golden.Type) -> Kind:
    if declared.element is None:
        return Kind(declared.name)
    name = "VEC" if declared.name == "LIST" else "ARRAY"
    return Kind(name, _kind(declared.element), declared.length)


def _canonical(kind: Kind, value: Any) -> Any:
    if value is None:
        return None
    if kind.element is not None:
        return [_canonical(kind.element, element) for element in value]
    if kind.name in ("F32", "F64"):
        code = ">f" if kind.name == "F32" else ">d"
        return int(value["bits"] if isinstance(value, dict) else struct.pack(code, value).hex(), 16)
    return bytes.fromhex(value["hex"]) if kind.name == "BYTES" else value
