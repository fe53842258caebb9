"""Exit while a daemon thread has taken a record, and has not written it yet."""

import logging
import sys
import threading
import time

import nervix_ffi
from nervix_ffi._native.library import lib

taken = threading.Event()


def write_slowly(record):
    taken.set()
    time.sleep(0.05)
    print(record.getMessage(), flush=True)
    return False


logging.getLogger("nervix_ffi").addFilter(write_slowly)
uri, way = sys.argv[1:]
sessions = [nervix_ffi.connect(uri, domain="lab", timeout=30)]
sessions[0].execute("SHOW CLUSTER STATUS;", timeout=30)
print("OPEN", flush=True)
while not lib.nxx_session_has_records(sessions[0]._handle.log._session):
    time.sleep(0.001)
target = sessions[0].next_event if way == "read" else sessions.clear
threading.Thread(target=target, daemon=True).start()
taken.wait()
