"""Resume a load after a crash: `python examples/checkpoint.py sales.csv`."""

import sys
from pathlib import Path

import nervix_ffi

source = sys.argv[1]
checkpoint = Path(f"{source}.done")


def save(done: int, total: int | None) -> None:
    part = Path(f"{source}.done.part")
    part.write_text(str(done))
    part.replace(checkpoint)  # A kill never leaves half a number.


with (
    nervix_ffi.connect(domain="shop") as session,
    session.open_producer("till") as till,
):
    skip = int(checkpoint.read_text()) if checkpoint.exists() else 0
    print(till.load(source, skip=skip, progress=save))
