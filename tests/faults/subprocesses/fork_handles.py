"""Use inherited and new sessions after a fork."""

import os
import sys
import time
import warnings

import nervix_ffi

# CPython warns at every fork with threads.
warnings.filterwarnings("ignore", category=DeprecationWarning)
session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
subscription = session.subscribe("readings", name="s")
execution = session.prepare("SHOW CLUSTER STATUS;")
print("READY", flush=True)
sys.stdin.readline()
rows = subscription.next(timeout=30)
view = rows.frame
child = os.fork()
if child == 0:
    for call in (
        lambda: session.execute("SHOW CLUSTER STATUS;"),
        lambda: session.next_event(),
        lambda: subscription.next(),
        lambda: execution.run(),
        lambda: session.prepare("SHOW CLUSTER STATUS;"),
    ):
        started_at = time.monotonic()
        try:
            call()
        except nervix_ffi.ClosedError:
            assert time.monotonic() - started_at < 1
        else:
            print("an old handle answered", flush=True)
    session.close()
    with nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30) as own:
        assert own.execute("SHOW CREATE RELAY readings;", timeout=30).completed
        with own.subscribe("readings", name="s") as mine:
            print("CHILD", flush=True)
            assert mine.next(timeout=30).rows()[0]["id"] == 2
    print("CHILD DONE", flush=True)
    sys.exit(0)
_, status = os.waitpid(child, 0)
assert bytes(view)[4:8] in (b"NXSM", b"NXEL")
assert subscription.next(timeout=30).rows()[0]["id"] == 2
assert execution.run(timeout=30).completed
print("PARENT", status, flush=True)
