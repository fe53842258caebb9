"""Fields, and their derivation from strings, Arrow schemas and models."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import takewhile
from typing import NamedTuple

from nervix_ffi._data.column_types import COLUMN_TYPES
from nervix_ffi._data.models import Hint, omissible_keys, sent_hints
from nervix_ffi._native.lexer import fold_name, tokenize
from nervix_ffi._native.library import CData, ffi
from nervix_ffi._native.marshal import NULL
from nervix_ffi.enums import Type
from nervix_ffi.errors import InvalidArgumentError


class Level(NamedTuple):
    """One nesting level of a field's type.

    Attributes:
        type: The type at this level, or its number if this version does not know it.
        length: The number of elements of a FIXED_LIST, and 0 for other types.
    """

    type: Type | int
    length: int = 0


class Field(NamedTuple):
    """A named, typed field of a schema.

    Attributes:
        name: The field name.
        levels: The type, outermost level first. ``VEC<STRING>`` is a LIST, then a STRING.
        nullable: Whether the field is ``OPTIONAL``, so that its values can be null.
        sensitive: Whether the field is ``SENSITIVE``, so that subscriptions redact its values.
    """

    name: str
    levels: tuple[Level, ...]
    nullable: bool = False
    sensitive: bool = False

    @property
    def type(self) -> Type | int:
        """The outermost type."""
        return self.levels[0].type

    @property
    def is_list(self) -> bool:
        """Whether its values are lists."""
        return len(self.levels) > 1

    @property
    def type_name(self) -> str:
        """The type in Plexus syntax, such as ``VEC<ARRAY<DATETIME, 2>>``."""
        return _format_type(self.levels)

    def __str__(self) -> str:
        optional = " OPTIONAL" if self.nullable else ""
        sensitive = " SENSITIVE" if self.sensitive else ""
        return f"{self.name} {self.type_name}{optional}{sensitive}"


def _format_type(levels: tuple[Level, ...]) -> str:
    outer = levels[0].type
    if outer == Type.LIST:
        return f"VEC<{_format_type(levels[1:])}>"
    if outer == Type.FIXED_LIST:
        # Nested fixed lists are written as one multidimensional array.
        arrays = takewhile(lambda level: level.type == Type.FIXED_LIST, levels)
        lengths = [str(level.length) for level in arrays]
        return f"ARRAY<{_format_type(levels[len(lengths) :])}, {', '.join(lengths)}>"
    return outer.name if isinstance(outer, Type) else f"TYPE {outer}"


_SCALARS = {kind.name: kind for kind in Type if kind not in (Type.LIST, Type.FIXED_LIST)}


class FieldParser:
    """Parses the field list of CREATE SCHEMA from the core's tokens."""

    def __init__(self, text: str) -> None:
        self._tokens = deque(tokenize(text, comments=False))

    def parse(self) -> Iterator[Field]:
        while True:
            name = fold_name(self._take("word", "a field such as `id U32`").strip("`"), "field")
            levels = self._parse_type()
            sensitive = self._accept("SENSITIVE")
            nullable = self._accept("OPTIONAL")
            yield Field(name, levels, nullable, sensitive or self._accept("SENSITIVE"))
            if self._tokens:
                self._expect(",")
            if not self._tokens:
                return

    def _parse_type(self) -> tuple[Level, ...]:
        for name, scalar in _SCALARS.items():
            if self._accept(name):
                return (Level(scalar),)
        is_array = self._accept("ARRAY")
        if not is_array and not self._accept("VEC"):
            raise self._error(f"a type ({', '.join(_SCALARS)}, VEC<type> or ARRAY<type, length>)")
        self._expect("<")
        element = self._parse_type()
        outer = []
        while is_array and self._accept(","):
            length = self._take("number", "an array length")
            if not length.isdecimal() or len(length) > 9:
                raise InvalidArgumentError(f"{length!r} is not a valid array length")
            outer.append(Level(Type.FIXED_LIST, int(length)))
        if is_array and not outer:
            raise self._error("a comma and an array length")
        self._expect(">")
        return (*(outer or [Level(Type.LIST)]), *element)

    def _accept(self, text: str) -> bool:
        matches = bool(self._tokens) and self._tokens[0].text.upper() == text
        if matches:
            self._tokens.popleft()
        return matches

    def _expect(self, text: str) -> None:
        if not self._accept(text):
            raise self._error(repr(text))

    def _take(self, kind: str, expected: str) -> str:
        if not self._tokens or self._tokens[0].kind != kind:
            raise self._error(expected)
        return self._tokens.popleft().text

    def _error(self, expected: str) -> InvalidArgumentError:
        found = repr(self._tokens[0].text) if self._tokens else "the end"
        return InvalidArgumentError(f"invalid field list: expected {expected}, found {found}")


_NULLABLE = 2


def arrow_fields(schema: CData) -> Iterator[Field]:
    """Yield the fields of an ``ArrowSchema`` struct."""
    for index in range(schema.n_children):
        child = schema.children[index]
        name = fold_name(ffi.string(child.name).decode("utf-8"), "field")
        yield Field(name, tuple(_arrow_type(child, name)), bool(child.flags & _NULLABLE))


def _arrow_type(schema: CData, name: str) -> Iterator[Level]:
    if schema.dictionary != NULL:
        schema = schema.dictionary
    code = ffi.string(schema.format).decode("utf-8")
    if scalars := [scalar for scalar, kind in COLUMN_TYPES.items() if code[:2] in kind.arrow]:
        yield Level(scalars[0])
    elif code in ("+l", "+L", "+vl", "+vL"):
        yield Level(Type.LIST)
        yield from _arrow_type(schema.children[0], name)
    elif code.startswith("+w:"):
        yield Level(Type.FIXED_LIST, int(code[3:]))
        yield from _arrow_type(schema.children[0], name)
    else:
        problem = "is nested" if code.startswith("+") else "has no matching field type"
        raise InvalidArgumentError(f"field {name} {problem}; convert it, or write the fields out")


def model_fields(model: type) -> tuple[Field, ...]:
    fields = []
    omissible = omissible_keys(model)
    for name, hint in sent_hints(model).items():
        try:
            (field,) = FieldParser(f"value {_type_name(hint)}").parse()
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
    for scalar, kind in COLUMN_TYPES.items():
        if hint.kind in kind.annotations:
            return Type(scalar).name
    raise ValueError('no field type matches; name one, as in Annotated[Decimal, "STRING"]')
