"""Hold seats, and free those that the theatre refuses, even after a crash.

The graph answers each hold that reaches it with a confirmation or a refusal.
The journal covers the holds that do not reach it.

Settle an undetermined hold with ``confirm`` or ``free``. If you only call
``journal.resolve``, the hold has no confirmation, so the next start frees it.
"""

from __future__ import annotations

import sqlite3
import tempfile
import time
import uuid
from contextlib import closing, suppress
from pathlib import Path

import nervix_ffi
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import Write, WriteJournal

# A hold is refused if its price fails the cast. The emitter `confirmations`
# is attached, so a batch with a valid hold is accepted only after the box
# office has acknowledged the confirmation.
GRAPH = """
CREATE UNPACED DOMAIN theatre;
USE theatre;
CREATE SCHEMA request (id STRING, seat STRING, price STRING);
CREATE SCHEMA hold (id STRING, seat STRING, cents I64);
CREATE SCHEMA refusal (id STRING);
CREATE RELAY held SCHEMA hold UNBRANCHED;
CREATE RELAY refused SCHEMA refusal UNBRANCHED;
CREATE CLIENT PRODUCER INGESTOR holds FROM SCHEMA request
  MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
  ON QUIESCE SUSPEND
  TIMESTAMP NOW
  TO held SET id = input.id, seat = input.seat, cents = input.price AS I64
    UNBRANCHED FLUSH IMMEDIATE
    ON MESSAGE ERROR SEND TO refused SET id = input.id
  ON GENERAL ERROR LOG;
CREATE CLIENT CONSUMER EMITTER confirmations FROM held TO SCHEMA hold
  MODE ACK SEQUENTIAL ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
  INHERIT ALL BATCH MAX MESSAGES 64 MAX SIZE 64KiB FLUSH IMMEDIATE
  ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
CREATE CLIENT CONSUMER EMITTER refusals FROM refused TO SCHEMA refusal
  MODE ACK SEQUENTIAL ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
  INHERIT ALL BATCH MAX MESSAGES 64 MAX SIZE 64KiB FLUSH IMMEDIATE
  ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
START;
"""


class BoxOffice:
    """The only process that holds the seats stored in ``folder``."""

    def __init__(self, session: nervix_ffi.Session, folder: Path) -> None:
        self.database = folder / "seats.db"
        self.sql(
            "CREATE TABLE IF NOT EXISTS holds "
            "(id TEXT PRIMARY KEY, seat TEXT UNIQUE, confirmed DEFAULT 0)"
        )
        self.journal = WriteJournal(folder / "holds.journal")
        self.recover()
        self.confirmations = session.open_consumer("confirmations")
        self.refusals = session.open_consumer("refusals")
        self.producer = session.open_producer("holds")
        self.journal.add_compensation("hold", self.compensate)
        self.journal.resume(self.producer)

    def sql(self, statement: str, *params: str) -> list[str]:
        """Commit a statement, and return the first column of its rows."""
        # One connection per call, because compensate runs in another thread.
        with closing(sqlite3.connect(self.database)) as db, db:
            return [row[0] for row in db.execute(statement, params)]

    def recover(self) -> None:
        """Finish what the last run left behind, before anything is sent."""
        for write in self.journal.unfinished():
            self.compensate(write)
            self.journal.mark_compensated(write)
        # An unconfirmed hold that the journal is not tracking was either
        # refused or never journalled.
        tracked = self.journal.pending() + self.journal.undetermined()
        notes = {write.record.note for write in tracked}
        for hold_id in self.unconfirmed() - notes:
            self.free(hold_id, "the theatre does not have it")

    def unconfirmed(self) -> set[str]:
        """Return the IDs of the holds that the graph has not answered."""
        return set(self.sql("SELECT id FROM holds WHERE NOT confirmed"))

    def hold(self, seat: str, price: str) -> None:
        """Hold a seat, or raise sqlite3.IntegrityError if it is taken."""
        hold_id = uuid.uuid4().hex
        self.sql("INSERT INTO holds (id, seat) VALUES (?, ?)", hold_id, seat)
        row = {"id": hold_id, "seat": seat, "price": price}
        try:
            self.journal.submit(
                self.producer, [row], kind="hold", note=hold_id, timeout=0
            )
        except nervix_ffi.Error:
            self.free(hold_id, "the journal did not take it")
            raise

    def free(self, hold_id: str, why: str) -> None:
        """Free a seat if this hold still has it. This can be repeated."""
        seats = self.sql("SELECT seat FROM holds WHERE id = ?", hold_id)
        self.sql("DELETE FROM holds WHERE id = ?", hold_id)
        for seat in seats:
            print(f"seat {seat} is free again: {why}")

    def compensate(self, write: Write) -> None:
        """Free the seat of a hold that never reached the graph."""
        record = write.record
        self.free(record.note, f"the write was rejected ({record.code})")

    def serve(self, seconds: float) -> None:
        """Read answers until every hold has one, or the time is up."""
        deadline = time.monotonic() + seconds
        while self.unconfirmed() and time.monotonic() < deadline:
            for consumer in (self.confirmations, self.refusals):
                try:
                    delivery = consumer.next(timeout=0.05)
                except (TimeoutError, nervix_ffi.InterruptedReadError):
                    continue
                with delivery:  # Acknowledged only after the commits.
                    for row in delivery.rows():
                        if consumer is self.refusals:
                            self.free(row["id"], "the graph refused it")
                        else:
                            self.confirm(row["id"])

    def confirm(self, hold_id: str) -> None:
        """Record that the theatre has the hold."""
        self.sql("UPDATE holds SET confirmed = 1 WHERE id = ?", hold_id)

    def close(self) -> None:
        """List the holds that need a manual check, and close everything."""
        for write in self.journal.undetermined():
            hold_id = write.record.note
            if hold_id in self.unconfirmed():
                print(f"hold {hold_id} is undetermined: confirm or free it")
            else:  # Its answer shows that it reached the graph.
                self.journal.resolve(write, accepted=True)
        self.journal.close(timeout=2)
        self.confirmations.close()
        self.refusals.close()
        with suppress(TimeoutError):  # The next run reads the missing answers.
            self.producer.close(timeout=2)


def sell(
    server: str, folder: Path, prices: dict[str, str], seconds: float = 30
) -> None:
    """Run the box office once, and hold the seats in ``prices``."""
    with (
        nervix_ffi.connect(server, domain="theatre") as session,
        closing(BoxOffice(session, folder)) as office,
    ):
        for seat, price in prices.items():
            office.hold(seat, price)
        office.serve(seconds)
        print("held:", *office.sql("SELECT seat FROM holds ORDER BY seat"))


def main() -> None:
    """Show a refusal by the graph, and a rejection after a restart."""
    with (
        tempfile.TemporaryDirectory() as folder,
        LoopbackNode(load=GRAPH) as node,
    ):
        sell(node.uri, Path(folder), {"A1": "4200", "A2": "a lot"})

        print("the ingestor is suspended, so B1 stays in the journal")
        node.control("suspend", domain="theatre", ingestor="holds")
        sell(node.uri, Path(folder), {"B1": "3500"}, seconds=0)

        print("the schema changes before the next run")
        change = "ALTER SCHEMA request ADD FIELD customer STRING OPTIONAL;"
        node.control("execute", domain="theatre", statement=change)
        node.control("resume", domain="theatre", ingestor="holds")
        sell(node.uri, Path(folder), {})


if __name__ == "__main__":
    main()
