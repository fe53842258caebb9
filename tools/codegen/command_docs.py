"""Run the examples in ``docs/command.md``, update their output, and record ``docs/terminal.svg``.

In a ``console`` block, lines after ``$`` are run in a terminal, and text after a shell prompt is
typed into it. Edit those lines, then run ``python tools/codegen/command_docs.py``.
"""

from __future__ import annotations

import io
import re
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from rich.console import Console
from rich.text import Text

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))

from tests.support.terminal import CTRL_D, Terminal  # noqa: E402

PAGE = ROOT / "docs" / "command.md"
RECORDING = ROOT / "docs" / "terminal.svg"
RECORDED_SESSION = """\
$ nervix watch sales -n 3
$ nervix
shop> \\g
shop> SHOW CREATE SCHEMA sale;
shop>
"""

#: Input files for the examples.
FILES = {
    "trips.csv": "day,station,minutes\n"
    "2024-05-01,Harbour,12.5\n2024-05-01,Mill,31\n2024-05-02,Harbour,8\n",
    "sales.csv": "item,cents\nlamp,4200\ndesk,9900\nlamp,-4200\n",
    "visits.plexus": "CREATE SCHEMA visit (page STRING);\n"
    "CREATE RELAY visits SCHEMA visit UNBRANCHED;\n"
    "DROP EMITTER ledger;\n",
    "prices/all.csv": "item,cents\nlamp,4200\n",
}

PROMPT = re.compile(r"(\w+\*?>|\s+>)(?: |$)(.*)")


def run(
    command: str, lines: list[str], folder: Path, running: ExitStack, exports: dict[str, str]
) -> str:
    """Run a command, type the prompted input in ``lines``, and return the screen."""
    if match := re.fullmatch(r"export (\w+)=(.*)", command):
        exports[match[1]] = match[2]
        return ""
    environment = {
        "PATH": f"{folder / 'bin'}:/usr/bin:/bin",
        "HOME": str(folder),
        "PYTHONPATH": str(ROOT),
        **exports,
    }
    terminal = Terminal(
        command,
        program=("/bin/bash", "-c"),
        rows=100,
        columns=130,
        environment=environment,
        folder=folder,
    )
    if command.startswith("nervix node"):  # Keep it running for later examples.
        running.enter_context(terminal)
        return terminal.expect(" graph\n  nervix")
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


def save_recording(transcript: str) -> None:
    """Render a transcript as an SVG terminal window."""
    text = Text(transcript)
    text.highlight_regex(r"(?m)^(\$|shop>).*", "bold")
    text.highlight_regex(r"(?m)^(\$|shop>)", "green")
    console = Console(record=True, width=80, file=io.StringIO())
    console.print(text)
    # Drop rich's web fonts, so that the image loads nothing from a CDN.
    svg = re.sub(r"\s*@font-face \{.*?\}", "", console.export_svg(title="nervix"), flags=re.DOTALL)
    RECORDING.write_text(svg, encoding="utf-8")


def main() -> None:
    """Write the page and the recording."""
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

        exports: dict[str, str] = {}

        def replay(transcript: str) -> str:
            parts = []
            for part in re.split(r"^\$ ", transcript, flags=re.MULTILINE)[1:]:
                command, *lines = part.rstrip().splitlines()
                if command.startswith("nervix node"):
                    running.close()
                output = run(command, lines, folder, running, exports)
                parts.append(f"$ {command}\n{output}".rstrip())
            return "\n\n".join(parts)

        text = re.sub(
            r"^```console\n(.*?)^```$",
            lambda block: f"```console\n{replay(block[1])}\n```",
            text,
            flags=re.MULTILINE | re.DOTALL,
        )
        replay("$ nervix node")  # The examples changed the graph, so start afresh.
        save_recording(replay(RECORDED_SESSION))
    PAGE.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
