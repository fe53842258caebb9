"""What the commands print: outcomes, tables, values, JSON, and what the package logs."""

from __future__ import annotations

import json
import logging
import re
import sys
from collections.abc import Iterable, Sequence
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from nervix_ffi import Gap, to_datetime
from nervix_ffi._lexer import redact
from nervix_ffi._text import printable
from nervix_ffi.outcome import Outcome

#: Data goes to ``out``, and what is about it to ``err``. In a terminal they are one, so that a live line knows of both.
_terminal = sys.stdout.isatty()
out = Console(highlight=False, soft_wrap=not _terminal, width=None if _terminal else 1000)
err = (
    out
    if _terminal and sys.stderr.isatty()
    else Console(highlight=False, soft_wrap=True, stderr=True)
)

_PAIR = re.compile(r"([\w .-]+): (.*)")
_FACTS = re.compile(r"(\S+)((?: \w+=\S*)+)")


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
    """The rows of a message that lists something. Empty when it is a sentence or a statement."""
    lines = message.splitlines()
    facts = [_FACTS.fullmatch(line) for line in lines]
    if lines and all(facts):
        return [
            {"name": fact[1], **dict(pair.split("=", 1) for pair in fact[2].split())}
            for fact in facts
            if fact
        ]
    pairs = [_PAIR.fullmatch(line) for line in lines]
    if len(lines) > 1 and all(pairs):
        return [{"name": pair[1], "value": pair[2]} for pair in pairs if pair]
    return []


def show_outcome(outcome: Outcome) -> None:
    """Prints what a server answered: as a table in a terminal, and as it is elsewhere."""
    rows = listed(redact(outcome.message)) if out.is_terminal else []
    if rows:
        out.print(
            table_of(
                list(rows[0]),
                [list(row.values()) for row in rows],
                header=list(rows[0]) != ["name", "value"],
            )
        )
    else:
        out.print(text_of(redact(outcome.message)))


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
