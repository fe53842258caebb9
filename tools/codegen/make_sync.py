"""Generate the blocking API from the asyncio API by removing ``async`` and ``await``.

With ``--check``, report stale modules instead of writing them.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[2] / "nervix_ffi"

#: The generated modules, by their source. The other modules of ``_sync`` are written by hand.
MODULES = {
    **{
        f"aio/_{name}.py": f"_sync/{name}.py"
        for name in (
            "clock",
            "consumer",
            "endpoint",
            "execution",
            "flush",
            "in_flight",
            "producer",
            "session",
            "stream",
            "subscription",
            "transaction",
        )
    },
    **{f"{feature}/aio.py": f"{feature}/sync.py" for feature in ("_load", "_plan", "_writer")},
}

#: Substitutions, applied in order.
CHANGES = (
    (r"@opens\n *", ""),
    (r"(\._wait import .*)opens, ", r"\1"),
    (r" *await asyncio\.sleep\(0\).*\n", ""),
    (r"nervix_ffi\.aio\._wait\b", "nervix_ffi._native.wait"),
    (r"(nervix_ffi\._\w+)\.aio", r"\1.sync"),
    (r"nervix_ffi\.aio\._", "nervix_ffi._sync."),
    (r"nervix_ffi\.aio\b", "nervix_ffi"),
    (r"\bAwaitable\[([\w |]+)\]", r"\1"),
    (r" \| AsyncIterable\[\w+\]", ""),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\bAsyncIterator\b", "Iterator"),
    (r"\bAwaitable, ", ""),
    (r"__a(enter|exit|iter|next)__", r"__\1__"),
    (r"\(await ([^()]*\([^()]*\))\)\.", r"\1."),
    (r"\b(async|await) ", ""),
    (r"\b([Tt])ask(s?)\b", r"\1hread\2"),
)


def blocking(source: str, target: str) -> str:
    """Return the source of a blocking module."""
    text = (PACKAGE / source).read_text(encoding="utf-8")
    for pattern, replacement in CHANGES:
        text = re.sub(pattern, replacement, text)
    head = f"# Made by `python tools/codegen/make_sync.py` from {source}. Do not edit.\n"
    ruff = [sys.executable, "-m", "ruff"]
    where = ["--stdin-filename", str(PACKAGE / target), "-"]
    for step in (["check", "--fix", "--quiet", "--select", "I,F401"], ["format", "--quiet"]):
        text = subprocess.run(
            [*ruff, *step, *where], input=text, stdout=subprocess.PIPE, encoding="utf-8", check=True
        ).stdout
    return head + text


def main(arguments: list[str]) -> int:
    """Write or check the modules."""
    changed = []
    for source, target in MODULES.items():
        path = PACKAGE / target
        text = blocking(source, target)
        if not path.exists() or path.read_text(encoding="utf-8") != text:
            changed.append(target)
            if arguments != ["--check"]:
                path.write_text(text, encoding="utf-8")
    if changed and arguments == ["--check"]:
        print(
            f"not current: {', '.join(changed)}. Run `python tools/codegen/make_sync.py`",
            file=sys.stderr,
        )
        return 1
    return 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
