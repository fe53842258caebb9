"""Terminal and JSON output."""

from __future__ import annotations

import json
import logging
import re
import sys
from collections.abc import Iterable, Sequence
from textwrap import dedent
from typing import Any

from rich.console import Console, ConsoleOptions, RenderableType
from rich.segment import Segment
from rich.table import Table
from rich.text import Text

from nervix_ffi import Gap
from nervix_ffi._native.lexer import redact
from nervix_ffi._results.outcome import Outcome
from nervix_ffi._util.text import escape_controls, printable


class _Console(Console):
    """A console on which no text can act as markup or as a terminal command."""

    def __init__(self, **options: Any) -> None:
        super().__init__(highlight=False, markup=False, emoji=False, **options)

    def render(
        self, renderable: RenderableType, options: ConsoleOptions | None = None
    ) -> Iterable[Segment]:
        for segment in super().render(renderable, options):
            if not segment.control:
                segment = segment._replace(text=escape_controls(segment.text))
            yield segment


#: Data goes to ``out`` and status messages to ``err``. In a terminal they share one console, so
#: that neither corrupts a live display.
_terminal = sys.stdout.isatty()
out = _Console(soft_wrap=not _terminal, width=None if _terminal else 1000)
err = out if _terminal and sys.stderr.isatty() else _Console(soft_wrap=True, stderr=True)

# These read the server's listings, which have no typed form.
_PAIR = re.compile(r"(\w[\w .-]*):(\s.*|)", re.DOTALL)
_KEY = re.compile(r" (\w+)=")


def print_status(message: str, style: str = "") -> None:
    err.print(safe_text(message, style))


def safe_text(message: str, style: str = "") -> Text:
    """Return styled text with terminal control characters escaped."""
    return Text("\n".join(map(printable, message.splitlines())), style=style)


class _LogHandler(logging.Handler):
    """Prints log records, staying silent until the first warning."""

    _warned = False

    def emit(self, record: logging.LogRecord) -> None:
        self._warned = self._warned or record.levelno > logging.INFO
        if not self._warned:
            return
        gap = record.args[-1] if isinstance(record.args, tuple) and record.args else None
        if isinstance(gap, Gap):
            print_status(f"Rows may be missing here: {gap}", "yellow")
        else:
            print_status(record.getMessage(), "dim")


def show_log() -> None:
    """Route the package's log to the console."""
    logger = logging.getLogger("nervix_ffi")
    logger.handlers = [_LogHandler()]
    logger.propagate = False
    logger.setLevel(logging.INFO)


def parse_listing(message: str) -> list[dict[str, str]]:
    """Return the rows of a SHOW listing or a DESCRIBE reply, or [] for any other message."""
    lines = [_KEY.split(line) for line in message.splitlines()]
    if all(len(parts) > 1 and " " not in parts[0] for parts in lines):
        return [{"name": parts[0], **dict(zip(parts[1::2], parts[2::2]))} for parts in lines]
    # Indented lines and list items belong to the value above them.
    pairs = [_PAIR.fullmatch(entry) for entry in re.split(r"\n(?=\w)", message)]
    if len(pairs) > 1 and all(pairs):
        return [{"name": pair[1], "value": dedent(pair[2]).strip()} for pair in pairs if pair]
    return []


def show_outcome(outcome: Outcome, *, as_json: bool = False) -> None:
    """Print a redacted reply. In a terminal, a listing that fits becomes a table."""
    message = redact(outcome.message)
    if as_json:
        print_json({"line": outcome.line, "message": message, "rows": parse_listing(message)})
        return
    if out.is_terminal and (rows := parse_listing(message)):
        names = list(dict.fromkeys(name for row in rows for name in row))
        cells = [[row.get(name, "") for name in names] for row in rows]
        table = make_table(names, cells, header=names != ["name", "value"])
        if out.measure(table, options=out.options.update_width(10_000)).maximum <= out.width:
            out.print(table)
            return
    out.print(safe_text(message))


def make_table(
    names: Sequence[str], rows: Iterable[Sequence[Any]], *, header: bool = True
) -> Table:
    table = Table(
        box=None, show_header=header, header_style="bold", pad_edge=False, padding=(0, 3, 0, 0)
    )
    for name in names:
        table.add_column(printable(name), overflow="fold")
    for row in rows:
        table.add_row(*(cell if isinstance(cell, Text) else safe_text(str(cell)) for cell in row))
    return table


def print_json(value: object) -> None:
    """Print a value as one line of JSON."""
    out.out(json.dumps(value, default=str))


def pluralize(count: int, noun: str) -> str:
    """Return a phrase such as "1 row" or "1,200 rows"."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
