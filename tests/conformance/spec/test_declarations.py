"""The wire schemas, the header and the library declare exactly what Nervix specifies."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

import nervix_ffi

HERE = Path(__file__).parent
HEADER = Path(nervix_ffi.get_include()) / "nervix_client.h"

#: The FlatBuffers syntax for each field flag of the recorded declarations.
FIELD_FLAGS = {"": "", "!": "(required)", "?": "=null", "?!": "=null"}

#: The C parameters for each shorthand of abi.txt.
PARAMETERS = {
    "str": "const uint8_t *, size_t",
    "ostr": "const uint8_t **, size_t *",
    "c": "const {} *",
    "pc": "const {} *",
    "m": "{} *",
    "p": "{} *",
    "o": "{} **",
    "v": "{}",
}


def read_code(path: Path) -> str:
    return re.sub(r"/\*.*?\*/|//[^\n]*", "", path.read_text(encoding="utf-8"), flags=re.S)


def find_recorded(file: str, pattern: str) -> list[tuple[str, ...]]:
    return re.findall(f"^{pattern}$", (HERE / file).read_text(encoding="utf-8"), re.M)


@pytest.mark.rule("F-1", "CF-2")
@pytest.mark.parametrize(("protocol", "folder"), [("nxsm", "."), ("nxel", "nxel")])
def test_wire_schema(root: Path, protocol: str, folder: str) -> None:
    file = f"wire-{protocol}.txt"
    expected = {}
    for kind, name, body in find_recorded(file, r"(\w+) (\w+) =(.*)"):
        members = re.findall(r"([^\s?!{]+)([?!]*)\S*", body)
        head = f"{kind}{name}{':ubyte' if kind == 'enum' else ''}"
        expected[head] = [member + FIELD_FLAGS[flag] for member, flag in members]

    declared = {}
    roots = []
    for path in (root / "core" / "wire" / "schema" / folder).glob("*.fbs"):
        code = re.sub(r"\s+", "", read_code(path))
        assert not re.search(r"[(,](id:|deprecated)", code), "these attributes renumber fields"
        code = re.sub(r"\([^)]*\)", lambda match: "(required)" * ("required" in match[0]), code)
        for head, body in re.findall(r"([\w:]+)\{([^}]*)\}", code):
            declared[head] = re.findall("[^,;]+", body)
        tables = re.findall(r"root_type(?:\w+\.)*(\w+);", code)
        roots += zip(tables, re.findall(r'file_identifier"(....)"', code))
    assert declared == expected
    assert sorted(roots) == sorted(find_recorded(file, r"root (\w+) (\w+)"))


@pytest.mark.unix
def test_header_types_and_constants() -> None:
    lines = [f'#include "{HEADER}"', "#include <assert.h>"]
    constants = dict(
        constant.split(":")
        for _, body in find_recorded("abi.txt", r"enum (\w+) = (.*)")
        for constant in body.split()
    )
    lines += [f'static_assert({name} == {value}, "{name}");' for name, value in constants.items()]
    for name, parameters, result in find_recorded("abi.txt", r"fn (\w+)\((.*)\) -> (.*)"):
        words = [parameter.split() for parameter in parameters.split(",") if parameter]
        types = ", ".join(PARAMETERS[kind].format(" ".join(base)) for kind, *base, _ in words)
        returns = "nx_error *" if result == "err" else result
        lines.append(f"{returns} (*check_{name})({types or 'void'}) = {name};")
    command = ["cc", "-std=c11", "-fsyntax-only", "-Werror", "-x", "c", "-"]
    subprocess.run(command, input="\n".join(lines), text=True, check=True)
    assert set(re.findall(r"\bNX_\w+", read_code(HEADER))) == set(constants)


@pytest.mark.unix
def test_exported_functions() -> None:
    expected = {name for name, _ in find_recorded("abi.txt", r"fn (\w+)(.*)")}
    command = ["nm", "-D", "--defined-only", nervix_ffi.library().path]
    assert set(re.findall(r"\bnx_\w+", subprocess.check_output(command, text=True))) == expected
    assert set(re.findall(r"\b(nx_\w+)\s*\(", read_code(HEADER))) == expected
