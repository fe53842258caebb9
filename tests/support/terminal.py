"""A terminal emulator for testing interactive commands."""

from __future__ import annotations

import os
import signal
import sys
import time
import warnings
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import pexpect
import pyte

TIMEOUT_S = 20.0

CTRL_C, CTRL_D, TAB = "\x03", "\x04", "\t"


class Terminal:
    """Runs ``nervix``, or another program, in a pseudo-terminal and renders its output."""

    def __init__(
        self,
        *arguments: str,
        program: Sequence[str] = (sys.executable, "-m", "nervix_ffi.cli"),
        rows: int = 30,
        columns: int = 100,
        environment: Mapping[str, str] | None = None,
        folder: Path | None = None,
    ) -> None:
        self._screen = pyte.Screen(columns, rows)
        self._stream = pyte.ByteStream(self._screen)
        inherited = {
            name: value for name, value in os.environ.items() if name not in ("COLUMNS", "LINES")
        }
        with warnings.catch_warnings():
            # Newer Pythons warn about forking with threads, which the child does not use.
            warnings.simplefilter("ignore", DeprecationWarning)
            self._child: Any = pexpect.spawn(
                program[0],
                [*program[1:], *arguments],
                cwd=folder,
                env={**inherited, "TERM": "xterm-256color", **(environment or {})},
                dimensions=(rows, columns),
            )

    def __enter__(self) -> Terminal:
        return self

    def __exit__(self, *_: object) -> None:
        self._child.close(force=True)

    @property
    def text(self) -> str:
        """The screen contents, without trailing spaces."""
        return "\n".join(line.rstrip() for line in self._screen.display).rstrip()

    def type(self, text: str) -> None:
        """Send keystrokes all at once."""
        self._child.send(text)

    def enter(self, text: str = "") -> None:
        """Type a line and press Enter."""
        self.type(f"{text}\r")

    def terminate(self) -> None:
        """Send SIGTERM."""
        self._child.kill(signal.SIGTERM)

    def resize(self, rows: int, columns: int) -> None:
        self._screen.resize(rows, columns)
        self._child.setwinsize(rows, columns)

    def expect(self, *texts: str, instead_of: str = "") -> str:
        """Wait until the screen contains all of `texts` but not `instead_of`, and return it."""
        return self.until(
            lambda shown: (
                all(text in shown for text in texts) and not (instead_of and instead_of in shown)
            ),
            str(texts),
        )

    def until(self, condition: Callable[[str], bool], label: str) -> str:
        """Wait until the screen satisfies `condition`, and return it."""
        deadline = time.monotonic() + TIMEOUT_S
        while not condition(self.text):
            assert time.monotonic() < deadline, f"instead of {label} the screen shows:\n{self.text}"
            assert self._read(), f"instead of {label} the command ended with:\n{self.text}"
        return self.text

    def status(self) -> int:
        """Wait for exit and return the status."""
        while self._read():
            pass
        self._child.close()
        status: int = self._child.exitstatus
        return status

    def _read(self) -> bool:
        """Render pending output. Return False at EOF."""
        try:
            data = self._child.read_nonblocking(65536, timeout=0.1)
        except pexpect.TIMEOUT:
            return True
        except pexpect.EOF:
            return False
        self._stream.feed(data)
        if b"\x1b[6n" in data:  # Cursor position request.
            self.type(f"\x1b[{self._screen.cursor.y + 1};{self._screen.cursor.x + 1}R")
        return True
