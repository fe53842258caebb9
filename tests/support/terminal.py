"""The command in a terminal: what somebody types, and what the screen shows then."""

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
    """Runs ``nervix``, or another program, in a pseudo-terminal, and draws what it prints on a screen."""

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
            # Newer versions of Python warn of threads, which the child does not need.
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
        """What the screen shows, without the spaces at the end of lines."""
        return "\n".join(line.rstrip() for line in self._screen.display).rstrip()

    def type(self, text: str) -> None:
        """Types, as fast as a paste."""
        self._child.send(text)

    def enter(self, text: str = "") -> None:
        """Types a line."""
        self.type(f"{text}\r")

    def terminate(self) -> None:
        """Ends the command as a service manager does."""
        self._child.kill(signal.SIGTERM)

    def resize(self, rows: int, columns: int) -> None:
        """Gives the window another size."""
        self._screen.resize(rows, columns)
        self._child.setwinsize(rows, columns)

    def expect(self, *texts: str, instead_of: str = "") -> str:
        """Waits until the screen shows all these texts, and not ``instead_of``, and returns it."""
        return self.until(
            lambda shown: (
                all(text in shown for text in texts) and not (instead_of and instead_of in shown)
            ),
            str(texts),
        )

    def until(self, condition: Callable[[str], bool], what: str) -> str:
        """Waits until the screen is as it should be, and returns it."""
        deadline = time.monotonic() + TIMEOUT_S
        while not condition(self.text):
            assert time.monotonic() < deadline, f"instead of {what} the screen shows:\n{self.text}"
            assert self._read(), f"instead of {what} the command ended with:\n{self.text}"
        return self.text

    def status(self) -> int:
        """Waits for the end, and returns the exit status."""
        while self._read():
            pass
        self._child.close()
        status: int = self._child.exitstatus
        return status

    def _read(self) -> bool:
        """Draws what comes within a moment. False at the end."""
        try:
            data = self._child.read_nonblocking(65536, timeout=0.1)
        except pexpect.TIMEOUT:
            return True
        except pexpect.EOF:
            return False
        self._stream.feed(data)
        if b"\x1b[6n" in data:  # Where is the cursor?
            self.type(f"\x1b[{self._screen.cursor.y + 1};{self._screen.cursor.x + 1}R")
        return True
