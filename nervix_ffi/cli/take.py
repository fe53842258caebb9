"""``nervix take``: the rows of an emitter into files."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import click
from rich.text import Text

from nervix_ffi import Delivery
from nervix_ffi.cli.app import as_json, connects, opened
from nervix_ffi.cli.files import LINES, TABLES, Writer
from nervix_ffi.cli.output import err, out, print_json, say


def store(delivery: Delivery, folder: Path, suffix: str) -> Path:
    """Writes a delivery to a file of its own. When this returns, the file is on the disk."""
    path = folder / f"{delivery.identity.hex()}{suffix}"
    part = path.with_name(f".part-{path.name}")
    with Writer(part, delivery.consumer.schema) as writer:
        writer.add(delivery)
    _sync(part)
    part.replace(path)
    _sync(folder)
    return path


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


@click.command()
@click.argument("emitter")
@click.option(
    "-o",
    "--output",
    "folder",
    metavar="FOLDER",
    type=Path,
    help="Where the files go. The emitter's name by default.",
)
@click.option(
    "-f",
    "--format",
    "form",
    type=click.Choice([s[1:] for s in LINES + TABLES]),
    default="jsonl",
    show_default=True,
)
@click.option("-n", "--count", type=click.IntRange(1), help="End after so many deliveries.")
@click.option(
    "--fields",
    help='The fields of the emitter, if the server does not say them: "item STRING, cents I64".',
)
@as_json
@connects
def take(
    given: dict[str, Any],
    emitter: str,
    folder: Path | None,
    form: str,
    count: int | None,
    fields: str | None,
    json: bool,
) -> None:
    """Receive the rows of EMITTER into files, until Ctrl-C, and print the name of each file.

    Rows are acknowledged when they are on the disk. A delivery that comes again replaces its file, so every file counts once.
    """
    folder = folder or Path(emitter)
    folder.mkdir(parents=True, exist_ok=True)
    with opened(given) as session, session.open_consumer(emitter, fields) as consumer:
        if err.is_terminal:
            say(f"Waiting for rows. Each delivery becomes a file in {folder}. Ctrl-C ends.", "dim")
        try:
            for taken, delivery in enumerate(consumer, 1):
                with delivery:
                    path = store(delivery, folder, f".{form}")
                if json:
                    print_json({"file": str(path), "rows": len(delivery)})
                else:
                    out.print(Text(str(path)))
                if taken == count:
                    return
        except KeyboardInterrupt:
            if count is not None:
                raise
