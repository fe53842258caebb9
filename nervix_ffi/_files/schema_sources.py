"""Deriving the fields of a schema from a model or a table."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from nervix_ffi._data.arrow import ArrowSchemaExporter, import_pyarrow, is_arrow
from nervix_ffi._data.models import Hint, computed_hints, model_hints, omissible_keys
from nervix_ffi._data.pandas import frame_schema, is_frame
from nervix_ffi._data.schema import Field, Schema
from nervix_ffi._files.draft import field_name
from nervix_ffi.errors import InvalidArgumentError

_TYPE_NAMES = {
    bool: "BOOL",
    int: "I64",
    float: "F64",
    str: "STRING",
    bytes: "BYTES",
    datetime: "DATETIME",
    timedelta: "DURATION",
}


def derive_fields(source: Any) -> tuple[Field, ...]:
    """Return the fields for a model class or a table, named as ``load`` matches them."""
    source_fields = (
        _model_fields(source) if isinstance(source, type) else _table_schema(source).fields
    )
    fields: dict[str, Field] = {}
    for field in source_fields:
        name = field_name(field.name)
        if name in fields:
            raise InvalidArgumentError(f"several columns would become field {name}; rename them")
        fields[name] = field._replace(name=name)
    return tuple(fields.values())


def _table_schema(source: Any) -> Schema:
    if is_frame(source):
        return Schema(frame_schema(source))
    if hasattr(type(source), "collect_schema"):  # polars, eager or lazy.
        source = source.lazy().clear().collect()
    if isinstance(getattr(source, "schema", None), (Schema, ArrowSchemaExporter)):
        return Schema(source.schema)
    if is_arrow(source):
        return Schema(import_pyarrow().table(source).schema)
    raise TypeError(
        "expected a model class, a table, a string such as 'item STRING, cents I64' or an Arrow "
        f"schema, not {type(source).__name__}"
    )


def _model_fields(model: type) -> tuple[Field, ...]:
    fields = []
    hints, omissible = (model_hints(model) | computed_hints(model)), omissible_keys(model)
    for name, hint in hints.items():
        try:
            (field,) = Schema(f"value {_type_name(hint)}").fields
        except ValueError as error:
            raise InvalidArgumentError(f"{model.__name__}.{name}: {error}") from None
        nullable = field.nullable or hint.nullable or name in omissible
        fields.append(Field(name, field.levels, nullable, _is_sensitive(hint)))
    return tuple(fields)


def _is_sensitive(hint: Hint) -> bool:
    return hint.sensitive or (hint.element is not None and _is_sensitive(hint.element))


def _type_name(hint: Hint) -> str:
    if hint.type_name:
        return hint.type_name
    if hint.element is not None and not hint.element.nullable:
        return f"VEC<{_type_name(hint.element)}>"
    if hint.kind not in tuple(_TYPE_NAMES):
        raise ValueError('no field type matches; name one, as in Annotated[Decimal, "STRING"]')
    return _TYPE_NAMES[hint.kind]
