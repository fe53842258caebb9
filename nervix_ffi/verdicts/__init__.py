"""A durable journal for programs that must learn the outcome of every write, even after a crash.

"Accepted" means that the graph took responsibility for a batch. Rows that it then refuses go to its
ON MESSAGE ERROR route, not to the journal. See the guide "The write journal".

``python -m nervix_ffi.verdicts FILE`` lists a journal's unresolved writes.
"""

from nervix_ffi._util import publish as _publish
from nervix_ffi.verdicts._journal import Write, WriteJournal, WriteRejected, WriteUndetermined
from nervix_ffi.verdicts._sender import MUTATION_ERROR_CLASSES, classify_mutation_error
from nervix_ffi.verdicts._store import JournalError, Record

__all__ = [
    "MUTATION_ERROR_CLASSES",
    "JournalError",
    "Record",
    "Write",
    "WriteJournal",
    "WriteRejected",
    "WriteUndetermined",
    "classify_mutation_error",
]

_publish(globals())
