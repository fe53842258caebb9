"""Reserve seats with a write journal, and free rejected holds after a crash."""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import nervix_ffi
from nervix_ffi.enums import EndpointState
from nervix_ffi.testing import LoopbackNode
from nervix_ffi.verdicts import Write, WriteJournal, WriteRejected

GRAPH = """
CREATE UNPACED DOMAIN theatre;
USE theatre;
CREATE SCHEMA hold (seat STRING, customer STRING);
CREATE RELAY held SCHEMA hold UNBRANCHED;
CREATE CLIENT PRODUCER INGESTOR holds FROM SCHEMA hold
  MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s
  ON QUIESCE SUSPEND
  TIMESTAMP NOW
  TO held INHERIT ALL UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG
  ON GENERAL ERROR LOG;
START;
"""


class BoxOffice:
    """Seat reservations, stored as one file per seat in ``folder``."""

    def __init__(self, session: nervix_ffi.Session, folder: Path) -> None:
        self.seats = folder / "seats"
        self.seats.mkdir(exist_ok=True)
        self.holds = session.open_producer("holds")
        self.journal = WriteJournal(folder / "holds.journal")
        self.journal.add_compensation("hold", self.free)
        self.journal.resume(self.holds)

    def hold(self, seat: str, customer: str) -> Write:
        """Reserve a seat, or raise FileExistsError if it is taken."""
        # A crash between these two steps orphans the seat. A real application
        # would check for orphans at startup.
        (self.seats / seat).touch(exist_ok=False)
        return self.journal.submit(
            self.holds,
            [{"seat": seat, "customer": customer}],
            kind="hold",
            note=seat,
        )

    def free(self, hold: Write) -> None:
        """Free a rejected seat. Called at most once, even across restarts."""
        seat, code = hold.record.note, hold.record.code
        (self.seats / seat).unlink()
        print(f"seat {seat} is free again: its hold was rejected ({code})")


def sell_until_killed(server: str, folder: str) -> None:
    """Reserve seats before and during an outage, then wait to be killed."""
    office = BoxOffice(
        nervix_ffi.connect(server, domain="theatre"), Path(folder)
    )
    for seat in ("A1", "A2", "A3"):
        office.hold(seat, "Ada").wait(timeout=30)
        print(f"seat {seat} is held")
    print("online", flush=True)
    while office.holds.state is EndpointState.ACTIVE:
        time.sleep(0.01)
    for seat in ("B1", "B2"):
        office.hold(seat, "Bob")
        print(f"seat {seat} is held, and the theatre does not know yet")
    print("offline", flush=True)
    time.sleep(600)


def main() -> None:
    """Kill the box office during an outage, then restart it."""
    with (
        tempfile.TemporaryDirectory() as folder,
        LoopbackNode(load=GRAPH) as node,
    ):
        first = subprocess.Popen(
            [sys.executable, __file__, node.uri, folder],
            stdout=subprocess.PIPE,
            text=True,
        )
        with first:
            for line in first.stdout or ():
                print(line, end="")
                if line == "online\n":
                    node.control("accept", mode="refuse")
                    node.control("cut")
                if line == "offline\n":
                    first.kill()
        print("the box office was killed, and the theatre changes its schema")
        node.control("accept", mode="accept")
        node.control(
            "execute",
            domain="theatre",
            statement="ALTER SCHEMA hold ADD FIELD price I64 OPTIONAL;",
        )

        with nervix_ffi.connect(node.uri, domain="theatre") as session:
            office = BoxOffice(session, Path(folder))
            for hold in office.journal.pending():
                with suppress(WriteRejected):
                    hold.wait(timeout=30)
            office.journal.close()
            office.holds.close()
        print(
            "held in the end:",
            *sorted(seat.name for seat in office.seats.iterdir()),
        )


if __name__ == "__main__":
    sell_until_killed(*sys.argv[1:]) if len(sys.argv) > 1 else main()
