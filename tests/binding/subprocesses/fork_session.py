"""Check that a forked child cannot use inherited handles, but can open its own session."""

import os
import sys
import warnings
from functools import partial

import nervix_ffi

warnings.simplefilter("ignore", DeprecationWarning)  # Forking a process that has threads.
session = nervix_ffi.connect(os.environ["SERVER"], domain="garden", timeout=30)
subscription = session.subscribe("smalls")
for _ in range(3):
    child = os.fork()
    if child == 0:
        for call in (
            partial(session.execute, "SHOW CLUSTER STATUS;"),
            subscription.next,
            session.next_event,
        ):
            try:
                call()
            except nervix_ffi.ClosedError:
                continue
            sys.exit(3)
        session.close()
        del session, subscription
        with nervix_ffi.connect(os.environ["SERVER"], domain="garden", timeout=30) as mine:
            sys.exit(0 if mine.execute("SHOW CREATE RELAY plants;", timeout=30).completed else 4)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
assert session.execute("SHOW CREATE RELAY plants;", timeout=30).completed
subscription.close()
