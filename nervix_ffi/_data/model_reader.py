"""Turning received rows into instances of a model (guide: "Typed rows")."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, TypeAlias, overload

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
from nervix_ffi._util.times import Duration, Timestamp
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
    Type.DATETIME: {Timestamp: None, datetime: Timestamp.to_datetime, int: None},
    Type.DURATION: {Duration: None, timedelta: Duration.to_timedelta, int: None},
}

#: Stands for the result of a default factory. Any value but the received one may be that default.
_VARYING = object()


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
                rounded down to microseconds, instead of Timestamp and Duration.

        Returns:
            One item per row, with None for a null and REDACTED for a redacted value. An event
            other than Rows has no rows.

        Raises:
            TypeMismatchError: The model does not match the schema, or two fields share a name.
            DataError: The model refuses a value, or replaces it with its default.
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
    hints = model_hints(model)
    sources: dict[str, str] = {}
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
        sources[name] = field.name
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
    defaults = {name: value for name, value in _find_defaults(model).items() if name in sources}

    def read(row: dict[str, Any]) -> Any:
        values = {name: row[source] for name, source in sources.items()}
        for name in absent_if_null:
            if values[name] is None:
                del values[name]
        try:
            for name, convert in converters.items():
                try:
                    if values.get(name) is not None:
                        values[name] = convert(values[name])
                except (ValueError, ArithmeticError):  # Its message would show the value.
                    reason = f"{model.__name__} refuses the value"
                    raise DataError(reason, column=sources[name]) from None
            instance = construct(values)
            # A constructor or a validator can drop a value in ways that cannot be foreseen.
            for name, default in defaults.items():
                actual = getattr(instance, name, default)
                if (default is _VARYING or _is_equal(actual, default)) and not (
                    _is_equal(actual, values[name]) or _is_equal(actual, row[sources[name]])
                ):
                    raise _replaced(model, sources[name])
        except END_OF_ITERATION as error:
            raise DataError(f"{model.__name__} raised {type(error).__name__}") from error
        return instance

    return read


def _is_equal(first: Any, second: Any) -> bool:
    try:
        return bool(first == second or (first != first and second != second))  # NaN
    except (ValueError, TypeError):  # A constructor has made it a numpy array or pandas.NA.
        return False


def _mismatch(model: type, name: str, reason: str) -> TypeMismatchError:
    error = TypeMismatchError(f"{model.__name__}.{name}: {reason}")
    error.field = name
    return error


def _replaced(model: type, column: str) -> DataError:
    return DataError(
        f"{model.__name__} has its default in place of the value; check its constructor, "
        "validators and aliases",
        column=column,
    )


def _unreachable_names(model: Any, hints: dict[str, Hint]) -> list[str]:
    """Return annotated names that are not fields: InitVars, and those of a plain subclass."""
    return [
        name
        for base in (() if is_pydantic(model) else model.__mro__)
        for name, annotation in inspect.get_annotations(base).items()
        if name not in hints and "ClassVar" not in str(annotation)
    ]


def _find_defaults(model: Any) -> dict[str, Any]:
    """Return the default of each attribute that has one."""
    fields = dataclasses.fields(model) if dataclasses.is_dataclass(model) else ()
    given: dict[str, Any] = {field.name: field for field in fields}
    given |= {name: info for name, info in pydantic_fields(model).items() if not info.is_required()}
    defaults = dict(getattr(model, "_field_defaults", {}))
    for name, info in given.items():
        if info.default_factory in (list, tuple, str, bytes, int, float, bool):
            defaults[name] = info.default_factory()
        elif info.default_factory in (None, dataclasses.MISSING):
            defaults[name] = info.default
        else:
            defaults[name] = _VARYING
    return {name: value for name, value in defaults.items() if value is not dataclasses.MISSING}


def _find_converter(hint: Hint, levels: Sequence[Level]) -> Converter:
    if hint.kind is object:
        return None
    choices = {list: None} if len(levels) > 1 else _READ_AS.get(levels[0].type, {int: None})
    if hint.kind not in tuple(choices):
        expected = " or ".join(kind.__name__ for kind in choices)
        raise TypeError(f"annotate {Field('', tuple(levels)).type_name} as {expected}")
    if hint.element is not None and (convert := _find_converter(hint.element, levels[1:])):
        return lambda items: (hint.wrapper or list)([convert(item) for item in items])
    return choices[hint.kind] or hint.wrapper


def _find_constructor(model: Any, names: list[str]) -> Callable[[dict[str, Any]], Any]:
    fields = dataclasses.fields(model) if hasattr(model, "__dataclass_fields__") else ()
    late = [field.name for field in fields if not field.init and field.name in names]
    # A standard dataclass inherits the validator of a pydantic one, but does not use it.
    decorated = (vars(base) for base in model.__mro__ if "__dataclass_fields__" in vars(base))
    validated = is_pydantic(model) or "__pydantic_validator__" in next(decorated, ())
    paths = _find_paths(model, [name for name in names if name not in late]) if validated else {}

    def construct(values: dict[str, Any]) -> Any:
        if validated:
            instance = _validate(model, paths, values)
        else:
            instance = model(**{name: value for name, value in values.items() if name not in late})
        for name in late:
            object.__setattr__(instance, name, values[name])
        return instance

    return construct if late or validated else lambda values: model(**values)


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


def _validate(model: Any, paths: dict[str, tuple[str | int, ...]], values: dict[str, Any]) -> Any:
    data: dict[str | int, Any] = {}
    for name, (*parents, key) in paths.items():
        target = data
        for parent in parents:
            target = target.setdefault(parent, {})
        target[key] = values[name]
    # A dataclass is validated as in its __init__, which also suits strict mode.
    blank = None if is_pydantic(model) else model.__new__(model)
    try:
        instance = model.__pydantic_validator__.validate_python(data, self_instance=blank)
    except ValueError as error:
        # pydantic's message shows the input, which may be sensitive.
        first = error.errors()[0]  # type: ignore[attr-defined]
    else:
        given = getattr(instance, "__pydantic_fields_set__", paths)
        for name in paths:
            if name not in given:
                raise _replaced(model, name.lower())
        return instance
    blamed = (name for name, path in paths.items() if first["loc"][: len(path)] in (path, (name,)))
    column = next(blamed, "").lower() or None
    raise DataError(f"{model.__name__} refuses the value: {first['type']}", column=column)
