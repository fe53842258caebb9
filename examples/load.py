"""Load CSV, Parquet or JSON Lines: `python examples/load.py sales.csv`."""

import sys

import nervix_ffi

with (
    nervix_ffi.connect(domain="shop") as session,
    session.open_producer("till") as till,
):
    result = till.load(
        sys.argv[1],
        progress=lambda rows, _: print(f"{rows} rows", file=sys.stderr),
    )

print(result)  # A failed batch would have raised BatchFailed.
