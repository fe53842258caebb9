"""Store every sale in SQLite, without duplicates after a crash."""

import sqlite3

import nervix_ffi

database = sqlite3.connect("sales.db")
database.execute(
    "CREATE TABLE IF NOT EXISTS sales (delivery BLOB, number INT,"
    " item TEXT, cents INT, UNIQUE (delivery, number))"
)


def store(delivery: nervix_ffi.Delivery) -> None:
    # A redelivery has the same identity, so its rows are ignored.
    rows = [
        (delivery.identity, number, row["item"], row["cents"])
        for number, row in enumerate(delivery.rows())
    ]
    with database:
        database.executemany(
            "INSERT OR IGNORE INTO sales VALUES (?, ?, ?, ?)", rows
        )
    print(f"stored {len(rows)} sales", flush=True)


with (
    nervix_ffi.connect(domain="shop") as session,
    session.open_consumer("ledger") as ledger,
):
    ledger.run(store)  # Acknowledges each delivery when the function returns.
