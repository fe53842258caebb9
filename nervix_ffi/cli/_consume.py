"""``nervix consume``: write the deliveries of an emitter to files."""

from __future__ import annotations

import os
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import click
from rich.text import Text

from nervix_ffi import Delivery
from nervix_ffi._files.options import FORMATS, TEXT_FORMATS
from nervix_ffi._files.writers import Writer
from nervix_ffi._platform import sync_directory
from nervix_ffi.cli._common import as_json, open_session, with_connection
from nervix_ffi.cli._output import err, out, print_json, print_status


def _store(delivery: Delivery, folder: Path, file_format: str) -> Path:
    """Write a delivery to its own file, atomically and durably."""
    path = folder / f"{delivery.identity.hex()}.{file_format}"
    part = path.with_name(f".part-{os.getpid()}-{path.name}")
    try:
        with Writer(part, file_format, delivery.schema) as writer:
            writer.add(delivery)
        with part.open("rb+") as file:
            os.fsync(file.fileno())
        part.replace(path)
    finally:
        part.unlink(missing_ok=True)
    sync_directory(folder)
    return path


@click.command()
@click.argument("emitter")
@click.option(
    "-o",
    "--output",
    metavar="FOLDER",
    help="The folder for the files, or - for standard output. The emitter's name by default.",
)
@click.option(
    "-f", "--format", "file_format", type=click.Choice(FORMATS), default="jsonl", show_default=True
)
@click.option("-n", "--count", type=click.IntRange(1), help="Stop after this many deliveries.")
@click.option(
    "--fields",
    help='The emitter\'s fields, if the server does not report them: "item STRING, cents I64".',
)
@click.option(
    "--credit-batches",
    type=click.IntRange(1, 1024),
    default=1,
    show_default=True,
    help="The most deliveries that the server assigns ahead.",
)
@click.option(
    "--credit-bytes",
    type=click.IntRange(1),
    help="The most bytes that the server assigns ahead. 8 MiB or one batch by default.",
)
@as_json
@with_connection
def consume(
    connect_options: dict[str, Any],
    emitter: str,
    output: str | None,
    file_format: str,
    count: int | None,
    fields: str | None,
    credit_batches: int,
    credit_bytes: int | None,
    json: bool,
) -> None:
    """Write each delivery of EMITTER to a file and print its name, until Ctrl-C.

    A delivery is acknowledged once it is on disk, and a redelivery replaces its file. With -o - it
    is acknowledged once it is printed, and a redelivery is printed again.
    """
    folder, to_stdout = Path(output or emitter), output == "-"
    if to_stdout and file_format not in TEXT_FORMATS:
        raise click.UsageError(f"-o - needs one of the formats {', '.join(TEXT_FORMATS)}.")
    with (
        open_session(connect_options) as session,
        session.open_consumer(
            emitter, fields, credit_batches=credit_batches, credit_bytes=credit_bytes
        ) as consumer,
        Writer(None, file_format, consumer.schema) if to_stdout else nullcontext() as stdout,
    ):
        if stdout is None:
            folder.mkdir(parents=True, exist_ok=True)
            if err.is_terminal:
                print_status(
                    f"Waiting for rows. Each delivery becomes a file in {folder}. Ctrl-C to stop.",
                    "dim",
                )
        try:
            for taken, delivery in enumerate(consumer, 1):
                if stdout is not None:
                    with delivery:
                        stdout.add(delivery)
                        stdout.flush()
                else:
                    with delivery:
                        path = _store(delivery, folder, file_format)
                    if json:
                        print_json({"file": str(path), "rows": len(delivery)})
                    else:
                        out.print(Text(str(path)))
                if taken == count:
                    return
        except KeyboardInterrupt:
            if count is not None:
                raise
