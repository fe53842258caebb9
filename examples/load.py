"""Loads a CSV, Parquet or JSON Lines file: `python examples/load.py sales.csv`."""

import sys

import nervix_ffi

with nervix_ffi.connect(domain="shop") as session, session.open_producer("till") as till:
    loaded = till.load(sys.argv[1], progress=lambda rows, _: print(f"{rows} rows", file=sys.stderr))

print(loaded)  # It also has the rows that failed, and why.
sys.exit(0 if loaded.completed else 1)
