"""``nervix consume``: write the deliveries of an emitter to files."""

from __future__ import annotations

import os
import re
from collections import OrderedDict
from contextlib import nullcontext, suppress
from operator import itemgetter
from pathlib import Path

import click
from rich.text import Text

from nervix_ffi import DeadlineError, Delivery
from nervix_ffi._load.options import FORMATS, TEXT_FORMATS
from nervix_ffi._util.platform import sync_directory
from nervix_ffi.cli._common import INTERRUPTED, StopSignals, fail, open_session, with_common_options
from nervix_ffi.cli._file_writer import FileWriter
from nervix_ffi.cli._output import err, out, print_json, print_status

#: The number of recent files that a redelivery can replace.
REMEMBERED_FILES = 100_000

#: A silent server must not delay the exit. It releases the consumer with the connection.
CLOSE_TIMEOUT_S = 3

_FILE_NAME = re.compile(r"(\d{12})-([0-9a-f]+)\.\w+")


class _Folder:
    """Files named ``NUMBER-IDENTITY``, which sort in the order of their first delivery."""

    def __init__(self, path: Path, file_format: str) -> None:
        self._path = path
        self._format = file_format
        self._numbers: OrderedDict[str, int] = OrderedDict()
        self._modified_ns: int | None = None

    def store(self, delivery: Delivery) -> Path:
        """Write a delivery to its own file, atomically and durably."""
        path = self._choose_path(delivery.identity.hex())
        part = path.with_name(f".part-{os.getpid()}-{path.name}")
        try:
            with FileWriter(part, self._format, delivery.schema) as writer:
                writer.add(delivery)
            with part.open("rb+") as file:
                os.fsync(file.fileno())
            part.replace(path)
            self._modified_ns = self._path.stat().st_mtime_ns
        finally:
            part.unlink(missing_ok=True)
        sync_directory(self._path)
        return path

    def _choose_path(self, identity: str) -> Path:
        if self._path.stat().st_mtime_ns != self._modified_ns:  # Another process was here.
            matches = filter(None, map(_FILE_NAME.fullmatch, os.listdir(self._path)))
            found = {match[2]: int(match[1]) for match in matches} | self._numbers
            self._numbers = OrderedDict(sorted(found.items(), key=itemgetter(1)))
        last = next(reversed(self._numbers.values()), 0)
        number = self._numbers.setdefault(identity, last + 1)
        while len(self._numbers) > REMEMBERED_FILES:
            self._numbers.popitem(last=False)
        return self._path / f"{number:012}-{identity}.{self._format}"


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
@click.option(
    "-n", "--count", type=click.IntRange(1), help="Stop after this many distinct batches."
)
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
@with_common_options
def consume(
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

    The files are numbered, so that load --ordered replays them in order. A delivery is acknowledged
    once it is on disk, and a redelivery replaces its file. With -o - it is acknowledged once it is
    printed, and a redelivery is printed again.
    """
    folder = Path(output or emitter)
    to_stdout = output == "-"
    files = _Folder(folder, file_format)
    if to_stdout and file_format not in TEXT_FORMATS:
        raise click.UsageError(f"-o - needs one of the formats {', '.join(TEXT_FORMATS)}.")
    with (
        open_session() as session,
        session.open_consumer(
            emitter, fields, credit_batches=credit_batches, credit_bytes=credit_bytes
        ) as consumer,
        FileWriter(None, file_format, consumer.schema) if to_stdout else nullcontext() as stdout,
        StopSignals(consumer.stop),
    ):
        if stdout is None:
            folder.mkdir(parents=True, exist_ok=True)
            if err.is_terminal:
                print_status(
                    f"Waiting for rows. Each delivery becomes a file in {folder}. Ctrl-C to stop.",
                    "dim",
                )
        identities: set[bytes] = set()
        try:
            for delivery in consumer:
                if stdout is not None:
                    with delivery:
                        stdout.add(delivery)
                        stdout.flush()
                else:
                    with delivery:
                        path = files.store(delivery)
                    if json:
                        print_json({"file": str(path), "rows": len(delivery)})
                    else:
                        out.print(Text(str(path)))
                if count is not None:
                    identities.add(delivery.identity)
                    if len(identities) == count:
                        break
        finally:
            with suppress(DeadlineError):
                consumer.close(timeout=CLOSE_TIMEOUT_S)
    if count is not None and len(identities) < count:
        fail("interrupted", INTERRUPTED)
