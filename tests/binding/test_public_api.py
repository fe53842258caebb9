"""Every type that a user receives is exported, and nothing else looks public."""

from __future__ import annotations

import pickle
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import get_type_hints

import griffe
import pydantic
import pytest

import nervix_ffi
import nervix_ffi.aio
from nervix_ffi.testing import SHOP_GRAPH, LoopbackNode

#: The packages whose ``__all__`` is the API. ``test_docs`` checks that the reference covers them.
APIS = ("aio", "ray", "records", "testing", "verdicts")
PROGRAMS = ("cli", "conformance", "paced_simulation")

MODULES = [
    "",
    *(f".{name}" for name in APIS if name != "ray"),
    pytest.param(".ray", marks=pytest.mark.integration),
]


@pytest.fixture(scope="module")
def package(root: Path) -> griffe.Module:
    return griffe.load("nervix_ffi", search_paths=[root], allow_inspection=False)


def find_exports(package: griffe.Module) -> dict[str, griffe.Object]:
    modules = [package, *(package[name] for name in APIS)]
    exports = (module[name] for module in modules for name in module.exports)
    return {export.canonical_path: export for export in exports}


def find_classes(package: griffe.Module, annotation: object) -> Iterator[str]:
    """Yield our classes that an annotation names, looking through type aliases."""
    for name in annotation.iterate(flat=True) if isinstance(annotation, griffe.Expr) else ():
        if isinstance(name, griffe.ExprName) and name.canonical_path.startswith("nervix_ffi."):
            target = package.modules_collection[name.canonical_path]
            if target.is_class:
                yield target.canonical_path
            elif target.is_attribute:
                yield from find_classes(package, target.value)


def test_received_types_are_exported(package: griffe.Module) -> None:
    exports = find_exports(package)
    received = set()
    for export in exports.values():
        for member in export.all_members.values() if export.is_class else [export]:
            if member.is_private or member.is_class_private:
                continue
            received.update(find_classes(package, member.annotation))
            if member.is_function and member.name != "__init__":
                for parameter in member.parameters:
                    if "Callable" in str(parameter.annotation):
                        received.update(find_classes(package, parameter.annotation))
    assert package["LoadResult"].canonical_path in received
    enums = {
        member.canonical_path for member in package["enums"].members.values() if not member.is_alias
    }
    assert received - set(exports) - enums == set()


def test_nothing_else_looks_public(package: griffe.Module) -> None:
    def list_unexported(module: griffe.Module) -> set[str]:
        return {name for name in module.members if name[0] != "_"} - set(module.exports)

    assert list_unexported(package) == {*APIS, *PROGRAMS, "enums", "errors"}
    for name in APIS:
        assert list_unexported(package[name]) == set()
    for name in PROGRAMS:
        assert all(path.name[0] == "_" for path in package[name].filepath.parent.glob("*.py"))
    for name, member in package["errors"].members.items():
        assert member.is_alias or member.is_private or name in package.exports
    assert all(member.is_alias or member.is_class for member in package["enums"].members.values())


def test_top_level_is_small() -> None:
    assert len(nervix_ffi.__all__) <= 75


@pytest.mark.parametrize("api", MODULES)
def test_classes_name_a_public_module(api: str) -> None:
    module = import_module(f"nervix_ffi{api}")
    for export in (getattr(module, name) for name in module.__all__):
        if isinstance(export, type):
            assert "._" not in export.__module__
            assert getattr(import_module(export.__module__), export.__name__) is export


@pytest.mark.parametrize("api", MODULES)
def test_annotations_of_records_resolve(api: str) -> None:
    module = import_module(f"nervix_ffi{api}")
    for export in (getattr(module, name) for name in module.__all__):
        if hasattr(export, "__dataclass_fields__") or hasattr(export, "_asdict"):
            assert get_type_hints(export)


def test_pydantic_serializes_a_record() -> None:
    domain = nervix_ffi.records.Domain("lab", "running", 1, nervix_ffi.Duration(5))
    assert b'"period":5' in pydantic.TypeAdapter(type(domain)).dump_json(domain)


def test_pickles_name_no_private_module(tmp_path: Path) -> None:
    file = tmp_path / "sales.csv"
    file.write_text("item,cents\nlamp,1\n")
    with (
        LoopbackNode(load=SHOP_GRAPH) as node,
        node.connect() as session,
        session.open_producer("till") as till,
        session.open_consumer("ledger") as ledger,
    ):
        data = pickle.dumps([till.load(file), till.schema, session.graph(), session.domains()])
        assert b"nervix_ffi._" not in data
        with pytest.raises(nervix_ffi.InvalidArgumentError, match="the files differ"):
            till.load(file.rename(tmp_path / "other.csv"), resume=pickle.loads(data)[0])
        with pytest.raises(TypeError, match="cannot pickle the consumer"):
            pickle.dumps(ledger)


def test_error_attributes_are_typed(package: griffe.Module) -> None:
    for error in package["errors"].members.values():
        if not error.is_alias and error.is_class:
            for name, attribute in error.attributes.items():
                annotation = attribute.annotation or error.parameters[name].annotation
                assert "Any" not in str(annotation) or name == "execution", attribute.path


@pytest.mark.parametrize("module", [nervix_ffi, nervix_ffi.aio])
def test_help_takes_no_class_for_a_named_tuple(module: object) -> None:
    # pydoc lists the private methods of any class that has this attribute.
    classes = [value for value in vars(module).values() if isinstance(value, type)]
    assert [cls for cls in classes if hasattr(cls, "_fields") and not issubclass(cls, tuple)] == []
