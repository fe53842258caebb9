"""Kill this process just before or after its nth durable step."""

import os

from nervix_ffi.verdicts._store import JournalFile


class Crash:
    """Counts the journal's commits as steps. ``place`` is "before" or "after"."""

    def __init__(self, place, number):
        self.place = place
        self.remaining = number
        real = JournalFile.atomically

        def atomically(file, function):
            changed = False

            def counted():
                nonlocal changed
                before = file._db.total_changes
                result = function()
                if changed := file._db.total_changes > before:
                    self.before_step()
                return result

            with file._mutex:
                result = real(file, function if file._db and file._db.in_transaction else counted)
                if changed:
                    self.after_step()
            return result

        JournalFile.atomically = atomically

    def before_step(self):
        self.remaining -= 1
        self._die("before")

    def after_step(self):
        self._die("after")

    def _die(self, place):
        if place == self.place and self.remaining <= 0:
            os.kill(os.getpid(), 9)  # SIGKILL, or TerminateProcess on Windows.
