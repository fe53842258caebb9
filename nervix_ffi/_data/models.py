"""Row classes: dataclasses, NamedTuples, TypedDicts and pydantic models."""

from __future__ import annotations

import dataclasses
import re
import sys
import types
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from enum import Enum
from functools import lru_cache
from typing import (
    Annotated,
    Any,
    ClassVar,
    Literal,
    NamedTuple,
    Protocol,
    TypeAlias,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from nervix_ffi._data.values import Redacted
from nervix_ffi.errors import DataError, TypeMismatchError

Model = TypeVar("Model")

#: If user code raises one of these, it must not reach a loop, which would end without an error.
END_OF_ITERATION = (StopIteration, StopAsyncIteration)


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _NamedTuple(Protocol):
    def _asdict(self) -> dict[str, Any]: ...


class _PydanticModel(Protocol):
    def model_dump(self) -> dict[str, Any]: ...


#: A row to send: a dict or other mapping, a dataclass, a NamedTuple or a pydantic model.
RowLike: TypeAlias = Mapping[str, object] | _Dataclass | _NamedTuple | _PydanticModel

#: Classes of uuid and pydantic, by name so that neither is imported, and the types they stand for.
_WRAPPERS = {"UUID": str, "SecretStr": str, "SecretBytes": bytes}
_CONSTRAINED = {
    "EmailStr": str,
    "AwareDatetime": datetime,
    "PastDatetime": datetime,
    "FutureDatetime": datetime,
    "FakeDatetime": datetime,  # freezegun puts it in the place of datetime.
}
_OLDEST_PYDANTIC = (2, 11)


class Hint(NamedTuple):
    """A parsed type annotation.

    Attributes:
        kind: The type of the plain value, such as ``int`` or ``list``. ``object`` allows anything.
        wrapper: The class that holds that value, such as an Enum or ``tuple``.
        element: The hint for the elements of a list.
        type_name: A field type given with ``Annotated``.
    """

    kind: Any
    wrapper: Any = None
    element: Hint | None = None
    nullable: bool = False
    redactable: bool = False
    sensitive: bool = False
    type_name: str = ""


class Layout(NamedTuple):
    """The attributes that a model sends.

    Attributes:
        names: The attributes, without those that are always excluded.
        exclude_if: For some of them, a function that tells whether to leave a value out.
        may_have_extra: Whether an instance may have values that the model does not declare.
        declared: All attributes. An extra value with such a name, never validated, is not sent.
    """

    names: tuple[str, ...]
    exclude_if: dict[str, Callable[[Any], bool]]
    may_have_extra: bool
    declared: frozenset[str]


def is_pydantic(model: type) -> bool:
    return hasattr(model, "model_validate") and hasattr(model, "model_fields")


@lru_cache(maxsize=256)
def excluded_names(model: Any) -> frozenset[str]:
    """Return the attributes of a pydantic model or dataclass that are marked ``exclude=True``."""
    return frozenset(name for name, info in pydantic_fields(model).items() if info.exclude is True)


def pydantic_fields(model: Any) -> dict[str, Any]:
    """Return the FieldInfo of each attribute, or nothing for a model of another kind."""
    fields: dict[str, Any] = getattr(model, "__pydantic_fields__", {})
    return fields


def _computed_fields(model: Any) -> dict[str, Any]:
    """Return the ComputedFieldInfo of each computed field of a pydantic model or dataclass."""
    computed = getattr(getattr(model, "__pydantic_decorators__", None), "computed_fields", {})
    return {name: decorator.info for name, decorator in computed.items()}


def _check_pydantic(model: type) -> None:
    """Refuse a model whose excluded fields and aliases we could overlook."""
    packages = {str(base.__module__).partition(".")[0] for base in model.__mro__}
    if hasattr(model, "__pydantic_validator__"):
        version = getattr(sys.modules.get("pydantic"), "VERSION", "2")
    elif hasattr(model, "__pydantic_model__") or (
        "pydantic" in packages and hasattr(model, "__config__")
    ):
        version = "1"
    else:
        return
    if tuple(map(int, re.findall(r"\d+", version)[:2])) < _OLDEST_PYDANTIC:
        raise TypeError(
            f"{model.__name__} is a model of pydantic {version}, which is too old; "
            "use pydantic 2.11 or later, or dicts"
        )


@lru_cache(maxsize=256)
def _attribute_names(model: Any) -> tuple[str, ...] | None:
    _check_pydantic(model)
    if dataclasses.is_dataclass(model):
        return tuple(field.name for field in dataclasses.fields(model))
    if is_pydantic(model):
        return tuple(model.model_fields)
    return getattr(model, "_fields", None) if issubclass(model, tuple) else None


@lru_cache(maxsize=256)
def find_layout(model: Any) -> Layout | None:
    """Return the layout of a model, or None for any other class."""
    names = _attribute_names(model)
    if names is None:
        return None
    computed = _computed_fields(model)
    included = (name for name in names if name not in excluded_names(model))
    sent = tuple(sys.intern(str.__str__(name)) for name in (*included, *computed))
    exclude_if = {
        name: info.exclude_if
        for name, info in (pydantic_fields(model) | computed).items()
        if name in sent and getattr(info, "exclude_if", None) is not None
    }
    declared = frozenset((*names, *computed))
    return Layout(sent, exclude_if, hasattr(model, "__pydantic_extra__"), declared)


def is_row(item: object) -> bool:
    """Return whether ``as_dict`` takes an item, without reading its values."""
    model: Any = type(item)
    return model is dict or find_layout(model) is not None or isinstance(item, Mapping)


def as_dict(row: Any, is_ignored: Callable[[Any], bool] | None = None) -> dict[Any, Any] | None:
    """Return a row as a plain dict that shares its values, or None if it is not a row.

    Reading a value can run a query, so None takes the place of those that are ignored.
    """
    model: Any = type(row)
    if model is dict:
        return row  # type: ignore[no-any-return]
    layout = find_layout(model)
    try:
        if layout is None:
            if not isinstance(row, Mapping):
                return None
            if is_ignored is None or model.__iter__ is dict.__iter__:
                return dict(row)
            return {key: None if is_ignored(key) else row[key] for key in row}
        ignored = set(filter(is_ignored, layout.names)) if is_ignored else ()
        values = {name: None if name in ignored else getattr(row, name) for name in layout.names}
        for name, is_excluded in layout.exclude_if.items():
            if name not in ignored and is_excluded(values[name]):
                del values[name]
    except END_OF_ITERATION as error:
        raise DataError(f"{model.__name__} raised {type(error).__name__}") from error
    if layout.may_have_extra and (extra := getattr(row, "__pydantic_extra__", None)):
        values |= {key: value for key, value in extra.copy().items() if key not in layout.declared}
    return values


def is_secret(value: object) -> bool:
    """Return whether a value is a secret, such as pydantic's SecretStr."""
    return hasattr(type(value), "get_secret_value")


def model_hints(model: Any) -> dict[str, Hint]:
    """Return the fields of a model in order."""
    names = _attribute_names(model) if isinstance(model, type) else None
    if names is None and not hasattr(model, "__required_keys__"):
        actual = getattr(model, "__name__", f"an instance of {type(model).__name__}")
        raise TypeError(
            f"expected a dataclass, NamedTuple, TypedDict or pydantic model class, not {actual}"
        )
    if is_pydantic(model):
        model.model_rebuild(raise_errors=False)  # Resolves classes that were defined after it.
        return {
            name: _parse_hint(info.rebuild_annotation())
            for name, info in model.model_fields.items()
        }
    try:
        annotations = _resolve_annotations(model)
    except NameError as error:
        raise TypeMismatchError(
            f"cannot resolve the annotations of {model.__name__}: {error}"
        ) from None
    return {name: _parse_hint(annotations.get(name, Any)) for name in names or annotations}


def _resolve_annotations(model: Any) -> dict[str, Any]:
    try:
        return get_type_hints(model, include_extras=True)
    except TypeError:  # Python 3.10 refuses a postponed KW_ONLY or InitVar, which are not fields.
        annotations = {field.name: field.type for field in dataclasses.fields(model)}
        namespace = {"__annotations__": annotations, "__module__": model.__module__}
        return get_type_hints(type(model.__name__, (), namespace), include_extras=True)


def sent_hints(model: Any) -> dict[str, Hint]:
    """Return the fields that a model sends. pydantic's computed ones are sent but never read."""
    hints = model_hints(model)
    for name, info in _computed_fields(model).items():
        getter = getattr(info.wrapped_property, "fget", None) or info.wrapped_property.func
        annotations = get_type_hints(getter, include_extras=True)
        hints[name] = _parse_hint(annotations.get("return", info.return_type))
    return {name: hint for name, hint in hints.items() if name not in excluded_names(model)}


def omissible_keys(model: Any) -> set[str]:
    """Return the keys that rows of a TypedDict may lack."""
    keys = set(getattr(model, "__optional_keys__", ()))
    if hasattr(model, "__optional_keys__"):  # It overlooks qualifiers in postponed annotations.
        for name, annotation in get_type_hints(model, include_extras=True).items():
            if _qualifier(annotation) == "NotRequired":
                keys.add(name)
            elif _qualifier(annotation) == "Required":
                keys.discard(name)
    return keys


def _qualifier(annotation: Any) -> str | None:
    return getattr(get_origin(annotation), "_name", None)


def _parse_hint(annotation: Any) -> Hint:
    origin = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if origin is Annotated:
        hint = _parse_hint(arguments[0])
        notes = [item for item in arguments[1:] if isinstance(item, str)]
        text = " ".join(note for note in notes if note.isupper())
        marked = any("SENSITIVE" in note or note.lower() == "sensitive" for note in notes)
        return hint._replace(
            type_name=text.replace("SENSITIVE", "").strip() or hint.type_name,
            sensitive=hint.sensitive or marked,
        )
    if _qualifier(annotation) in ("Required", "NotRequired", "ReadOnly", "Final"):
        return _parse_hint(arguments[0])
    for target in ("__supertype__", "__value__"):  # NewType, and the type statement.
        if hasattr(annotation, target):
            return _parse_hint(getattr(annotation, target))
    if origin in (Union, types.UnionType, Literal):
        members = set(map(type, arguments)) if origin is Literal else arguments
        others = [item for item in members if item not in (types.NoneType, Redacted)]
        hint = _parse_hint(others[0]) if len(others) == 1 else Hint(annotation)
        return hint._replace(
            nullable=hint.nullable or types.NoneType in members,
            redactable=hint.redactable or Redacted in members,
            sensitive=Redacted in members or any(_parse_hint(item).sensitive for item in others),
        )
    if origin in (list, Sequence) or (origin is tuple and arguments[1:] == (...,)):
        element = _parse_hint(arguments[0] if arguments else Any)
        return Hint(list, tuple if origin is tuple else None, element)
    if annotation in (Any, object):
        return Hint(object, nullable=True, redactable=True)
    if isinstance(origin, type) and issubclass(origin, Enum):
        kinds = {type(member.value) for member in origin}
        return Hint(kinds.pop(), origin) if len(kinds) == 1 else Hint(origin)
    name = getattr(annotation, "__name__", "")
    if name in _WRAPPERS:
        return Hint(_WRAPPERS[name], annotation, sensitive=name.startswith("Secret"))
    return Hint(_CONSTRAINED.get(name, annotation), redactable=annotation is Redacted)
