"""Start a node, print its PID and wait to be killed."""

import os

from nervix_ffi.testing import LoopbackNode

node = LoopbackNode(load=os.environ["GRAPH"])
print(node.pid, flush=True)
input()
