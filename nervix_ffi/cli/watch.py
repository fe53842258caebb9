"""``nervix watch``: the rows of a relay as they come."""

from __future__ import annotations

import time
from contextlib import nullcontext
from itertools import chain
from typing import Any

import click
from rich.live import Live
from rich.text import Text

from nervix_ffi import DeadlineError, Ended, Rows, Subscription
from nervix_ffi._text import printable
from nervix_ffi.cli.app import FAILED, as_json, connects, fail, opened
from nervix_ffi.cli.files import Writer, check_suffix
from nervix_ffi.cli.output import err, out, plain_rows, table_of

#: Seconds between two drawings. Nobody reads faster, and rows may come very fast.
PAUSE = 0.1


class Screen:
    """Rows as a table that grows. Of many that come at once, it shows the newest."""

    def __init__(self, names: tuple[str, ...]) -> None:
        self._names = names
        self._widths = [len(name) for name in names]
        #: How many lines are below the newest header.
        self._lines = out.height
        self._waiting: list[tuple[Rows, int]] = []
        self._drawn = 0.0

    def add(self, rows: Rows, most: int | None = None) -> None:
        """Takes some rows, or the first ``most`` of them."""
        self._waiting.append((rows, len(rows) if most is None else min(most, len(rows))))
        if time.monotonic() - self._drawn > PAUSE:
            self.flush()

    def flush(self) -> None:
        """Shows what was added."""
        self._drawn = time.monotonic()
        newest: list[dict[str, Any]] = []
        room = max(1, out.height - 3)
        left_out = sum(count for _, count in self._waiting)
        while self._waiting and len(newest) < room:
            rows, count = self._waiting.pop()
            newest = plain_rows(rows.schema, rows.rows()[:count][len(newest) - room :]) + newest
        self._waiting.clear()
        if newest:
            self._draw(
                [[_cell(row, name) for name in self._names] for row in newest],
                left_out - len(newest),
            )

    def _draw(self, cells: list[list[Text]], left_out: int) -> None:
        for cell in chain(*cells):
            cell.truncate(out.width // 2, overflow="ellipsis")
        self._widths = [
            max(width, *map(len, column)) for width, column in zip(self._widths, zip(*cells))
        ]
        header = self._lines + len(cells) > out.height - 2
        self._lines = len(cells) + (0 if header else self._lines)
        table = table_of(self._names, cells, header=header)
        if sum(self._widths) + 3 * len(self._widths) <= out.width:
            for column, width in zip(table.columns, self._widths):
                column.min_width = width
        if left_out:
            out.print(Text(f"... {left_out:,} more rows", style="dim"))
        out.print(table)


def _cell(row: dict[str, Any], name: str) -> Text:
    if name not in row:
        return Text("withheld", style="dim")
    return Text("null", style="dim") if row[name] is None else Text(printable(str(row[name])))


def follow(
    subscription: Subscription,
    sink: Screen | Writer,
    count: int | None = None,
    *,
    counted: bool = True,
) -> None:
    """Hands rows on as they come: ``count`` of them, or until Ctrl-C. ``counted`` shows how many there were."""
    seen = 0
    live = Live(
        get_renderable=lambda: Text(f"{seen:,} rows. Ctrl-C ends.", style="dim"),
        console=err,
        transient=True,
    )
    with live if counted else nullcontext():
        try:
            while count is None or seen < count:
                try:
                    event = subscription.next(timeout=PAUSE)
                except DeadlineError:
                    sink.flush()
                    continue
                if isinstance(event, Ended):
                    fail(f"The subscription has ended: {event.message or event.reason}", FAILED)
                if isinstance(event, Rows):
                    sink.add(event, None if count is None else count - seen)
                    seen += len(event)
        finally:
            sink.flush()


@click.command()
@click.argument("relay")
@click.option("-w", "--where", metavar="CONDITION", help='Only some rows: --where "cents > 1000".')
@click.option("-n", "--count", type=click.IntRange(1), help="End after so many rows.")
@click.option(
    "-o", "--output", metavar="FILE", help="Write to a .jsonl, .csv, .arrow or .parquet file."
)
@as_json
@connects
def watch(
    given: dict[str, Any],
    relay: str,
    where: str | None,
    count: int | None,
    output: str | None,
    json: bool,
) -> None:
    """Show the rows that pass RELAY from now on, until Ctrl-C.

    In a pipe they are JSON Lines. When rows may be missing, a line on the standard error says so.
    """
    if output is not None:
        check_suffix(output)
    with opened(given) as session, session.subscribe(relay, where=where) as rows:
        try:
            if output is None and out.is_terminal and not json:
                follow(rows, Screen(rows.schema.names), count)
            else:
                with Writer(output, rows.schema) as writer:
                    follow(rows, writer, count, counted=output is not None)
        except KeyboardInterrupt:
            if count is not None:
                raise
