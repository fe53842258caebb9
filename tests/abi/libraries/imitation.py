"""Build imitations of the official library: layers over the bundled one, without extensions.

Every object pointer is tagged at the boundary, so one that crosses between two libraries crashes
the process. ``imitation.c`` has the differences in behaviour.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

from pycparser.c_generator import CGenerator

import build_ffi
import nervix_ffi

GENERATIONS = (1, 2, 3)
SOURCE = Path(__file__).with_suffix(".c")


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
        body = f"{call};" if returns == "void" else f"{returns} r = {call}; {after} return r;"
        body = f"({parameters}) {{ void *written = &written; {body} }}"
        if f"base_{name}(" in source:
            lines.append(f"static {returns} base_{name}{body}")
        if exported:
            lines.append(f"{returns} {name}{body}")
    return "\n".join(lines)


def build_imitations(folder: Path) -> dict[int, Path]:
    """Compile one library for each generation, and return their paths."""
    (folder / "forwarders.h").write_text(_forwarders(), encoding="utf-8")
    paths = {generation: folder / f"libgeneration{generation}.so" for generation in GENERATIONS}
    for generation, path in paths.items():
        defines = [f"-DGENERATION={generation}", f'-DBASE="{nervix_ffi.library().path}"']
        includes = [f"-I{nervix_ffi.get_include()}", f"-I{folder}"]
        command = ["cc", "-shared", "-fPIC", *defines, *includes, "-o", path, SOURCE, "-ldl"]
        subprocess.run(command, check=True)
    return paths
