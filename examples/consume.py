"""Writes every sale of an emitter to a database, once, and goes on after lost connections and crashes."""

import sqlite3

import nervix_ffi

database = sqlite3.connect("sales.db")
database.execute(
    "CREATE TABLE IF NOT EXISTS sales (delivery BLOB, number INT, item TEXT, cents INT, UNIQUE (delivery, number))"
)


def store(delivery: nervix_ffi.Delivery) -> None:
    # A delivery that was not acknowledged comes again, with the same identity. Its rows are there then.
    rows = [
        (delivery.identity, number, row["item"], row["cents"])
        for number, row in enumerate(delivery.rows())
    ]
    with database:
        database.executemany("INSERT OR IGNORE INTO sales VALUES (?, ?, ?, ?)", rows)
    print(f"stored {len(rows)} sales", flush=True)


with nervix_ffi.connect(domain="shop") as session, session.open_consumer("ledger") as ledger:
    ledger.run(store)  # Acknowledges each delivery when the function returns.
