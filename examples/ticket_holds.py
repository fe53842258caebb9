"""Holds seats in a theatre, and frees them when a hold is rejected. The box office is killed meanwhile, and started again.

python examples/ticket_holds.py
"""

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
    MODE ACK PARALLEL MAX 8 ACK TIMEOUT 30s RETRY POLICY BACKOFF 100ms MAX 2s ON QUIESCE SUSPEND
  TIMESTAMP NOW TO held INHERIT ALL UNBRANCHED FLUSH IMMEDIATE ON MESSAGE ERROR LOG ON GENERAL ERROR LOG;
START;
"""


class BoxOffice:
    """Holds seats. Each seat that is held has a file in ``folder``."""

    def __init__(self, session: nervix_ffi.Session, folder: Path) -> None:
        self.seats = folder / "seats"
        self.seats.mkdir(exist_ok=True)
        self.holds = session.open_producer("holds")
        self.journal = WriteJournal(folder / "holds.journal")
        self.journal.add_compensation("hold", self.free)
        self.journal.resume(self.holds)

    def hold(self, seat: str, customer: str) -> Write:
        """Holds a seat. Raises FileExistsError when somebody else does."""
        # A crash between these two lines leaves a seat without a hold. A real box office looks for such seats when it starts.
        (self.seats / seat).touch(exist_ok=False)
        return self.journal.submit(
            self.holds, [{"seat": seat, "customer": customer}], kind="hold", note=seat
        )

    def free(self, hold: Write) -> None:
        """Frees the seat of a rejected hold. The journal calls this at most once, in this run or in a later one."""
        (self.seats / hold.record.note).unlink()
        print(f"seat {hold.record.note} is free again: its hold was rejected ({hold.record.code})")


def sell_until_killed(server: str, folder: str) -> None:
    """The first run of the box office."""
    office = BoxOffice(nervix_ffi.connect(server, domain="theatre"), Path(folder))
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
    """Runs the box office twice, with an accident in between."""
    with tempfile.TemporaryDirectory() as folder, LoopbackNode(load=GRAPH) as node:
        first = subprocess.Popen(
            [sys.executable, __file__, node.uri, folder], stdout=subprocess.PIPE, text=True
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
            "execute", domain="theatre", statement="ALTER SCHEMA hold ADD FIELD price I64 OPTIONAL;"
        )

        with nervix_ffi.connect(node.uri, domain="theatre") as session:
            office = BoxOffice(session, Path(folder))
            for hold in office.journal.pending():
                with suppress(WriteRejected):
                    hold.wait(timeout=30)
            office.journal.close()
            office.holds.close()
        print("held in the end:", *sorted(seat.name for seat in office.seats.iterdir()))


if __name__ == "__main__":
    sell_until_killed(*sys.argv[1:]) if len(sys.argv) > 1 else main()
