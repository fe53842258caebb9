"""Use the journal at $JOURNAL in a forked child, and print the error's class."""

import os
import sys

from nervix_ffi import ClosedError
from nervix_ffi.verdicts import WriteJournal

with WriteJournal(os.environ["JOURNAL"]) as journal:
    child = os.fork()
    if child == 0:
        try:
            journal.undetermined()
        except ClosedError as error:
            print(type(error).__name__)
        sys.stdout.flush()
        os._exit(0)
    os.waitpid(child, 0)
