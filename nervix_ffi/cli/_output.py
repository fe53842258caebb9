"""What the commands print: outcomes, tables, values, JSON, and what the package logs."""

from __future__ import annotations

import json
import logging
import re
import sys
from collections.abc import Iterable, Sequence
from textwrap import dedent
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from nervix_ffi import Gap, to_datetime
from nervix_ffi._plexus.lexer import redact
from nervix_ffi._results.outcome import Outcome
from nervix_ffi._text import printable

#: Data goes to ``out``, and what is about it to ``err``. In a terminal they are one, so that a live line knows of both.
_terminal = sys.stdout.isatty()
out = Console(highlight=False, soft_wrap=not _terminal, width=None if _terminal else 1000)
err = (
    out
    if _terminal and sys.stderr.isatty()
    else Console(highlight=False, soft_wrap=True, stderr=True)
)

# These read the server's listings, which have no typed form.
_PAIR = re.compile(r"(\w[\w .-]*):(\s.*|)", re.DOTALL)
_KEY = re.compile(r" (\w+)=")


def say(message: str, style: str = "") -> None:
    """Prints something that is no data."""
    err.print(text_of(message, style))


def text_of(message: str, style: str = "") -> Text:
    """Return styled text with terminal control characters escaped."""
    return Text("\n".join(map(printable, message.splitlines())), style=style)


class _Lines(logging.Handler):
    """Shows what the package logs, such as a lost connection. That there is one is no news before one was lost."""

    _lost = False

    def emit(self, record: logging.LogRecord) -> None:
        self._lost = self._lost or record.levelno > logging.INFO
        if not self._lost:
            return
        gap = record.args[-1] if isinstance(record.args, tuple) and record.args else None
        if isinstance(gap, Gap):
            say(f"Rows may be missing here: {gap}", "yellow")
        else:
            say(record.getMessage(), "dim")


def show_log() -> None:
    """Shows what the package logs."""
    logger = logging.getLogger("nervix_ffi")
    logger.handlers, logger.propagate = [_Lines()], False
    logger.setLevel(logging.INFO)


def listed(message: str) -> list[dict[str, str]]:
    """Return the rows of a SHOW listing or a DESCRIBE reply, or [] for any other message."""
    lines = [_KEY.split(line) for line in message.splitlines()]
    if lines and all(len(parts) > 1 and " " not in parts[0] for parts in lines):
        return [{"name": parts[0], **dict(zip(parts[1::2], parts[2::2]))} for parts in lines]
    # Indented lines and list items belong to the value above them.
    pairs = [_PAIR.fullmatch(entry) for entry in re.split(r"\n(?=\w)", message)]
    if len(pairs) > 1 and all(pairs):
        return [{"name": pair[1], "value": dedent(pair[2]).strip()} for pair in pairs if pair]
    return []


def show_outcome(outcome: Outcome) -> None:
    """Print a redacted reply. In a terminal, a listing that fits becomes a table."""
    message = redact(outcome.message)
    if out.is_terminal and (rows := listed(message)):
        names = list(dict.fromkeys(name for row in rows for name in row))
        cells = [[row.get(name, "") for name in names] for row in rows]
        table = table_of(names, cells, header=names != ["name", "value"])
        if out.measure(table, options=out.options.update_width(10_000)).maximum <= out.width:
            out.print(table)
            return
    out.print(text_of(message))


def table_of(names: Sequence[str], rows: Iterable[Sequence[Any]], *, header: bool = True) -> Table:
    """A table without lines around it."""
    table = Table(
        box=None, show_header=header, header_style="bold", pad_edge=False, padding=(0, 3, 0, 0)
    )
    for name in names:
        table.add_column(printable(name), no_wrap=True)
    for row in rows:
        table.add_row(*(cell if isinstance(cell, Text) else text_of(str(cell)) for cell in row))
    return table


def print_json(value: object) -> None:
    """Prints a value as a line of JSON."""
    out.out(json.dumps(value, default=_other), highlight=False)


def _other(value: object) -> object:
    return value.hex() if isinstance(value, (bytes, memoryview)) else str(value)


def count_of(count: int, noun: str) -> str:
    """Return a phrase such as "1 row" or "1,200 rows"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def instant(nanoseconds: int) -> str:
    """A DATETIME as text."""
    return f"{to_datetime(nanoseconds):%Y-%m-%dT%H:%M:%S}.{nanoseconds % 10**9:09}Z"
