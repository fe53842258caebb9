"""Builds the sdist, and from the sdist the wheel for x86-64 Linux with glibc 2.17 or newer.

    pip install -r wheels/requirements.txt
    python wheels/build.py

Both files go to dist/. The build needs Rust. Zig is the C compiler and the linker, so no container is needed.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import ziglang

ROOT = Path(__file__).resolve().parent.parent
ZIG = Path(ziglang.__file__).with_name("zig")


def main() -> None:
    """Builds, and lets auditwheel check the files and name the platform."""
    environment = {
        **os.environ,
        # cargo finds cargo-zigbuild here, and auditwheel patchelf, also where the virtual environment is not active.
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "NERVIX_CARGO_COMMAND": "zigbuild --target x86_64-unknown-linux-gnu.2.17",
        "NERVIX_CARGO_PROFILE": "dist",
        "CARGO_ZIGBUILD_ZIG_PATH": str(ZIG),
        "CARGO_TARGET_DIR": str(ROOT / "core" / "target"),
        "CC": f"{ZIG} cc -target x86_64-linux-gnu.2.17",
    }
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(
            [sys.executable, "-m", "build", "--outdir", folder, ROOT], env=environment, check=True
        )
        (sdist,) = Path(folder).glob("*.tar.gz")
        (wheel,) = Path(folder).glob("*.whl")
        repair = [
            "auditwheel",
            "repair",
            "--plat",
            "manylinux_2_17_x86_64",
            "--wheel-dir",
            str(ROOT / "dist"),
            str(wheel),
        ]
        subprocess.run([sys.executable, "-m", *repair], env=environment, check=True)
        sdist.replace(ROOT / "dist" / sdist.name)


if __name__ == "__main__":
    main()
