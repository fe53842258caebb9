"""Journal 50 batches. Arguments: journal path, server."""

import sys

import nervix_ffi
from nervix_ffi.verdicts import WriteJournal

with nervix_ffi.connect(sys.argv[2], domain="lab") as session, WriteJournal(sys.argv[1]) as journal:
    producer = session.open_producer("quick", "id U64, note STRING OPTIONAL")
    print("ready")
    for number in range(100, 150):
        journal.submit(producer, [{"id": number}]).wait()
