"""``nervix clock``: the time of a domain."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict
from typing import Any

import click
from rich.live import Live
from rich.text import Text

from nervix_ffi import Clock
from nervix_ffi.cli._common import as_json, open_session, with_connection
from nervix_ffi.cli._output import format_timestamp, out, print_json
from nervix_ffi.errors import TypeMismatchError


def _line(clock: Clock) -> Text:
    reading = clock.read()
    try:
        now = reading.logical_time_at()
    except TypeMismatchError:
        return Text(f"{clock.domain} has no time: its clock is {reading.state}")
    speed = f", {reading.pacing.time_rate:g}x real time" if reading.pacing else ""
    return Text(f"{clock.domain}  {format_timestamp(now)[:-8]}{speed}")


@click.command()
@as_json
@with_connection
def clock(connect_options: dict[str, Any], json: bool) -> None:
    """Show a domain's time until Ctrl-C.

    A pipe receives one JSON line per tick or state change, with times in nanoseconds.
    """
    with (
        open_session(connect_options) as session,
        session.attach_clock() as attached,
        suppress(KeyboardInterrupt),
    ):
        if out.is_terminal and not json:
            with Live(get_renderable=lambda: _line(attached), console=out, refresh_per_second=10):
                for _ in attached:
                    pass
        for event in attached:
            print_json(
                {"event": type(event).__name__.removeprefix("Clock").lower(), **asdict(event)}
            )
