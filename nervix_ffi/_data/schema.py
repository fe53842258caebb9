"""Schemas and fields, and their conversion from strings, Arrow and native handles."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import takewhile
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from nervix_ffi._data.arrow import (
    ArrowArrayExporter,
    ArrowSchemaExporter,
    ArrowStreamExporter,
    schema_pointer,
)
from nervix_ffi._data.html import show_schema
from nervix_ffi._native.library import bundled, ffi, lib
from nervix_ffi._native.marshal import NULL, Out, call_with_outputs, check, encode, read_bytes
from nervix_ffi._plexus.lexer import fold_name, identifier, tokenize
from nervix_ffi._text import one_line
from nervix_ffi.enums import Part, Type, enum_or_int
from nervix_ffi.errors import InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData, Lib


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
        lengths = [
            str(level.length)
            for level in takewhile(lambda level: level.type == Type.FIXED_LIST, levels)
        ]
        return f"ARRAY<{_format_type(levels[len(lengths) :])}, {', '.join(lengths)}>"
    return outer.name if isinstance(outer, Type) else f"TYPE {outer}"


class Schema:
    """The ordered fields of a relay, an ingestor or an emitter.

    >>> schema = nervix_ffi.Schema("item STRING, cents I64 OPTIONAL, tags VEC<STRING>")
    >>> schema.names
    ('item', 'cents', 'tags')
    >>> print(session.open_producer("till", "item STRING, cents I64").schema)
    item STRING, cents I64

    Args:
        source: A field list as in CREATE SCHEMA, a model class, a DataFrame, an Arrow table or
            schema, another Schema, or a tuple of Fields. See the guide "Typed rows".
        key_fields: The fields of a branched relay's key.
        branch: The name of a branched relay's branch.

    Attributes:
        fields: One Field per column.
        key_fields: The fields of the branch key. Empty if unbranched.
        branch: The branch name, or None if unbranched.

    Raises:
        InvalidArgumentError: The field list is malformed, or a column has no matching field type.
    """

    def __init__(
        self,
        source: SchemaLike | ArrowArrayExporter | ArrowStreamExporter | tuple[Field, ...],
        key_fields: tuple[Field, ...] = (),
        branch: str | None = None,
    ) -> None:
        if isinstance(source, str):
            self.fields = tuple(_FieldParser(source).parse())
        elif isinstance(source, Schema) or type(source) is tuple:
            self.fields = source.fields if isinstance(source, Schema) else source
        elif isinstance(source, ArrowSchemaExporter) and not isinstance(source, type):
            capsule = source.__arrow_c_schema__()
            self.fields = tuple(_arrow_fields(schema_pointer(capsule)))
        else:
            from nervix_ffi._files.schema_sources import derive_fields  # It imports this module.

            self.fields = derive_fields(source)
        self.key_fields = key_fields
        self.branch = branch
        #: The native handle for building batches. Set by ``own_schema``.
        self._native: CData = NULL

    def __str__(self) -> str:
        return ", ".join(map(str, self.fields))

    def __repr__(self) -> str:
        return f"Schema({one_line(str(self))!r})"

    def _repr_html_(self) -> str:
        return show_schema(self)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Schema):
            return NotImplemented
        return (self.fields, self.key_fields, self.branch) == (
            other.fields,
            other.key_fields,
            other.branch,
        )

    def __hash__(self) -> int:
        return hash((self.fields, self.key_fields, self.branch))

    def __reduce__(self) -> tuple[object, ...]:
        return Schema, (self.fields, self.key_fields, self.branch)

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the fields."""
        return tuple(field.name for field in self.fields)

    def create_statement(self, name: str) -> str:
        """Return the statement that creates this schema on a server.

        >>> print(nervix_ffi.Schema("item STRING").create_statement("sale"))
        CREATE SCHEMA sale (item STRING);

        Args:
            name: The name of the schema.

        Raises:
            InvalidArgumentError: ``name`` or the name of a field is not a valid identifier.
        """
        fields = (field._replace(name=identifier(field.name, "field")) for field in self.fields)
        return f"CREATE SCHEMA {identifier(name, 'schema')} ({', '.join(map(str, fields))});"

    def part(self, part: Part) -> tuple[Field, ...]:
        """Return the fields of the rows or of the branch key.

        Args:
            part: ``Part.ROWS`` or ``Part.BRANCH_KEY``.
        """
        return self.key_fields if part == Part.BRANCH_KEY else self.fields

    def index(self, column: int | str, part: Part = Part.ROWS) -> int:
        """Return the zero-based index of a column.

        Args:
            column: A field name, or an index to validate.
            part: Whether to search the row fields or the branch key.

        Raises:
            InvalidArgumentError: There is no such column.
        """
        names = [field.name for field in self.part(part)]
        if isinstance(column, str) and column not in names:
            column = fold_name(column, "column")
        if column in names:
            return names.index(column)
        if isinstance(column, int) and 0 <= column < len(names):
            return column
        raise InvalidArgumentError(
            f"there is no column {column!r}; the columns are {', '.join(names) or 'none'}"
        )


#: A string such as ``"item STRING, cents I64"``, a Schema, an Arrow schema or a model class.
SchemaLike: TypeAlias = str | Schema | ArrowSchemaExporter | type


_SCALARS = {kind.name: kind for kind in Type if kind not in (Type.LIST, Type.FIXED_LIST)}


class _FieldParser:
    """Parses the field list of CREATE SCHEMA from the core's tokens."""

    def __init__(self, text: str) -> None:
        self._tokens = deque(tokenize(text, comments=False))

    def parse(self) -> Iterator[Field]:
        while True:
            name = fold_name(self._take("word", "a field such as `id U32`").strip("`"), "field")
            levels = self._parse_type()
            sensitive, nullable = self._accept("SENSITIVE"), self._accept("OPTIONAL")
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


#: Field types by Arrow format string. The first line relies on the order of ``Type``.
_ARROW = dict(zip("CcSsIiLlfgbuz", _SCALARS.values()))
_ARROW |= {"U": Type.STRING, "vu": Type.STRING, "Z": Type.BYTES, "vz": Type.BYTES}
#: Matched by two-character prefix. Sending these needs ``cast``, except for nanosecond times.
_ARROW |= {"ts": Type.DATETIME, "td": Type.DATETIME, "tD": Type.DURATION, "tt": Type.STRING}
_ARROW |= {"d:": Type.STRING, "w:": Type.BYTES, "e": Type.F32}

_NULLABLE = 2


def _arrow_fields(schema: CData) -> Iterator[Field]:
    for index in range(schema.n_children):
        child = schema.children[index]
        name = fold_name(ffi.string(child.name).decode("utf-8"), "field")
        yield Field(name, tuple(_arrow_type(child, name)), bool(child.flags & _NULLABLE))


def _arrow_type(schema: CData, name: str) -> Iterator[Level]:
    if schema.dictionary != NULL:
        schema = schema.dictionary
    code = ffi.string(schema.format).decode("utf-8")
    if code[:2] in _ARROW:
        yield Level(_ARROW[code[:2]])
    elif code in ("+l", "+L", "+vl", "+vL"):
        yield Level(Type.LIST)
        yield from _arrow_type(schema.children[0], name)
    elif code.startswith("+w:"):
        yield Level(Type.FIXED_LIST, int(code[3:]))
        yield from _arrow_type(schema.children[0], name)
    else:
        problem = "is nested" if code.startswith("+") else "has no matching field type"
        raise InvalidArgumentError(f"field {name} {problem}; convert it, or write the fields out")


def native_fields(source: SchemaLike, lib: Lib = lib) -> CData:
    """Build a native ``nx_fields`` list. Raises InvalidArgumentError."""
    handle = ffi.gc(lib.nx_fields_new(), lib.nx_fields_free)
    for field in Schema(source).fields:
        name = encode(field.name, "a field's name")
        outer, *inner = field.levels
        check(
            lib.nx_fields_add(
                handle, name, len(name), outer.type, outer.length, field.nullable, field.sensitive
            )
        )
        for level in inner:
            check(lib.nx_fields_element(handle, level.type, level.length))
    return handle


def read_schema(schema: CData, lib: Lib = lib) -> Schema:
    """Copy a native schema."""
    branch = call_with_outputs(lib.nx_schema_branch, schema, out="text")
    return Schema(
        _read_fields(schema, Part.ROWS, lib),
        _read_fields(schema, Part.BRANCH_KEY, lib),
        branch and branch[0],
    )


def batch_schema(source: SchemaLike) -> Schema:
    """Return a schema with a native handle, for building batches without a producer."""
    out = Out("nx_schema", bundled.nx_schema_free)
    check(bundled.nxx_fields_schema(native_fields(source, bundled), out.address))
    return own_schema(out.take(), bundled)


def own_schema(schema: CData, lib: Lib = lib) -> Schema:
    """Copy a native schema of ``lib``, so that the bundled library can build batches from it."""
    copy = read_schema(schema, lib)
    if lib is not bundled:
        return batch_schema(copy)
    copy._native = schema
    return copy


def _read_fields(schema: CData, part: Part, lib: Lib) -> tuple[Field, ...]:
    name, length, kind = ffi.new("const uint8_t **"), ffi.new("size_t *"), ffi.new("nx_type *")
    nullable, sensitive = ffi.new("bool *"), ffi.new("bool *")
    count, elements = ffi.new("size_t *"), ffi.new("uint32_t *")
    fields = []
    check(lib.nx_schema_field_count(schema, part, count))
    for index in range(count[0]):
        check(lib.nx_schema_field(schema, part, index, name, length, kind, nullable, sensitive))
        check(lib.nx_schema_field_levels(schema, part, index, count))
        levels = []
        for level in range(count[0]):
            check(lib.nx_schema_field_level(schema, part, index, level, kind, elements))
            levels.append(Level(enum_or_int(Type, kind[0]), elements[0]))
        fields.append(
            Field(
                read_bytes(name, length).decode("utf-8", "replace"),
                tuple(levels),
                nullable[0],
                sensitive[0],
            )
        )
    return tuple(fields)
