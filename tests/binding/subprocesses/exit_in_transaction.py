"""Exit with a transaction open. Arguments: server, statement."""

import sys

import nervix_ffi

session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
tx = session.transaction()
assert tx.begin().completed
tx.execute(sys.argv[2])
