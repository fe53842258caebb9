"""Build arbitrary frames for injection, using the builders that flatc generates.

A table or union member is written as `(name, {field: value})`, and a vector as a list.
"""

from __future__ import annotations

import base64
from typing import Any

import flatbuffers  # type: ignore[import-untyped]

from tests.conformance.wire import reader


def _camel(name: str) -> str:
    return "".join(part.capitalize() for part in name.split("_"))


def _function(name: str) -> Any:
    return reader.get_class(name)


def _tag(union: str, member: str) -> int:
    tag: int = getattr(reader.get_class(union), member)
    return tag


def build(
    builder: flatbuffers.Builder, value: tuple[str, dict[str, Any]], unions: dict[str, str]
) -> int:
    """Write a table recursively. `unions` gives the type of each union field."""
    name, fields = value
    offsets: dict[str, Any] = {}
    for field, content in fields.items():
        if isinstance(content, str):
            offsets[field] = builder.CreateString(content)
        elif isinstance(content, bytes):
            offsets[field] = builder.CreateByteVector(content)
        elif isinstance(content, tuple):
            offsets[field] = build(builder, content, unions)
        elif isinstance(content, list):
            items = [build(builder, item, unions) for item in content]
            builder.StartVector(4, len(items), 4)
            for item in reversed(items):
                builder.PrependUOffsetTRelative(item)
            offsets[field] = builder.EndVector()
        else:
            offsets[field] = content
    _function(f"{name}Start")(builder)
    for field, offset in offsets.items():
        union = unions.get(f"{name}.{field}")
        if union is not None:
            _function(f"{name}Add{_camel(field)}Type")(builder, _tag(union, fields[field][0]))
        _function(f"{name}Add{_camel(field)}")(builder, offset)
    end: int = _function(f"{name}End")(builder)
    return end


FIELDS = {
    "ServerMessage.body": "ServerBody",
    "Reply.body": "ReplyBody",
    "Cell.value": "CellValue",
    "CommandOutcome.disposition": "CommandDisposition",
    "LeadershipObserved.leadership": "Leadership",
    "SubscribeOutcome.disposition": "SubscribeDisposition",
    "FieldType.shape": "FieldTypeShape",
}


def server_frame(body: tuple[str, dict[str, Any]]) -> bytes:
    """Build a ServerMessage."""
    builder = flatbuffers.Builder(256)
    builder.Finish(build(builder, ("ServerMessage", {"body": body}), FIELDS), reader.identifier())
    return bytes(builder.Output())


def cell(kind: str, **fields: Any) -> tuple[str, dict[str, Any]]:
    """Describe a Cell, for example `cell("U32Cell", value=1)`."""
    return ("Cell", {"value": (kind, fields)})


def rows_frame(
    name: str,
    generation: int,
    rows: list[list[tuple[str, dict[str, Any]]]],
    key: list[tuple[str, dict[str, Any]]] | None = None,
) -> bytes:
    """Build a SubscriptionRows frame."""
    batch: dict[str, Any] = {"rows": [("Row", {"cells": cells}) for cells in rows]}
    if key is not None:
        batch["branch_key"] = ("BranchKey", {"cells": key})
    handle = ("SubscriptionHandle", {"name": name, "generation": generation})
    return server_frame(
        ("SubscriptionRows", {"subscription": handle, "batch": ("RowBatch", batch)})
    )


def encoded(frame: bytes) -> str:
    """Encode a frame for the control endpoint."""
    return base64.b64encode(frame).decode("ascii")
