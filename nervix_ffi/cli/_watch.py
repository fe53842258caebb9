"""``nervix watch`` and ``nervix clock``: follow a relay's rows or a domain's time."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from dataclasses import asdict
from functools import partial
from json import dumps, loads
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from rich.live import Live
from rich.text import Text

from nervix_ffi import REDACTED, Batch, Event, Gap, Rows, Schema, Subscription, SubscriptionEnded
from nervix_ffi._data.arrow import ArrowRows, import_pyarrow
from nervix_ffi._data.convert import format_rows
from nervix_ffi._load.options import FORMATS
from nervix_ffi._load.paths import detect_format
from nervix_ffi._native.library import library
from nervix_ffi._sync.clock import Clock
from nervix_ffi._util.text import escape_controls, printable
from nervix_ffi._util.times import Timestamp
from nervix_ffi.cli._common import FAILED, StopSignals, fail, open_session, with_common_options
from nervix_ffi.cli._output import err, make_table, out, pluralize, print_json
from nervix_ffi.errors import DeadlineError, SubscriptionEndedError, TypeMismatchError

if TYPE_CHECKING:
    from nervix_ffi.cli._file_writer import FileWriter

FLUSH_INTERVAL_S = 0.1
#: How long a stopped recording may take to write the rows that it has already received.
DRAIN_TIMEOUT_S = 5
#: Spare terminal cells in each column, so that slightly wider values do not move the others.
COLUMN_SLACK = 4
COLUMN_GAP = 3


class _RepackedRows(ArrowRows):
    """An event of another library, which has no Arrow form, converted through its dicts."""

    def __init__(self, event: Rows) -> None:
        arrow = import_pyarrow()
        fields = event.schema.fields
        schema = Schema(tuple(f._replace(nullable=f.nullable or f.sensitive) for f in fields))
        rows = [{k: None if v is REDACTED else v for k, v in row.items()} for row in event.rows()]
        batch = Batch.from_data(schema, rows).to_arrow()
        marked = arrow.schema(
            column.with_metadata({"nervix.redacted": "true"}) if field.sensitive else column
            for field, column in zip(fields, batch.schema)
        )
        self._batch = arrow.RecordBatch.from_arrays(batch.columns, schema=marked)

    def __len__(self) -> int:
        return len(self._batch)

    def __arrow_c_array__(self, requested_schema: object = None) -> tuple[object, object]:
        capsules: tuple[object, object] = self._batch.__arrow_c_array__()
        return capsules


class Screen:
    """A growing table, or blocks for wide rows. Of a burst of rows, it shows the newest."""

    def __init__(self, names: tuple[str, ...]) -> None:
        self._names = names
        self._widths = [0] * len(names)
        self._lines_since_header = out.height
        self._pending: list[tuple[Rows | _RepackedRows, int]] = []

    def add(self, rows: Rows | _RepackedRows, limit: int | None = None) -> None:
        """Queue the rows, or the first ``limit`` of them."""
        self._pending.append((rows, len(rows) if limit is None else min(limit, len(rows))))

    def flush(self) -> None:
        lines: list[bytes] = []
        room = max(1, out.height - 3)
        total = sum(count for _, count in self._pending)
        while self._pending and len(lines) < room:
            rows, count = self._pending.pop()
            formatted = format_rows(rows, {"format": "jsonl"}).splitlines()
            lines = formatted[:count][len(lines) - room :] + lines
        self._pending.clear()
        if lines:
            cells = [[_cell(row, name) for name in self._names] for row in map(loads, lines)]
            self._draw(cells, total - len(lines))

    def _draw(self, cells: list[list[Text]], omitted: int) -> None:
        if omitted:
            out.print(Text(f"... {pluralize(omitted, 'more row')}", style="dim"))
        needed = [
            max(len(name), *(cell.cell_len for cell in column))
            for name, column in zip(self._names, zip(*cells))
        ]
        if not _fits(needed):
            self._draw_blocks(cells)
            return
        # Printed rows cannot be realigned, so wider columns start under a new header.
        widened = any(need > width for need, width in zip(needed, self._widths))
        if widened:
            spare = (out.width - sum(map(max, needed, self._widths))) // len(needed) - COLUMN_GAP
            slack = max(0, min(COLUMN_SLACK, spare))
            self._widths = [max(width, need + slack) for need, width in zip(needed, self._widths)]
        if not _fits(self._widths):
            self._widths = needed
            widened = True
        header = widened or self._lines_since_header + len(cells) > out.height - 2
        self._lines_since_header = len(cells) + (0 if header else self._lines_since_header)
        table = make_table(self._names, cells, header=header)
        for column, width in zip(table.columns, self._widths):
            column.min_width = width
        out.print(table)

    def _draw_blocks(self, cells: list[list[Text]]) -> None:
        """Show one field a line, as psql's expanded mode does."""
        self._lines_since_header = out.height
        for row in cells:
            out.rule(style="dim")
            names = (Text(printable(name), style="bold") for name in self._names)
            out.print(make_table(["", ""], zip(names, row), header=False))


def _fits(widths: list[int]) -> bool:
    return sum(widths) + COLUMN_GAP * len(widths) <= out.width


def _cell(row: dict[str, Any], name: str) -> Text:
    if name not in row:
        return Text("redacted", style="dim")
    value = row[name]
    if value is None:
        return Text("null", style="dim")
    text = value if isinstance(value, str) else dumps(value, ensure_ascii=False)
    return Text(escape_controls(text).replace("\n", "\\n").replace("\t", "\\t"))


def _events(subscription: Subscription, stop: StopSignals | None) -> Iterator[Event | None]:
    """Yield events, or None after an idle interval. After a signal, yield those still queued."""
    while stop is None or not stop.received:
        try:
            yield subscription.next(timeout=FLUSH_INTERVAL_S)
        except DeadlineError:
            yield None
    deadline = time.monotonic() + DRAIN_TIMEOUT_S
    while (event := subscription._poll()) is not None:
        if time.monotonic() > deadline:
            fail("The output is incomplete: rows arrived faster than they were written.", FAILED)
        yield event


def follow(
    subscription: Subscription,
    sink: Screen | FileWriter,
    count: int | None = None,
    *,
    show_count: bool = True,
    stop: StopSignals | None = None,
) -> int | None:
    """Pass rows to a sink until there are ``count`` of them, or until a signal.

    Returns:
        A lower bound on the number of missing rows, or None if there was no gap.
    """
    seen = 0
    missing = None
    flushed = 0.0
    live = Live(
        get_renderable=lambda: Text(f"{pluralize(seen, 'row')}. Ctrl-C to stop.", style="dim"),
        console=err,
        transient=True,
    )
    with live if show_count else nullcontext():
        try:
            for event in _events(subscription, stop):
                if isinstance(event, SubscriptionEnded):
                    raise SubscriptionEndedError(
                        f"The subscription has ended: {event.message or event.reason}"
                    )
                if isinstance(event, Gap):
                    missing = (missing or 0) + (event.count or 0)
                elif isinstance(event, Rows):
                    if event.schema.fields != subscription.schema.fields:
                        raise SubscriptionEndedError(
                            "The relay's schema has changed; watch it again."
                        )
                    rows = event if library().bundled else _RepackedRows(event)
                    sink.add(rows, None if count is None else count - seen)
                    seen += len(event)
                    if count is not None and seen >= count:
                        return missing
                if time.monotonic() - flushed >= FLUSH_INTERVAL_S:
                    sink.flush()
                    flushed = time.monotonic()
        finally:
            sink.flush()
    if count is not None:
        raise KeyboardInterrupt
    return missing


@click.command()
@click.argument("relay")
@click.option("-w", "--where", metavar="CONDITION", help='Filter rows: --where "cents > 1000".')
@click.option("-n", "--count", type=click.IntRange(1), help="Stop after this many rows.")
@click.option("-o", "--output", metavar="FILE", help="Write to a file; its suffix sets the format.")
@click.option("-f", "--format", "file_format", type=click.Choice(FORMATS), help="Set the format.")
@click.option(
    "--dropping",
    is_flag=True,
    help="Let the server drop rows rather than slow the relay down for this connection.",
)
@click.option(
    "--sample-rate",
    metavar="SHARE",
    type=click.FloatRange(0, 1, min_open=True),
    help="Receive only this share of the rows, drawn at random.",
)
@with_common_options
def watch(
    relay: str,
    where: str | None,
    count: int | None,
    output: str | None,
    file_format: str | None,
    dropping: bool,
    sample_rate: float | None,
    json: bool,
) -> None:
    """Show the rows that pass RELAY from now on, until Ctrl-C.

    A pipe receives JSON Lines. If a file or pipe may have missed rows, the exit status is 1; use
    consume when every row matters.
    """
    path = None if output == "-" else output
    on_screen = out.is_terminal and not (output or file_format or json)
    file_format = file_format or ("jsonl" if path is None else detect_format(path))
    if file_format is None:
        raise click.UsageError(f"{path} does not end in .{', .'.join(FORMATS)}; pass --format.")
    with open_session() as session:
        subscribe = partial(
            session.subscribe, relay, where=where, dropping=dropping, sample_rate=sample_rate
        )
        if on_screen:
            try:
                with subscribe() as rows:
                    follow(rows, Screen(rows.schema.names), count)
            except KeyboardInterrupt:
                if count is not None:
                    raise
            return
        from nervix_ffi.cli._file_writer import FileWriter  # Imports pyarrow, which is slow.

        with StopSignals() as stop, subscribe() as rows:
            stop.forceable = path is None or (Path(path).exists() and not Path(path).is_file())
            _warn_about_redaction(rows.schema)
            with FileWriter(path, file_format, rows.schema, redacted=True) as writer:
                missing = follow(rows, writer, count, show_count=path is not None, stop=stop)
    if missing is not None:
        lacks = f"lacks at least {pluralize(missing, 'row')}" if missing else "may lack rows"
        fail(f"The output {lacks}. To receive every row, use nervix consume on an emitter.", FAILED)


def _warn_about_redaction(schema: Schema) -> None:
    if names := ", ".join(field.name for field in schema.fields if field.sensitive):
        message = (
            f"Warning: SENSITIVE fields are not recorded, so a load cannot restore them: {names}. "
            "To keep their values, use nervix consume on an emitter."
        )
        err.print(Text(printable(message), style="yellow"), soft_wrap=True)


def _format_time(clock: Clock) -> Text:
    reading = clock.read()
    try:
        now = Timestamp(reading.logical_time_at()).to_datetime()
    except TypeMismatchError:
        return Text(f"{clock.domain} has no time: its clock is {reading.state}")
    speed = f", {reading.pacing.time_rate:g}x real time" if reading.pacing else ""
    return Text(f"{clock.domain}  {now:%Y-%m-%dT%H:%M:%S}.{now.microsecond // 10_000:02}{speed}")


@click.command()
@with_common_options
def clock(json: bool) -> None:
    """Show a domain's time until Ctrl-C.

    A pipe receives one JSON line per tick or state change, with times in nanoseconds.
    """
    with open_session() as session, session.attach_clock() as attached, suppress(KeyboardInterrupt):
        if out.is_terminal and not json:
            with Live(
                get_renderable=lambda: _format_time(attached), console=out, refresh_per_second=10
            ):
                for _ in attached:
                    pass
        for event in attached:
            kind = type(event).__name__.removeprefix("Clock").lower()
            print_json({"event": kind, **asdict(event)})
