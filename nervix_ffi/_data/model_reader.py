"""Turning received rows into instances of a row class."""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import lru_cache
from typing import Any, NamedTuple, Protocol, TypeAlias, overload

from nervix_ffi._capi import zip_cells
from nervix_ffi._data.column import Column, check_unique
from nervix_ffi._data.column_types import column_type
from nervix_ffi._data.fields import Field, Level
from nervix_ffi._data.models import (
    END_OF_ITERATION,
    Hint,
    Model,
    excluded_names,
    is_pydantic,
    model_hints,
    omissible_keys,
    pydantic_fields,
)
from nervix_ffi.errors import DataError, TypeMismatchError

Converter: TypeAlias = Callable[[Any], Any] | None


class RowContainer:
    """The ``rows`` method of batches, deliveries and events."""

    @overload
    def rows(self, *, datetimes: bool = False) -> list[dict[str, Any]]: ...

    @overload
    def rows(self, model: type[Model]) -> list[Model]: ...

    def rows(self, model: type | None = None, *, datetimes: bool = False) -> list[Any]:
        """Return the rows as dicts or as instances of a class (guide: "Row classes and times").

        Args:
            model: A dataclass, NamedTuple, TypedDict or pydantic model class.
            datetimes: In dicts, return DATETIME and DURATION as ``datetime`` and ``timedelta``,
                rounded down to microseconds, instead of Timestamp and Duration.

        Returns:
            One item per row, with None for a null and REDACTED for a redacted value. An event
            other than Rows has no rows.

        Raises:
            TypeMismatchError: The class does not match the schema, or two fields share a name.
            DataError: The class refuses a value.
        """
        return self._read_rows(model, datetimes)

    def _read_rows(self, model: Any, datetimes: bool) -> list[Any]:
        return []


class _Columns(Protocol):
    def __len__(self) -> int: ...

    def column(self, column: int) -> Column: ...


class ModelReader(NamedTuple):
    """The plan for reading rows of one schema as one model.

    Attributes:
        sources: For each attribute, the index of its column and whether times are read as the
            classes of the standard library.
        build: Makes an instance from an item of ``read_values``, which it may change.
    """

    sources: dict[str, tuple[int, bool]]
    build: Callable[[dict[str, Any]], Any]

    def read_values(self, rows: _Columns) -> list[dict[str, Any]]:
        """Return the values of each row, by attribute."""
        columns = tuple(
            rows.column(index).to_list(datetimes=datetimes)
            for index, datetimes in self.sources.values()
        )
        return zip_cells(tuple(self.sources), columns, len(rows))

    def read(self, rows: _Columns) -> list[Any]:
        return list(map(self.build, self.read_values(rows)))


@lru_cache(maxsize=256)
def model_reader(model: Any, fields: tuple[Field, ...], redacted: bool) -> ModelReader:
    """Check a model against a schema, and return its reader.

    Args:
        model: The model class.
        fields: The fields of the rows.
        redacted: Whether SENSITIVE fields hold REDACTED, as in a subscription.

    Raises:
        TypeMismatchError: The model cannot hold every row of the schema.
    """
    check_unique([field.name for field in fields])
    by_name = {field.name.lower(): field for field in fields}
    hints = model_hints(model)
    sources: dict[str, tuple[int, bool]] = {}
    converters: dict[str, Callable[[Any], Any]] = {}
    absent_if_null = [name for name in omissible_keys(model) if not hints[name].nullable]
    for name in _unreachable_names(model, hints):
        if name.lower() in by_name:
            raise _mismatch(model, name, "it cannot receive its value; make it an ordinary field")
    for name, hint in hints.items():
        field = by_name.get(name.lower())
        if field is None:
            if name in excluded_names(model) and not pydantic_fields(model)[name].is_required():
                continue
            raise _mismatch(model, name, f"the schema has no such field ({', '.join(by_name)})")
        sources[sys.intern(name)] = fields.index(field), _wants_datetimes(hint, field)
        if redacted and field.sensitive:
            if not hint.redactable:
                reason = "subscriptions redact this field; remove it or add | Redacted"
                raise _mismatch(model, name, reason)
            continue
        if field.nullable and not hint.nullable and name not in absent_if_null:
            raise _mismatch(model, name, "the field is OPTIONAL; add | None")
        try:
            converter = _find_converter(hint, field.levels)
        except TypeError as error:
            raise _mismatch(model, name, str(error)) from None
        if converter is not None:
            converters[name] = converter
    construct = _find_constructor(model, list(sources))

    def convert_and_construct(values: dict[str, Any]) -> Any:
        for name in absent_if_null:
            if values[name] is None:
                del values[name]
        for name, convert in converters.items():
            try:
                if values.get(name) is not None:
                    values[name] = convert(values[name])
            except (ValueError, ArithmeticError):  # Its message would show the value.
                reason = f"{model.__name__} refuses the value"
                raise DataError(reason, column=by_name[name.lower()].name) from None
        return construct(values)

    create = convert_and_construct if converters or absent_if_null else construct

    def build(values: dict[str, Any]) -> Any:
        try:
            return create(values)
        except END_OF_ITERATION as error:
            raise DataError(f"{model.__name__} raised {type(error).__name__}") from error

    return ModelReader(sources, build)


def _mismatch(model: type, name: str, reason: str) -> TypeMismatchError:
    error = TypeMismatchError(f"{model.__name__}.{name}: {reason}")
    error.field = name
    return error


def _unreachable_names(model: Any, hints: dict[str, Hint]) -> list[str]:
    """Return annotated names that are not fields: InitVars, and those of a plain subclass."""
    if is_pydantic(model):
        return []
    fields = dataclasses.fields(model) if hasattr(model, "__dataclass_fields__") else ()
    return [field.name for field in fields if getattr(field.default, "init_var", None) is True] + [
        name
        for base in model.__mro__
        for name, annotation in inspect.get_annotations(base).items()
        if name not in hints and "ClassVar" not in str(annotation)
    ]


def _wants_datetimes(hint: Hint, field: Field) -> bool:
    while hint.element is not None:
        hint = hint.element
    time = column_type(field.levels[-1].type).time
    return time is not None and hint.kind is time.standard


def _find_converter(hint: Hint, levels: Sequence[Level]) -> Converter:
    if hint.kind is object:
        return None
    kind = column_type(levels[0].type)
    choices = kind.annotations + kind.read_as
    if hint.kind not in choices:
        expected = " or ".join(choice.__name__ for choice in choices)
        raise TypeError(f"annotate {Field('', tuple(levels)).type_name} as {expected}")
    if hint.element is not None and (convert := _find_converter(hint.element, levels[1:])):
        return lambda items: (hint.wrapper or list)([convert(item) for item in items])
    if hint.kind is Decimal:
        return lambda text: (hint.wrapper or Decimal)(Decimal(text))
    return hint.wrapper  # type: ignore[no-any-return]


def _find_constructor(model: Any, names: list[str]) -> Callable[[dict[str, Any]], Any]:
    fields = dataclasses.fields(model) if hasattr(model, "__dataclass_fields__") else ()
    late = [field.name for field in fields if not field.init and field.name in names]
    # A standard dataclass inherits the validator of a pydantic one, but does not use it.
    decorated = (vars(base) for base in model.__mro__ if "__dataclass_fields__" in vars(base))
    validated = is_pydantic(model) or "__pydantic_validator__" in next(decorated, ())
    early = [name for name in names if name not in late]
    create = _find_validator(model, early) if validated else lambda values: model(**values)

    def construct(values: dict[str, Any]) -> Any:
        instance = create({name: values[name] for name in early})
        for name in late:
            object.__setattr__(instance, name, values[name])
        return instance

    return construct if late else create


def _find_paths(model: Any, names: list[str]) -> dict[str, tuple[str | int, ...]]:
    """Return where in its input a pydantic model looks for each attribute.

    pydantic forgets ``by_name=True`` in custom constructors and in some validators, so the input
    takes the shape that the model expects anyway.
    """
    config = model.model_config if is_pydantic(model) else model.__pydantic_config__
    paths: dict[str, tuple[str | int, ...]] = {}
    for name in names:
        info = pydantic_fields(model).get(name)
        alias = info and config.get("validate_by_alias", True) and info.validation_alias
        alias = getattr(alias, "choices", [alias or name])[0]
        path = tuple(getattr(alias, "path", [alias]))
        for other, taken in paths.items():
            if path[: len(taken)] == taken[: len(path)]:
                raise _mismatch(model, name, f"its alias is also that of {other}; change one")
        paths[name] = path
    return paths


def _nest(paths: dict[str, tuple[str | int, ...]], values: dict[str, Any]) -> dict[Any, Any]:
    data: dict[str | int, Any] = {}
    for name, (*parents, key) in paths.items():
        target = data
        for parent in parents:
            target = target.setdefault(parent, {})
        target[key] = values[name]
    return data


def _find_validator(model: Any, names: list[str]) -> Callable[[dict[str, Any]], Any]:
    paths = _find_paths(model, names)
    has_aliases = any(path != (name,) for name, path in paths.items())
    is_dataclass = not is_pydantic(model)
    expected = set(names)

    def validate(values: dict[str, Any]) -> Any:
        data = _nest(paths, values) if has_aliases else values
        validator = model.__pydantic_validator__
        try:
            if is_dataclass:  # As in its __init__, which also suits strict mode.
                return validator.validate_python(data, self_instance=model.__new__(model))
            instance = validator.validate_python(data)
        except ValueError as error:
            # pydantic's message shows the input, which may be sensitive.
            first = error.errors()[0]  # type: ignore[attr-defined]
        else:
            given = getattr(instance, "__pydantic_fields_set__", expected)
            if expected <= given:
                return instance
            raise DataError(
                f"{model.__name__} has its default in place of the value; check its constructor, "
                "validators and aliases",
                column=next(name for name in names if name not in given).lower(),
            )
        place = first["loc"]
        blamed = (name for name, path in paths.items() if place[: len(path)] in (path, (name,)))
        column = next(blamed, "").lower() or None
        raise DataError(f"{model.__name__} refuses the value: {first['type']}", column=column)

    return validate
