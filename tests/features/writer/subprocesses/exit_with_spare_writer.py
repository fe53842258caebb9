"""Exit with a row that never completes, and a callback that moves it to an idle writer."""

import logging
import sys

import nervix_ffi

logging.basicConfig()
nervix_ffi._native.shutdown.EXIT_FLUSH_TIMEOUT_S = 0
producer = nervix_ffi.connect(sys.argv[1], domain="lab").open_producer("gated")
spare = producer.writer(linger=3600)
producer.writer(on_failure=lambda failure: spare.write(*failure.rows)).write({"id": 1})
