"""Exit while a daemon thread has taken a record, and has not written it yet."""

import logging
import sys
import threading
import time

import nervix_ffi

taken = threading.Event()


def write_slowly(record):
    taken.set()
    time.sleep(0.05)
    print(record.getMessage(), flush=True)
    return False


logging.getLogger("nervix_ffi").addFilter(write_slowly)
session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
session.execute("SHOW CLUSTER STATUS;", timeout=30)
threading.Thread(target=session.next_event, daemon=True).start()
print("OPEN", flush=True)
taken.wait()
