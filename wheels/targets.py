"""The platforms that build.py and check.py handle from an x86-64 Linux machine."""

from __future__ import annotations

import os
import sys
from dataclasses import dataclass
from pathlib import Path

import ziglang

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

import build_ffi  # noqa: E402

ZIG = str(Path(ziglang.__file__).with_name("zig"))
TOOLCHAINS = Path(os.environ.get("NERVIX_TOOLCHAINS", ROOT / "build" / "toolchains"))
EXPORTS = sorted(build_ffi.read_functions(*build_ffi.HEADERS))


@dataclass(frozen=True)
class Target:
    """A platform, as each tool names it, and the file names of its binaries."""

    name: str
    wheel_tag: str
    rust_triple: str
    zig_triple: str
    library: str = "libnervix_client_ffi.so"
    node: str = "nervix-loopback"
    extension_suffix: str = ".abi3.so"


LINUX = Target(
    "linux-x86_64", "manylinux_2_17_x86_64", "x86_64-unknown-linux-gnu", "x86_64-linux-gnu.2.17"
)
ARM = Target(
    "linux-aarch64", "manylinux_2_17_aarch64", "aarch64-unknown-linux-gnu", "aarch64-linux-gnu.2.17"
)
MUSL = Target(
    "musl-x86_64", "musllinux_1_2_x86_64", "x86_64-unknown-linux-musl", "x86_64-linux-musl"
)
MACOS = Target(
    "macos-arm64",
    "macosx_11_0_arm64",
    "aarch64-apple-darwin",
    "aarch64-macos.11.0",
    library="libnervix_client_ffi.dylib",
)
WINDOWS = Target(
    "windows-x86_64",
    "win_amd64",
    "x86_64-pc-windows-gnu",
    "x86_64-windows-gnu",
    library="nervix_client_ffi.dll",
    node="nervix-loopback.exe",
    extension_suffix=".pyd",
)
TARGETS = {target.name: target for target in (LINUX, ARM, MUSL, MACOS, WINDOWS)}


def find_toolchain(name: str) -> Path:
    """Return the folder of a toolchain that toolchains.sh installed."""
    if not (TOOLCHAINS / name).is_dir():
        sys.exit(f"error: {TOOLCHAINS / name} is missing; run wheels/toolchains.sh first")
    return TOOLCHAINS / name
