"""Exit while daemon threads are blocked in the fake library."""

from __future__ import annotations

import threading

from nervix_ffi import connect
from tests.abi.fake.support import URI, wait_until_blocked

session = connect(URI)
for call in (lambda: session.execute("wait"), session.next_event, lambda: connect("http://wait")):
    threading.Thread(target=call, daemon=True).start()
wait_until_blocked(3)
