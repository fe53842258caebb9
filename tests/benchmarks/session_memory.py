"""Print the memory used by each additional session, in bytes."""

import gc
import sys
from pathlib import Path

import nervix_ffi


def connect():
    session = nervix_ffi.connect(sys.argv[1])
    session.execute("SHOW CLUSTER STATUS;")
    return session


def memory():
    gc.collect()
    lines = Path("/proc/self/smaps_rollup").read_text().splitlines()
    return 1024 * int(next(line for line in lines if line.startswith("Anonymous:")).split()[1])


with connect():
    before = memory()
    sessions = [connect() for _ in range(50)]
    print((memory() - before) // len(sessions))
