"""Build an optimised wheel into dist/, on x86-64 Linux. Zig is the C compiler and linker."""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

from targets import (
    ARM,
    EXPORTS,
    LINUX,
    MACOS,
    MUSL,
    ROOT,
    TARGETS,
    WINDOWS,
    ZIG,
    Target,
    build_ffi,
    find_toolchain,
)

CARGO_TARGET_DIR = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "core" / "target")).resolve()


def build_core(target: Target, output: Path) -> None:
    """Compile the library and the node, and copy them to ``output``."""
    path = [str(Path(sys.executable).parent), os.environ["PATH"]]
    environment = {"CARGO_ZIGBUILD_ZIG_PATH": ZIG, "CARGO_TARGET_DIR": str(CARGO_TARGET_DIR)}
    glibc = ".2.17" if target in (LINUX, ARM) else ""
    command = ["cargo-zigbuild", "rustc", "--locked", "--profile=dist"]
    command.append(f"--target={target.rust_triple}{glibc}")
    # Cargo skips link-time optimisation for a library that is also built as an rlib.
    library = ["-p", "nervix-client-ffi", "--crate-type=cdylib"]
    node = ["-p", "nervix-loopback", "--bin=nervix-loopback"]
    if target != LINUX:
        path.insert(0, str(find_toolchain("rust") / "bin"))
        # conda-forge has no prebuilt standard library for some targets.
        environment["RUSTC_BOOTSTRAP"] = "1"
    if target in (MUSL, WINDOWS):
        command.append("-Zbuild-std")
    if target == MUSL:
        # Rust only builds shared libraries for musl if it links the C library dynamically.
        environment["RUSTFLAGS"] = "-Ctarget-feature=-crt-static"
    elif target == MACOS:
        environment["MACOSX_DEPLOYMENT_TARGET"] = "11.0"
        environment["CARGO_ENCODED_RUSTFLAGS"] = f"-Lframework={ROOT / 'wheels' / 'frameworks'}"
    elif target == WINDOWS:
        # Zig does not receive rustc's export list.
        exports = CARGO_TARGET_DIR / "exports.def"
        exports.parent.mkdir(parents=True, exist_ok=True)
        exports.write_text("\n".join(["EXPORTS", *EXPORTS, ""]))
        library += ["--", f"-Clink-arg={exports}"]
    environment["PATH"] = os.pathsep.join(path)
    for name, crate in ((target.library, library), (target.node, node)):
        subprocess.run(command + crate, cwd=ROOT / "core", env=os.environ | environment, check=True)
        shutil.copy2(CARGO_TARGET_DIR / target.rust_triple / "dist" / name, output)


def build_extensions(target: Target, output: Path) -> None:
    """Compile both extension modules for the stable ABI into ``output``."""
    if target == WINDOWS:
        python = find_toolchain(target.name)
        flags = [f"-I{python}/include", f"{python}/libs/python3.lib"]
    elif target in (ARM, MACOS):
        flags = [f"-I{find_toolchain(target.name)}/include/python3.12"]
    else:
        flags = [f"-I{sysconfig.get_path('include')}", "-idirafter", "/usr/include"]
    if target == MACOS:
        flags += ["-undefined", "dynamic_lookup"]
    flags += [f"-I{folder}" for folder in build_ffi.compile_arguments()["include_dirs"]]
    flags += [f"-DPy_LIMITED_API={build_ffi.LIMITED_API}", "-shared", "-O2", "-s"]
    with tempfile.TemporaryDirectory() as folder:
        build_ffi.make_builder().emit_c_code(f"{folder}/_ffi.c")
        for module, source in (("_ffi", "_ffi.c"), ("_capi", str(build_ffi.CAPI_SOURCE))):
            name = module + target.extension_suffix
            command = [ZIG, "cc", "-target", target.zig_triple, source, "-o", name]
            subprocess.run([*command, *flags], cwd=folder, check=True)
            shutil.copy2(Path(folder, name), output)


def main() -> None:
    """Build the binaries, then pack them with the Python files of a fresh sdist."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--target", choices=TARGETS, default=LINUX.name)
    target = TARGETS[parser.parse_args().target]
    with tempfile.TemporaryDirectory() as binaries:
        build_core(target, Path(binaries))
        build_extensions(target, Path(binaries))
        environment = {"NERVIX_PREBUILT": binaries, "NERVIX_PLATFORM_TAG": target.wheel_tag}
        subprocess.run(
            [sys.executable, "-m", "build", "--quiet", ROOT],
            env=os.environ | environment,
            check=True,
        )


if __name__ == "__main__":
    main()
