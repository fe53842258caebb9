"""Queue a write for a suspended ingestor, print its id, and wait."""

import sys

import nervix_ffi
from nervix_ffi.enums import Admission
from nervix_ffi.verdicts import WriteJournal

with nervix_ffi.connect(sys.argv[2], domain="lab") as session, WriteJournal(sys.argv[1]) as journal:
    producer = session.open_producer("quick", "id U64, note STRING OPTIONAL")
    while producer.admission is Admission.OPEN:
        pass
    print(journal.submit(producer, [{"id": 1}]).batch_id)
    sys.stdin.read()
