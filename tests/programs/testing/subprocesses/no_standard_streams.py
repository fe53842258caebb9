"""Start a node with stdin and stdout closed."""

import os

from nervix_ffi.testing import LoopbackNode

output = os.dup(1)
os.closerange(0, 2)
with LoopbackNode(load="CREATE UNPACED DOMAIN lawn;") as node:
    assert node.counts()
os.write(output, b"it started")
