"""Generate the blocking API from the asyncio API by removing ``async`` and ``await``.

With ``--check``, report stale modules instead of writing them.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[2] / "nervix_ffi"

MODULES = (
    "endpoint",
    "stream",
    "writer",
    "clock",
    "consumer",
    "execution",
    "in_flight",
    "producer",
    "script",
    "session",
    "subscription",
    "transaction",
)

#: Substitutions, applied in order.
CHANGES = (
    (r"@opens\n *", ""),
    (r"(\._wait import .*)opens, ", r"\1"),
    (r" *if .*:\n( +)await asyncio\.sleep\(0\).*\n(\1.*\n)*", ""),
    (r" *await asyncio\.sleep\(0\).*\n", ""),
    (r"nervix_ffi\.aio\._(wait|concurrency|reporter)\b", r"nervix_ffi._runtime.\1"),
    (r"nervix_ffi\.aio\._", "nervix_ffi._sync."),
    (r"nervix_ffi\.aio\b", "nervix_ffi"),
    (r"\bAwaitable\[([\w |]+)\]", r"\1"),
    (r" \| AsyncIterable\[\w+\]", ""),
    (r"\bStopAsyncIteration\b", "StopIteration"),
    (r"\bAsyncRowIterator\b", "iterate_rows"),
    (r"\bAsyncIterator\b", "Iterator"),
    (r"\bAwaitable, ", ""),
    (r"__a(enter|exit|iter|next)__", r"__\1__"),
    (r"\(await ([^()]*\([^()]*\))\)\.", r"\1."),
    (r"\b(async|await) ", ""),
    (r"\b([Tt])ask(s?)\b", r"\1hread\2"),
)


def blocking(name: str) -> str:
    """Return the source of a blocking module."""
    text = (PACKAGE / "aio" / f"_{name}.py").read_text(encoding="utf-8")
    for pattern, replacement in CHANGES:
        text = re.sub(pattern, replacement, text)
    head = f"# Made by `python tools/codegen/make_sync.py` from aio/_{name}.py. Do not edit.\n"
    ruff = [sys.executable, "-m", "ruff"]
    where = ["--stdin-filename", str(PACKAGE / "_sync" / f"{name}.py"), "-"]
    for step in (["check", "--fix", "--quiet", "--select", "I,F401"], ["format", "--quiet"]):
        text = subprocess.run(
            [*ruff, *step, *where], input=text, stdout=subprocess.PIPE, encoding="utf-8", check=True
        ).stdout
    return head + text


def main(arguments: list[str]) -> int:
    """Write or check the modules."""
    changed = []
    for name in MODULES:
        path, text = PACKAGE / "_sync" / f"{name}.py", blocking(name)
        if not path.exists() or path.read_text(encoding="utf-8") != text:
            changed.append(path.name)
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
