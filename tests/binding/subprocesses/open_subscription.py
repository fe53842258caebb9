"""Open a subscription, then exit normally, exit abruptly or wait for a signal."""

import os
import sys

import nervix_ffi

session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
subscription = session.subscribe("readings")
print("OPEN", flush=True)
if sys.argv[2] == "abrupt":
    os._exit(0)
elif sys.argv[2] == "wait":
    sys.stdin.read()
