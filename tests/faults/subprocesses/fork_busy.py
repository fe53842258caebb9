"""Fork while other threads are in calls."""

import os
import sys
import threading
import warnings

import nervix_ffi

warnings.filterwarnings("ignore", category=DeprecationWarning)
session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)


def busy():
    while True:
        session.execute("SHOW CLUSTER STATUS;", timeout=30)


for _ in range(3):
    threading.Thread(target=busy, daemon=True).start()
for _ in range(10):
    child = os.fork()
    if child == 0:
        with nervix_ffi.connect(sys.argv[1], domain="lab", timeout=20) as own:
            assert own.execute("SHOW CLUSTER STATUS;", timeout=20).completed
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
print("DONE", flush=True)
