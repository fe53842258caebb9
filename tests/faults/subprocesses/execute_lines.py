"""Connect, then execute each line of the standard input."""

import logging
import sys
from typing import Any

import nervix_ffi
from tests.faults.certificates import CREDENTIALS

#: Less than one attempt may take, so that waiting for a silent candidate fails.
TIMEOUT_S = 9

logging.disable()
server, ca_file = sys.argv[1:]
options: dict[str, Any] = {"ca_file": ca_file, **CREDENTIALS}
with nervix_ffi.connect(server, domain="lab", timeout=TIMEOUT_S, **options) as session:
    for line in sys.stdin:
        session.execute(line, timeout=TIMEOUT_S)
        print("DONE")
