"""Turning received rows into instances of a model (guide: "Typed rows")."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, TypeAlias, overload

from nervix_ffi._data.fields import Field, Level
from nervix_ffi._data.models import Hint, Model, is_pydantic, model_hints
from nervix_ffi._data.values import to_datetime
from nervix_ffi.enums import Type
from nervix_ffi.errors import DataError, TypeMismatchError

Converter: TypeAlias = Callable[[Any], Any] | None

#: The annotations that each field type can be read as. Integer types are read as ``int``.
_READ_AS: dict[Type | int, dict[type, Converter]] = {
    Type.BOOL: {bool: None},
    Type.F32: {float: None},
    Type.F64: {float: None},
    Type.STRING: {str: None, Decimal: Decimal},
    Type.BYTES: {bytes: None},
    Type.DATETIME: {datetime: to_datetime, int: None},
    Type.DURATION: {timedelta: lambda ns: timedelta(microseconds=ns // 1000), int: None},
}


class RowContainer:
    """The ``rows`` method of batches, deliveries and events."""

    @overload
    def rows(self, *, datetimes: bool = False) -> list[dict[str, Any]]: ...

    @overload
    def rows(self, model: type[Model]) -> list[Model]: ...

    def rows(self, model: type | None = None, *, datetimes: bool = False) -> list[Any]:
        """Return the rows as dicts or as instances of a model (guide: "Typed rows").

        Args:
            model: A dataclass, NamedTuple, TypedDict or pydantic model class.
            datetimes: In dicts, return DATETIME and DURATION as ``datetime`` and ``timedelta``,
                rounded down to microseconds, instead of integer nanoseconds.

        Returns:
            One item per row, with None for a null and REDACTED for a redacted value. An event
            other than Rows has no rows.

        Raises:
            TypeMismatchError: The model does not match the schema, or two fields share a name.
            DataError: The model's own validation refuses a value.
        """
        return self._read_rows(model, datetimes)

    def _read_rows(self, model: Any, datetimes: bool) -> list[Any]:
        return []


@lru_cache(maxsize=256)
def model_reader(
    model: Any, fields: tuple[Field, ...], redacted: bool
) -> Callable[[dict[str, Any]], Any]:
    """Check a model against a schema, and return a function from a plain row to an instance.

    Args:
        model: The model class.
        fields: The fields of the rows.
        redacted: Whether SENSITIVE fields hold REDACTED, as in a subscription.

    Raises:
        TypeMismatchError: The model cannot hold every row of the schema.
    """
    by_name = {field.name.lower(): field for field in fields}
    sources: dict[str, str] = {}
    converters: dict[str, Callable[[Any], Any]] = {}
    for name, hint in model_hints(model).items():
        field = by_name.get(name.lower())
        try:
            if field is None:
                raise TypeError(f"the schema has no such field ({', '.join(by_name)})")
            sources[name] = field.name
            if redacted and field.sensitive:
                if not hint.redactable:
                    raise TypeError("subscriptions redact this field; remove it or add | Redacted")
            elif field.nullable and not hint.nullable:
                raise TypeError("the field is OPTIONAL; add | None")
            elif converter := _find_converter(hint, field.levels):
                converters[name] = converter
        except TypeError as reason:
            error = TypeMismatchError(f"{model.__name__}.{name}: {reason}")
            error.field = name
            raise error from None
    construct = _find_constructor(model)

    def read(row: dict[str, Any]) -> Any:
        values = {name: row[source] for name, source in sources.items()}
        for name, convert in converters.items():
            try:
                if values[name] is not None:
                    values[name] = convert(values[name])
            except (ValueError, ArithmeticError):  # Its message would show the value.
                raise DataError(
                    f"{model.__name__} refuses the value", column=sources[name]
                ) from None
        return construct(values)

    return read


def _find_converter(hint: Hint, levels: Sequence[Level]) -> Converter:
    if hint.kind is object:
        return None
    choices = {list: None} if len(levels) > 1 else _READ_AS.get(levels[0].type, {int: None})
    if hint.kind not in tuple(choices):
        expected = " or ".join(kind.__name__ for kind in choices)
        raise TypeError(f"annotate {Field('', tuple(levels)).type_name} as {expected}")
    if hint.element is not None and (convert := _find_converter(hint.element, levels[1:])):
        return lambda items: (hint.wrapper or list)(map(convert, items))
    return choices[hint.kind] or hint.wrapper


def _find_constructor(model: Any) -> Callable[[dict[str, Any]], Any]:
    if is_pydantic(model):
        return lambda values: _validate(model, values)
    fields = dataclasses.fields(model) if hasattr(model, "__dataclass_fields__") else ()
    late = [field.name for field in fields if not field.init]
    validated = "__pydantic_validator__" in vars(model)  # A pydantic dataclass.

    def construct(values: dict[str, Any]) -> Any:
        arguments = {name: value for name, value in values.items() if name not in late}
        instance = _validate(model, arguments) if validated else model(**arguments)
        for name in late:
            object.__setattr__(instance, name, values[name])
        return instance

    return construct if late or validated else lambda values: model(**values)


def _validate(model: Any, values: dict[str, Any]) -> Any:
    try:
        if is_pydantic(model):
            return model.model_validate(values, by_alias=False, by_name=True)
        # What a pydantic dataclass does in __init__, except that aliases are ignored.
        return model.__pydantic_validator__.validate_python(
            values, self_instance=model.__new__(model), by_alias=False, by_name=True
        )
    except ValueError as error:
        # pydantic's message shows the input, which may be sensitive.
        first = error.errors()[0]  # type: ignore[attr-defined]
    column = str(first["loc"][0]).lower() if first["loc"] else None
    raise DataError(f"{model.__name__} refuses the value: {first['type']}", column=column)
