"""Open a session and end it in the way that END names."""

import os
import threading

import nervix_ffi

session = nervix_ffi.connect(os.environ["SERVER"], domain="garden", timeout=30)
execution = session.prepare("SHOW CREATE RELAY plants;")
execution.run()

end = os.environ["END"]
if end == "daemon threads":
    for call in (
        session.next_event,
        session.subscribe("smalls").next,
        lambda: session.execute("SHOW CLUSTER STATUS;"),
    ):
        threading.Thread(target=call, daemon=True).start()
elif end == "close":
    session.close()
elif end == "collect":
    session = execution = None
elif end == "kill":
    os.kill(os.getpid(), 9)
