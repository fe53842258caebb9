"""Schemas, and their conversion from tables and to and from native handles."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

from nervix_ffi._data.arrow import (
    ArrowArrayExporter,
    ArrowSchemaExporter,
    ArrowStreamExporter,
    import_pyarrow,
    is_arrow,
    schema_pointer,
)
from nervix_ffi._data.convert import field_name
from nervix_ffi._data.fields import Field, FieldParser, Level, arrow_fields, model_fields
from nervix_ffi._data.html import schema_to_html
from nervix_ffi._data.pandas import frame_schema, is_frame
from nervix_ffi._native.lexer import fold_name, identifier
from nervix_ffi._native.library import bundled, ffi, lib
from nervix_ffi._native.marshal import NULL, call_with_outputs, check, encode, read_bytes
from nervix_ffi._native.owner import Owner, adopt
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.text import one_line
from nervix_ffi.enums import Part, Type
from nervix_ffi.errors import DataError, InvalidArgumentError

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData, Lib


class Schema:
    """The ordered fields of a relay, an ingestor or an emitter.

    >>> schema = nervix_ffi.Schema("item STRING, cents I64 OPTIONAL, tags VEC<STRING>")
    >>> schema.names
    ('item', 'cents', 'tags')
    >>> print(session.open_producer("till", "item STRING, cents I64").schema)
    item STRING, cents I64

    Args:
        source: A field list as in CREATE SCHEMA, a row class, a DataFrame, an Arrow table or
            schema, another Schema, or a tuple of Fields. See the guide "Row classes and times".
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
            self.fields = tuple(FieldParser(source).parse())
        elif isinstance(source, Schema) or type(source) is tuple:
            self.fields = source.fields if isinstance(source, Schema) else source
        elif isinstance(source, ArrowSchemaExporter) and not isinstance(source, type):
            capsule = source.__arrow_c_schema__()
            pointer = schema_pointer(capsule)
            if pointer.release == NULL:
                raise DataError("the Arrow schema was already consumed")
            self.fields = tuple(arrow_fields(pointer))
        else:
            self.fields = _derive_fields(source)
        self.key_fields = key_fields
        self.branch = branch
        #: The native handle for building batches. Set by ``own_schema``.
        self._native: CData = NULL
        #: The packers of ``to_batch``, by its ``cast``. A new one costs more than a small batch.
        self._packers: dict[bool, Any] = {}

    def __str__(self) -> str:
        return ", ".join(map(str, self.fields))

    def __repr__(self) -> str:
        return f"Schema({one_line(str(self))!r})"

    def _repr_html_(self) -> str:
        return schema_to_html(self)

    def __eq__(self, other: object) -> bool:
        return self._state() == other._state() if isinstance(other, Schema) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._state())

    def __reduce__(self) -> tuple[object, ...]:
        return Schema, self._state()

    def _state(self) -> tuple[object, ...]:
        return self.fields, self.key_fields, self.branch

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


#: A string such as ``"item STRING, cents I64"``, a Schema, an Arrow schema or a row class.
SchemaLike: TypeAlias = str | Schema | ArrowSchemaExporter | type


def _derive_fields(source: Any) -> tuple[Field, ...]:
    """Return the fields for a model class or a table, named as ``load`` matches them."""
    fields: dict[str, Field] = {}
    for field in model_fields(source) if isinstance(source, type) else _table_schema(source).fields:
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


def native_fields(source: SchemaLike, lib: Lib = lib) -> CData:
    """Describe fields exactly, as an ``nx_fields`` (B-12). Raises InvalidArgumentError."""
    handle = adopt(lib.nx_fields_new(), lib.nx_fields_free)
    for field in Schema(source).fields:
        name = encode(field.name, "a field's name")
        outer, *inner = field.levels
        flags = field.nullable, field.sensitive
        check(lib.nx_fields_add(handle, name, len(name), outer.type, outer.length, *flags))
        for level in inner:
            check(lib.nx_fields_element(handle, level.type, level.length))
    return handle


def read_schema(schema: CData, lib: Lib = lib) -> Schema:
    branch = call_with_outputs(lib.nx_schema_branch, schema, out="text")
    fields = _read_fields(schema, Part.ROWS, lib)
    return Schema(fields, _read_fields(schema, Part.BRANCH_KEY, lib), branch and branch[0])


def batch_schema(source: SchemaLike) -> Schema:
    """Return a schema with a native handle, for building batches without a producer."""
    out = Owner("nx_schema", bundled.nx_schema_free)
    check(bundled.nxx_fields_schema(native_fields(source, bundled), out.address))
    return own_schema(out.pointer, bundled)


def own_schema(schema: CData, lib: Lib = lib) -> Schema:
    """Copy a native schema of ``lib``, so that the bundled library can build batches from it."""
    copy = read_schema(schema, lib)
    if lib is not bundled:
        return batch_schema(copy)
    copy._native = schema
    return copy


def _read_fields(schema: CData, part: Part, lib: Lib) -> tuple[Field, ...]:
    name = ffi.new("const uint8_t **")
    length = ffi.new("size_t *")
    kind = ffi.new("nx_type *")
    nullable = ffi.new("bool *")
    sensitive = ffi.new("bool *")
    count = ffi.new("size_t *")
    elements = ffi.new("uint32_t *")
    fields = []
    check(lib.nx_schema_field_count(schema, part, count))
    for index in range(count[0]):
        check(lib.nx_schema_field(schema, part, index, name, length, kind, nullable, sensitive))
        check(lib.nx_schema_field_levels(schema, part, index, count))
        levels = []
        for level in range(count[0]):
            check(lib.nx_schema_field_level(schema, part, index, level, kind, elements))
            levels.append(Level(enum_or_int(Type, kind[0]), elements[0]))
        text = read_bytes(name, length).decode("utf-8", "replace")
        fields.append(Field(text, tuple(levels), nullable[0], sensitive[0]))
    return tuple(fields)
