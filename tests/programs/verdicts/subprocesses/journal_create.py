"""Create the journal as soon as a line arrives on standard input."""

import sys

from nervix_ffi.verdicts import WriteJournal

sys.stdin.readline()
WriteJournal(sys.argv[1]).close()
