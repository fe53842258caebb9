"""Collect the licences of the crates in the library and the node.

    python tools/licences.py [--check]

Writes LICENSES-THIRD-PARTY.txt, grouping crates by licence text. With ``--check``, exits 1 if the
file is stale. Run ``cargo fetch`` first.
"""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
TARGET = ROOT / "LICENSES-THIRD-PARTY.txt"
PLATFORMS = (
    "x86_64-unknown-linux-gnu",
    "x86_64-unknown-linux-musl",
    "aarch64-unknown-linux-gnu",
    "aarch64-apple-darwin",
    "x86_64-apple-darwin",
    "x86_64-pc-windows-gnu",
    "x86_64-pc-windows-msvc",
)
ROOTS = ("nervix-client-ffi", "nervix-loopback")
NAMES = ("LICENSE", "LICENCE", "COPYING", "NOTICE", "UNLICENSE")


def runtime_dependencies(metadata: dict[str, Any]) -> set[str]:
    """Return the IDs of linked packages, excluding dev and build dependencies."""
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    waiting = [package["id"] for package in metadata["packages"] if package["name"] in ROOTS]
    seen: set[str] = set()
    while waiting:
        current = waiting.pop()
        if current in seen:
            continue
        seen.add(current)
        for dependency in nodes[current]["deps"]:
            if any(kind["kind"] is None for kind in dependency["dep_kinds"]):
                waiting.append(dependency["pkg"])
    return seen


def collect() -> str:
    """Return the contents of the licence file."""
    run = subprocess.run(
        [
            "cargo",
            "metadata",
            "--locked",
            "--format-version",
            "1",
            *(f"--filter-platform={platform}" for platform in PLATFORMS),
        ],
        cwd=ROOT / "core",
        check=True,
        capture_output=True,
    )
    metadata = json.loads(run.stdout)
    wanted = runtime_dependencies(metadata)
    texts: dict[str, list[str]] = {}
    silent: list[str] = []
    for package in sorted(
        metadata["packages"], key=lambda package: (package["name"], package["version"])
    ):
        if package["id"] not in wanted or package["source"] is None:
            continue
        label = f"{package['name']} {package['version']} ({package['license'] or 'see its text'})"
        folder = Path(package["manifest_path"]).parent
        # Search subdirectories too, for vendored code.
        files = sorted(
            path
            for path in folder.rglob("*")
            if path.name.upper().startswith(NAMES) and path.is_file()
        )
        if not files:
            silent.append(label)
        for path in files:
            text = "\n".join(
                line.rstrip()
                for line in path.read_text(encoding="utf-8", errors="replace").strip().splitlines()
            )
            texts.setdefault(text, []).append(label)
    parts = [
        "The compiled library and the loopback node contain code of the crates below, "
        "under their own licences.\n"
    ]
    if silent:
        parts.append(
            "Crates whose package carries no licence text:\n"
            + "".join(f"  {label}\n" for label in silent)
        )
    for text, labels in sorted(texts.items(), key=lambda item: item[1]):
        covered = "".join(f"  {label}\n" for label in dict.fromkeys(labels))
        parts.append("-" * 100 + "\n" + covered + "\n" + text + "\n")
    return "\n".join(parts)


def main() -> int:
    """Write or check the file."""
    text = collect()
    if "--check" in sys.argv[1:]:
        if not TARGET.is_file() or TARGET.read_text(encoding="utf-8") != text:
            print("LICENSES-THIRD-PARTY.txt is stale: run python tools/licences.py")
            return 1
        return 0
    TARGET.write_text(text, encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
