"""Open a subscription and leave it open."""

import sys

import nervix_ffi

session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
subscription = session.subscribe("readings")
print("OPEN", flush=True)
