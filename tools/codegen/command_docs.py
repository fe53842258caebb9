"""Runs what ``docs/command.md`` shows, and writes into it what really comes out.

In a ``console`` block, a line after ``$`` is run in a terminal, and what stands after the prompt of the shell is typed there. To show
something else, change these lines and run ``python tools/codegen/command_docs.py``.
"""

from __future__ import annotations

import re
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from tests.support.terminal import CTRL_D, Terminal  # noqa: E402

PAGE = ROOT / "docs" / "command.md"

#: What the examples load.
FILES = {
    "trips.csv": "day,station,minutes\n2024-05-01,Harbour,12.5\n2024-05-01,Mill,31\n2024-05-02,Harbour,8\n",
    "sales.csv": "item,cents\nlamp,4200\ndesk,9900\nlamp,-4200\n",
    "visits.plexus": "CREATE SCHEMA visit (page STRING);\nCREATE RELAY visits SCHEMA visit UNBRANCHED;\nDROP EMITTER refunds;\n",
    "prices/all.csv": "item,cents\nlamp,4200\n",
}

PROMPT = re.compile(r"(\w+\*?>|\s+>)(?: |$)(.*)")


def run(command: str, lines: list[str], folder: Path, running: ExitStack) -> str:
    """What the terminal shows of a command. ``lines`` are the others of its block."""
    environment = {
        "PATH": f"{folder / 'bin'}:/usr/bin:/bin",
        "HOME": str(folder),
        "PYTHONPATH": str(ROOT),
    }
    terminal = Terminal(
        command, program=("/bin/bash", "-c"), rows=100, environment=environment, folder=folder
    )
    if command.startswith("nervix node"):  # It goes on while the later examples run.
        running.enter_context(terminal)
        return terminal.expect("nervix graph\n  nervix")
    with terminal:
        for typed in filter(None, (PROMPT.match(line) for line in lines)):
            terminal.until(
                lambda shown: PROMPT.fullmatch(shown.splitlines()[-1] if shown else "") is not None,
                "a prompt",
            )
            if typed[2]:
                terminal.enter(typed[2])
                terminal.expect(typed[2])
        terminal.type(CTRL_D)
        terminal.status()
        return terminal.text


def main() -> None:
    """Writes the page."""
    text = PAGE.read_text(encoding="utf-8")
    with tempfile.TemporaryDirectory() as name, ExitStack() as running:
        folder = Path(name)
        program = folder / "bin" / "nervix"
        for path, content in {
            **FILES,
            "bin/nervix": f'#!/bin/sh\nexec {sys.executable} -m nervix_ffi.cli "$@"\n',
        }.items():
            (folder / path).parent.mkdir(exist_ok=True)
            (folder / path).write_text(content, encoding="utf-8")
        program.chmod(0o755)

        def shown(block: re.Match[str]) -> str:
            parts = []
            for part in re.split(r"^\$ ", block[1], flags=re.MULTILINE)[1:]:
                command, *lines = part.rstrip().splitlines()
                if command.startswith("nervix node"):
                    running.close()
                parts.append(f"$ {command}\n{run(command, lines, folder, running)}".rstrip())
            return "```console\n" + "\n\n".join(parts) + "\n```"

        text = re.sub(r"^```console\n(.*?)^```$", shown, text, flags=re.MULTILINE | re.DOTALL)
    PAGE.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
