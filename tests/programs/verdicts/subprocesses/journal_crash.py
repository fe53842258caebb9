"""Journal writes of every kind, and die just before or after the nth durable step."""

import contextlib
import sys

import nervix_ffi
from nervix_ffi.verdicts import WriteJournal, WriteRejected
from tests.programs.verdicts.subprocesses.crash import Crash

path, server, crash_at = sys.argv[1:4]
number, start = map(int, sys.argv[4:])
Crash(crash_at, number)


def note(kind, batch_id):
    with open(path + "." + kind, "a") as file:
        file.write(batch_id + "\n")


with nervix_ffi.connect(server, domain="lab") as session:
    producer = session.open_producer("quick", "id U64, note STRING OPTIONAL")
    with WriteJournal(path) as journal:
        journal.on_rejected(lambda write: note("notified", write.batch_id))
        journal.add_compensation("hold", lambda write: note("undone", write.batch_id))
        for row_id in range(start, start + 3):
            write = journal.submit(producer, [{"id": row_id}], kind="hold")
            note("written", write.batch_id)
            with contextlib.suppress(WriteRejected):
                write.wait()
        for statement in (f"CREATE SCHEMA s{start} (i I64);", "CREATE SCHEMA row (i I64);"):
            note("written", journal.execute(session, statement, kind="hold").batch_id)
print("done")
