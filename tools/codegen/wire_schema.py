"""Parse the protocol's FlatBuffers schema and its validation rules.

Rules are written in braces in a trailing comment, on a field (``count: ulong; // {nonzero}``) or a
table (``table BackupCut { // {check}``).

Each schema directory is one protocol version. ``merge`` combines them into a single schema with
per-version slots and discriminants, which ``wire_types`` turns into Rust.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeVar

INTEGERS = {"byte", "ubyte", "short", "ushort", "int", "uint", "long", "ulong"}
SCALARS = INTEGERS | {"bool", "float", "double"}
T = TypeVar("T")
FIELD_RULE = re.compile(r"present|nonzero|nonempty|set|len=\d+|\d+\.\.\d+|asc")
TABLE_RULE = re.compile(r"check")


class SchemaError(Exception):
    """The schema uses an unsupported construct."""


@dataclass(frozen=True)
class Field:
    """A field of a table or struct.

    ``slots`` has its vtable offset in each protocol version, or 0 where it is absent. For a union,
    this is the offset of the type tag.
    """

    name: str
    type: str
    vector: bool
    optional: bool
    required: bool
    rules: tuple[str, ...]
    slots: tuple[int, ...]

    def has(self, rule: str) -> bool:
        """Whether the field carries this rule."""
        return rule in self.rules

    def parameter(self, prefix: str) -> int | None:
        """The number in a rule such as ``len=32``, or None without that rule."""
        for rule in self.rules:
            if rule.startswith(prefix):
                return int(rule[len(prefix) :])
        return None

    def range(self) -> tuple[int, int] | None:
        """The inclusive bounds of a rule such as ``1..100``, or None without one."""
        for rule in self.rules:
            if ".." in rule:
                low, high = rule.split("..")
                return int(low), int(high)
        return None


@dataclass(frozen=True)
class Record:
    """A table or an inline struct."""

    name: str
    fields: tuple[Field, ...]
    doc: tuple[str, ...]
    checked: bool


@dataclass(frozen=True)
class Choice:
    """An enum or a union.

    ``numbers`` has each member's discriminant per protocol version, or None where it is absent.
    """

    name: str
    numbers: dict[str, tuple[int | None, ...]]
    doc: tuple[str, ...]

    @property
    def members(self) -> tuple[str, ...]:
        """The member names."""
        return tuple(self.numbers)

    def listed(self, version: int) -> list[str]:
        """Return the members of one protocol version, in wire order."""
        numbered = [
            (numbers[version], name)
            for name, numbers in self.numbers.items()
            if numbers[version] is not None
        ]
        return [name for _, name in sorted(numbered)]


@dataclass(frozen=True)
class Schema:
    """All declarations, in source order."""

    enums: dict[str, Choice]
    structs: dict[str, Record]
    unions: dict[str, Choice]
    tables: dict[str, Record]
    order: tuple[str, ...]

    def empty(self, table: str) -> bool:
        """Return whether the table has no fields."""
        return not self.tables[table].fields

    def reachable(self, name: str, *, through_vectors: bool = True) -> set[str]:
        """The names of all types that a value of type ``name`` can hold."""
        seen: set[str] = set()
        pending = [name]
        while pending:
            for inner in self.direct(pending.pop(), through_vectors=through_vectors):
                if inner not in seen:
                    seen.add(inner)
                    pending.append(inner)
        return seen

    def direct(self, name: str, *, through_vectors: bool = True) -> Iterator[str]:
        """Yield the types that ``name`` references directly."""
        if name in self.unions:
            yield from self.unions[name].members
        record = self.tables.get(name) or self.structs.get(name)
        if record:
            for field in record.fields:
                if through_vectors or not field.vector:
                    yield field.type


DECLARATION = re.compile(
    r"(?P<doc>(?:^[ \t]*///[^\n]*\n)*)"
    r"^(?P<kind>table|struct|enum|union)\s+(?P<name>\w+)\s*(?::\s*\w+\s*)?\{"
    r"(?:\}|(?P<opening>[ \t]*//[^\n]*)?\n(?P<body>.*?)^\})",
    re.M | re.S,
)
FIELD = re.compile(
    r"^\s*(?P<name>\w+)\s*:\s*(?P<open>\[)?\s*(?P<type>\w+)\s*\]?\s*"
    r"(?P<default>=\s*null)?\s*(?P<required>\(\s*required\s*\))?\s*;\s*(?://(?P<comment>.*))?$"
)


def read(directory: Path) -> Schema:
    """Parse all .fbs files in ``directory``, raising SchemaError on unsupported syntax."""
    schema = Schema({}, {}, {}, {}, ())
    bodies: list[tuple[Path, re.Match[str]]] = []
    for path in sorted(directory.glob("*.fbs")):
        text = path.read_text(encoding="utf-8")
        bodies += [(path, match) for match in DECLARATION.finditer(text)]
    unions = {match["name"] for _, match in bodies if match["kind"] == "union"}
    for path, match in bodies:
        name = match["name"]
        kind = match["kind"]
        doc = tuple(line.strip()[3:].strip() for line in match["doc"].splitlines())
        if kind in ("enum", "union"):
            plain = re.sub(r"//[^\n]*", "", match["body"] or "")
            numbers: dict[str, tuple[int | None, ...]] = {}
            after = 0 if kind == "enum" else 1
            for member in filter(None, (member.strip() for member in plain.split(","))):
                word, _, number = member.partition("=")
                after = int(number or after)
                numbers[word.strip()] = (after,)
                after += 1
            (schema.enums if kind == "enum" else schema.unions)[name] = Choice(name, numbers, doc)
        else:
            fields = tuple(_fields(path, name, match["body"] or "", unions))
            rules = _rules(path, name, match["opening"] or "", TABLE_RULE)
            record = Record(name, fields, doc, "check" in rules)
            (schema.tables if kind == "table" else schema.structs)[name] = record
    order = tuple(match["name"] for _, match in bodies)
    return Schema(schema.enums, schema.structs, schema.unions, schema.tables, order)


def _fields(path: Path, record: str, body: str, unions: set[str]) -> Iterator[Field]:
    slot = 4
    for line in body.splitlines():
        if not line.strip() or line.strip().startswith("//"):
            continue
        match = FIELD.match(line)
        if not match:
            raise SchemaError(f"{path}: {record}: cannot read the field {line.strip()!r}")
        yield Field(
            match["name"],
            match["type"],
            match["open"] is not None,
            match["default"] is not None,
            match["required"] is not None,
            _rules(path, f"{record}.{match['name']}", match["comment"] or "", FIELD_RULE),
            (slot,),
        )
        # A union occupies two slots: its type, then its value.
        slot += 4 if match["type"] in unions else 2


def _rules(path: Path, location: str, comment: str, known: re.Pattern[str]) -> tuple[str, ...]:
    rules = tuple(re.findall(r"\{([^}]*)\}", comment))
    for rule in rules:
        if not known.fullmatch(rule):
            raise SchemaError(f"{path}: {location}: unknown rule {{{rule}}}")
    return rules


#: Declarations that the newer version renamed without other changes.
RENAMED = {
    "NodeEndpoints": "LeaderEndpoints",
    "AllOfParametrizerCoverage": "DeclaredBranchCoverage",
    "Parametrizer": "Branch",
    "parametrizer": "branch",
    "ParametrizerSchema": "BranchSchema",
    "ParametrizerLifecycle": "BranchLifecycle",
    "EmitterConnector": "EmitterSink",
}


def merge(older: Schema, newer: Schema, unread: set[str]) -> Schema:
    """Merge two protocol versions, omitting the newer one's fields and members in ``unread``."""

    def renamed(name: str) -> str:
        return RENAMED.get(name, name)

    def fields(name: str, old: Record | None, new: Record | None) -> tuple[Field, ...]:
        old_fields = {field.name: field for field in (old.fields if old else ())}
        merged = {key: replace(field, slots=(*field.slots, 0)) for key, field in old_fields.items()}
        for field in new.fields if new else ():
            if f"{name}.{field.name}" in unread:
                continue
            key = renamed(field.name)
            same = old_fields.get(key)
            if same is not None and (same.type, same.vector) != (renamed(field.type), field.vector):
                raise SchemaError(f"{name}.{key} has different types in the two versions")
            merged[key] = replace(
                same or field,
                name=key,
                type=renamed(field.type),
                slots=((same.slots[0] if same else 0), field.slots[0]),
            )
        return tuple(merged.values())

    def record(name: str, old: Record | None, new: Record | None) -> Record:
        base = old or new
        assert base is not None
        one_form = fields(name, old, new)
        if old is None or new is None:  # Only one version has this record.
            one_form = tuple(replace(field, slots=(max(field.slots),) * 2) for field in one_form)
        return replace(base, name=name, fields=one_form)

    def choice(name: str, old: Choice | None, new: Choice | None) -> Choice:
        before = {member: numbers[0] for member, numbers in (old.numbers if old else {}).items()}
        after = {
            renamed(member): numbers[0] for member, numbers in (new.numbers if new else {}).items()
        }
        if old is None or new is None:
            before = after = before or after
        known = [member for member in {**before, **after} if f"{name}.{member}" not in unread]
        return Choice(
            name,
            {member: (before.get(member), after.get(member)) for member in known},
            (old or new).doc,
        )  # type: ignore[union-attr]

    def both(kind: str, make: Callable[..., T]) -> dict[str, T]:
        old = getattr(older, kind)
        new = {renamed(name): declaration for name, declaration in getattr(newer, kind).items()}
        return {name: make(name, old.get(name), new.get(name)) for name in {**old, **new}}

    order = dict.fromkeys([*older.order, *map(renamed, newer.order)])
    return Schema(
        both("enums", choice),
        both("structs", record),
        both("unions", choice),
        both("tables", record),
        tuple(order),
    )


def snake(name: str) -> str:
    """Convert a name to snake case, as flatc does."""
    return re.sub(r"(?<!^)([A-Z])", r"_\1", name).lower()
