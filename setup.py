"""Build the Rust library, the loopback node and both extensions. See also pyproject.toml."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.sdist import sdist

ROOT = Path(__file__).resolve().parent
sys.path.insert(0, str(ROOT))  # An isolated build does not have the source tree on its path.

import build_ffi  # noqa: E402

#: Wheels use "dist", which takes several times as long to compile.
CARGO_PROFILE = os.environ.get("NERVIX_CARGO_PROFILE", "release")

#: wheels/build.py cross-compiles the binaries itself, and passes their folder and platform.
PREBUILT = os.environ.get("NERVIX_PREBUILT")
PLATFORM_TAG = os.environ.get("NERVIX_PLATFORM_TAG")


def require(program: str, description: str) -> str:
    """Return the path of a build tool, or exit with a one-line error."""
    return shutil.which(program) or sys.exit(
        f"error: building nervix-ffi needs {description}, but {program} is not on PATH; "
        "install it, then try again."
    )


def build_core(cargo: str) -> list[Path]:
    """Build the library and the node, and return their paths."""
    library = ["-p", "nervix-client-ffi"]
    node = ["-p", "nervix-loopback"]
    if CARGO_PROFILE == "dist":
        # Cargo skips link-time optimisation for a library that is also built as an rlib.
        files = run_cargo(cargo, "rustc", *library, "--crate-type=cdylib")
        files += run_cargo(cargo, "build", *node)
    else:
        files = run_cargo(cargo, "build", *library, *node)
    if len(files) != 2:
        sys.exit(f"error: expected a library and a program from cargo, got {files}.")
    return files


def run_cargo(cargo: str, verb: str, *arguments: str) -> list[Path]:
    """Run a cargo build command, and return the paths of our shared libraries and programs."""
    command = [cargo, verb, "--profile", CARGO_PROFILE, "--locked", *arguments]
    command += ["--message-format=json-render-diagnostics"]
    result = subprocess.run(command, cwd=ROOT / "core", stdout=subprocess.PIPE, check=False)
    if result.returncode != 0:
        sys.exit("error: cargo could not build the client library; see its messages above.")
    files = []
    for line in result.stdout.splitlines():
        message = json.loads(line) if line.startswith(b"{") else {}
        if message.get("reason") == "compiler-artifact" and "nervix" in message["target"]["name"]:
            files += [
                Path(name)
                for name in message["filenames"]
                if name == message["executable"] or name.endswith((".so", ".dylib", ".dll"))
            ]
    return files


class BuildExtension(build_ext):
    """Install the library, the node and the headers next to the extensions."""

    def build_extension(self, ext: Extension) -> None:
        self.force = True  # The headers and the included C files may have changed.
        if ext.name == build_ffi.MODULE:
            self.build_binding(ext)
        elif not PREBUILT:
            self.prepare_compiler()
            super().build_extension(ext)

    def build_binding(self, ext: Extension) -> None:
        package = Path(self.get_ext_fullpath(ext.name)).parent
        shutil.copytree(ROOT / "include", package / "include", dirs_exist_ok=True)
        if PREBUILT:
            files = list(Path(PREBUILT).iterdir())
        else:
            cargo = require(os.environ.get("CARGO", "cargo"), "Rust 1.88+ (see rustup.rs)")
            self.prepare_compiler()
            with ThreadPoolExecutor() as pool:  # The extension's one C file can use only one core.
                extension = pool.submit(self.compile_extension, ext)
                files = build_core(cargo)
            extension.result()
        destination = ROOT / "nervix_ffi" if self.editable_mode else package
        for file in files:
            # Overwriting in place would crash a process that has the old file mapped.
            temporary = shutil.copy2(file, destination / f".{file.name}.new")
            os.replace(temporary, destination / file.name)

    def prepare_compiler(self) -> None:
        # setuptools itself reports a missing MSVC in one line.
        if self.compiler.compiler_type == "unix":
            require(self.compiler.compiler_so[0], "a C compiler")
            self.require_python_headers()
            # The interpreter's rpath does not exist on other machines.
            self.compiler.linker_so = [
                flag
                for flag in self.compiler.linker_so
                if not flag.startswith(("-Wl,-rpath", "-Wl,-R"))
            ]

    def require_python_headers(self) -> None:
        includes = [f"-I{folder}" for folder in self.compiler.include_dirs]
        command = [*self.compiler.compiler_so, *includes, "-fsyntax-only", "-x", "c", "-"]
        source = b"#include <Python.h>\n"
        result = subprocess.run(command, input=source, capture_output=True, check=False)
        if result.returncode != 0:
            reason = re.search(r"error: (.*)", result.stderr.decode(errors="replace"))
            sys.exit(
                f"error: the C compiler cannot include Python.h ({reason[1] if reason else '?'}); "
                "install Python's headers, such as python3-dev, then try again."
            )

    def compile_extension(self, ext: Extension) -> None:
        source = Path(self.build_temp) / "_ffi.c"
        source.parent.mkdir(parents=True, exist_ok=True)
        build_ffi.make_builder().emit_c_code(str(source))
        ext.sources = [str(source)]
        if self.compiler.compiler_type == "unix":
            # Its functions only forward their arguments, and Python's flags would triple the time.
            ext.extra_compile_args = ["-O1", "-g0"]
        super().build_extension(ext)


class TrackedSdist(sdist):
    """Leave out what git does not track, such as a forgotten key or backup."""

    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        if (ROOT / ".git").exists():  # Otherwise this is already an export.
            listing = subprocess.check_output([require("git", "git"), "ls-files", "-z"], cwd=ROOT)
            tracked = set(map(Path, os.fsdecode(listing).split("\0")))
            files = [name for name in files if Path(name) in tracked]
        super().make_release_tree(base_dir, files)


# The library reports its version to servers, so Cargo.toml is the single source.
manifest = (ROOT / "core" / "Cargo.toml").read_text(encoding="utf-8")
wheel_options = {"py_limited_api": "cp310"} if build_ffi.uses_limited_api() else {}
if PLATFORM_TAG:
    wheel_options["plat_name"] = PLATFORM_TAG
setup(
    version=re.findall(r'^version = "(.+)"', manifest, re.M)[0],
    cmdclass={"build_ext": BuildExtension, "sdist": TrackedSdist},
    ext_modules=[
        Extension(
            name,
            sources=sources,
            py_limited_api=build_ffi.uses_limited_api(),
            **build_ffi.compile_arguments(),
        )
        for name, sources in (
            (build_ffi.CAPI_MODULE, [build_ffi.CAPI_SOURCE.relative_to(ROOT).as_posix()]),
            (build_ffi.MODULE, []),
        )
    ],
    # Type checkers cannot follow the import hook of the default editable mode.
    options={"bdist_wheel": wheel_options, "editable_wheel": {"mode": "compat"}},
)
