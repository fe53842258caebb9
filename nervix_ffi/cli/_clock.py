"""``nervix clock``: the time of a domain."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict

import click
from rich.live import Live
from rich.text import Text

from nervix_ffi import Clock, Timestamp
from nervix_ffi.cli._common import open_session, with_common_options
from nervix_ffi.cli._output import out, print_json
from nervix_ffi.errors import TypeMismatchError


def _line(clock: Clock) -> Text:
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
            with Live(get_renderable=lambda: _line(attached), console=out, refresh_per_second=10):
                for _ in attached:
                    pass
        for event in attached:
            kind = type(event).__name__.removeprefix("Clock").lower()
            print_json({"event": kind, **asdict(event)})
