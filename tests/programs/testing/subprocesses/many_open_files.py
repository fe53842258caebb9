"""Start a node with more than 1024 file descriptors open."""

import os
import resource

from nervix_ffi.testing import LoopbackNode

hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(
    resource.RLIMIT_NOFILE, (2000 if hard == resource.RLIM_INFINITY else min(2000, hard), hard)
)
descriptors = [os.open(os.devnull, os.O_RDONLY) for _ in range(1100)]
with LoopbackNode() as node:
    assert node.counts()
