"""Build imitations of the official library: layers over the bundled one, without extensions.

Every object pointer is tagged at the boundary, so one that crosses between two libraries crashes
the process, and one that crosses a fork hangs it. ``imitation.c`` has the differences in behaviour.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from pycparser.c_generator import CGenerator

import build_ffi
import nervix_ffi

GENERATIONS = (1, 2, 3)
#: The only protocol version that each one reads. That of generation 2 is an assumption.
PROTOCOLS = {1: "nxsm", 2: "nxel", 3: "nxel"}
SOURCE = Path(__file__).with_suffix(".c")

#: The calls that need a server. Only they restore a lost connection.
CONNECTING = (
    *("nx_session_connect", "nxx_session_connect", "nx_session_execute", "nx_session_suggest"),
    *("nx_session_next_", "nx_session_open_ingestor", "nx_session_subscribe_emitter"),
    *("nx_producer_submit", "nx_consumer_next"),
)


def _forwarders() -> str:
    """Return C source that defines `base_<name>` for each function, and the unchanged exports."""
    source = SOURCE.read_text(encoding="utf-8")
    render = CGenerator().visit
    declarations = build_ffi.read_declarations(*build_ffi.HEADERS)
    objects = "|".join(re.findall(r"typedef struct (\w+)", declarations))
    lines = []
    for name, function in build_ffi.read_functions(*build_ffi.HEADERS).items():
        exported = name.startswith("nx_") and not re.search(rf"\b{name}\(", source)
        if not exported and f"base_{name}(" not in source:
            continue
        returns, parameters = render(function.type), render(function.args)
        names = [parameter.name for parameter in function.args.params if parameter.name]
        arguments = []
        after = ""
        for argument, parameter in zip(names, function.args.params, strict=False):
            if re.fullmatch(rf"({objects}) \*\*", render(parameter.type)):
                arguments.append(f"{argument} ? (void *)&written : NULL")
                after = f"if (written != &written) *{argument} = tag(written);"
            elif re.fullmatch(rf"(const )?({objects}) \*", render(parameter.type)):
                arguments.append(f"untag({argument})")
            else:
                arguments.append(argument)
        call = f'(({returns} (*)({parameters}))lookup("{name}"))({", ".join(arguments)})'
        if returns.endswith("*"):
            call = f"tag({call})"
        if name.startswith(CONNECTING):
            call = f"(count_calls(1), {call})"
            after += "count_calls(-1);"
        body = f"{call};" if returns == "void" else f"{returns} r = {call}; {after} return r;"
        body = f"({parameters}) {{ void *written = &written; {body} }}"
        if f"base_{name}(" in source:
            lines.append(f"static {returns} base_{name}{body}")
        if exported:
            lines.append(f"{returns} {name}{body}")
    return "\n".join(lines)


def _build_base(folder: Path, generation: int) -> Path:
    """Link ``gate.c`` to a copy of the bundled library that has a name of its own."""
    bundled = Path(nervix_ffi.library().path)
    copy = folder / bundled.name.replace("nervix", f"copy_{generation}")
    copy.write_bytes(bundled.read_bytes().replace(bundled.name.encode(), copy.name.encode()))
    path = folder / f"libgate{generation}.so"
    link = ["-Wl,--no-as-needed", copy, f"-Wl,-rpath,{folder}"]
    gate = SOURCE.with_name("gate.c")
    define = f"-DGENERATION={generation}"
    subprocess.run(["cc", "-shared", "-fPIC", define, "-o", path, gate, *link], check=True)
    return path


def build_imitations(folder: Path) -> dict[int, Path]:
    """Compile one library for each generation, and return their paths."""
    (folder / "forwarders.h").write_text(_forwarders(), encoding="utf-8")
    paths = {generation: folder / f"libgeneration{generation}.so" for generation in GENERATIONS}
    for generation, path in paths.items():
        base = _build_base(folder, generation)
        defines = [f"-DGENERATION={generation}", f'-DBASE="{base}"']
        includes = [f"-I{nervix_ffi.get_include()}", f"-I{folder}"]
        command = [
            "cc",
            "-shared",
            "-fPIC",
            *defines,
            *includes,
            "-o",
            path,
            SOURCE,
            "-ldl",
            "-pthread",
        ]
        subprocess.run(command, check=True)
    return paths
