"""``nervix clock``: the time of a domain."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict
from typing import Any

import click
from rich.live import Live
from rich.text import Text

from nervix_ffi import Clock
from nervix_ffi.cli._app import as_json, connects, opened
from nervix_ffi.cli._output import instant, out, print_json
from nervix_ffi.errors import TypeMismatchError


def _line(clock: Clock) -> Text:
    reading = clock.read()
    try:
        now = reading.logical_time_at()
    except TypeMismatchError:
        return Text(f"{clock.domain} has no time: its clock is {reading.state}")
    speed = f", {reading.pacing.time_rate:g} seconds of it a second" if reading.pacing else ""
    return Text(f"{clock.domain}  {instant(now)[:-8]}{speed}")


@click.command()
@as_json
@connects
def clock(given: dict[str, Any], json: bool) -> None:
    """Show the time of a domain, until Ctrl-C.

    In a pipe there is a line of JSON for each tick and each change of the clock, with times in nanoseconds.
    """
    with opened(given) as session, session.attach_clock() as followed, suppress(KeyboardInterrupt):
        if out.is_terminal and not json:
            with Live(get_renderable=lambda: _line(followed), console=out, refresh_per_second=10):
                for _ in followed:
                    pass
        for event in followed:
            print_json(
                {"event": type(event).__name__.removeprefix("Clock").lower(), **asdict(event)}
            )
