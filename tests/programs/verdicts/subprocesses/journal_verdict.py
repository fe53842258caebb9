"""Print a write's rejection. Arguments: journal path, batch id."""

import sys

from nervix_ffi.verdicts import WriteJournal, WriteRejected

with WriteJournal(sys.argv[1]) as journal:
    try:
        journal.find(sys.argv[2]).wait()
    except WriteRejected as verdict:
        print(verdict)
