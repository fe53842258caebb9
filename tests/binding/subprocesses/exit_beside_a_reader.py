"""Exit with a batch in flight while daemon threads read the session's log."""

import logging
import sys
import threading

import nervix_ffi
from nervix_ffi._native import shutdown


def print_thread(record):
    if "unfinished batches" in record.getMessage():
        print(record.threadName, flush=True)
    return False


shutdown.EXIT_FLUSH_TIMEOUT_S = 0.1
logging.getLogger("nervix_ffi").addFilter(print_thread)
session = nervix_ffi.connect(sys.argv[1], domain="lab")
producer = session.open_producer("gated")
producer.submit([{"id": 1}])
for _ in range(4):
    threading.Thread(target=session.next_notice, daemon=True).start()
