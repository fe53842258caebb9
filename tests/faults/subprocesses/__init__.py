"""Programs that the fault tests run in subprocesses, and their shared setup."""

import logging
import time
from collections.abc import Callable

FIELDS = "id U64, note STRING OPTIONAL"

# The tests expect an empty stderr.
logging.getLogger("nervix_ffi").addHandler(logging.NullHandler())


def expect_interrupt(call: Callable[[], object]) -> None:
    """Run a blocking call and print the time at which Ctrl-C interrupts it."""
    print("WAITING", flush=True)
    try:
        call()
    except KeyboardInterrupt:
        print(f"INTERRUPTED {time.time():.6f}", flush=True)
    else:
        print("RETURNED", flush=True)
