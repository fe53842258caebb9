"""Checks a wheel that build.py made, and tries it with every CPython from 3.10 on that is on PATH or that pyenv has.

    python wheels/check.py dist/nervix_ffi-*.whl

For each CPython, the wheel is installed in a fresh environment without a compiler. The flights example and the conformance probe
run there.
"""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from elftools.elf.elffile import ELFFile

ROOT = Path(__file__).resolve().parent.parent
LARGEST = 15_000_000
GLIBC = [2, 17]

#: Prints the library that the package loads. Fails when that is not the one of the wheel.
WHICH_LIBRARY = "import nervix_ffi, sys; path = nervix_ffi.library().path; print(path); sys.exit(not path.startswith(sys.prefix))"


def check(wheel: Path) -> None:
    """Fails if the wheel is too large, does not keep to the stable ABI, or has a file that only some machines can load."""
    assert wheel.stat().st_size < LARGEST, f"{wheel.name} has {wheel.stat().st_size:,} bytes"
    subprocess.run([sys.executable, "-m", "abi3audit", "--strict", "--summary", wheel], check=True)
    with zipfile.ZipFile(wheel) as archive:
        for name in archive.namelist():
            data = archive.read(name)
            if data.startswith(b"\x7fELF"):
                check_file(name, ELFFile(io.BytesIO(data)))


def check_file(name: str, file: ELFFile) -> None:
    """Fails if a library or program has an rpath or needs a newer glibc. auditwheel looks at libraries only."""
    tags = {tag.entry.d_tag for tag in file.get_section_by_name(".dynamic").iter_tags()}
    assert not tags & {"DT_RPATH", "DT_RUNPATH"}, f"{name} has an rpath"
    for _, versions in file.get_section_by_name(".gnu.version_r").iter_versions():
        for version in versions:
            library, _, number = version.name.partition("_")
            newer = library == "GLIBC" and [int(part) for part in number.split(".")] > GLIBC
            assert not newer, f"{name} needs {version.name}"


def interpreters() -> list[Path]:
    """One CPython of each version."""
    found: dict[str, Path] = {}
    for folder in [
        *Path.home().glob(".pyenv/versions/*/bin"),
        *map(Path, os.environ["PATH"].split(":")),
    ]:
        for path in folder.glob("python3.[1-9][0-9]"):
            found.setdefault(path.name, path)
    return [found[name] for name in sorted(found)]


def try_out(wheel: Path, python: Path) -> None:
    """Installs the wheel in a fresh environment, and runs the example and the tests with it."""
    print(f"\n== {python}", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([python, "-m", "venv", folder], check=True)
        programs = os.path.join(folder, "bin")

        def run(program: str, *arguments: str) -> None:
            command = [os.path.join(programs, program), *arguments]
            subprocess.run(command, cwd=folder, env={**os.environ, "PATH": programs}, check=True)

        run("pip", "install", "--quiet", str(wheel))
        run("python", "-I", "-c", WHICH_LIBRARY)
        for probe in ("rows", "clock", "io"):
            run("python", "-m", "nervix_ffi.conformance", probe, "--node")
        run("python", "-m", "nervix_ffi.paced_simulation", "--node", "--ticks", "5")
        run("pip", "install", "--quiet", f"{wheel}[arrow]")
        run("python", str(ROOT / "examples" / "flights.py"))


def main() -> None:
    """Checks the wheel, then tries it."""
    wheel = Path(sys.argv[1]).resolve()
    check(wheel)
    for python in interpreters():
        try_out(wheel, python)


if __name__ == "__main__":
    main()
