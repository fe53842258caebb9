"""The loopback node: a test double for a Nervix server that runs on this machine."""

from nervix_ffi._util import publish as _publish
from nervix_ffi.testing._graph import PartialGraphWarning
from nervix_ffi.testing._node import LoopbackError, LoopbackNode, default_protocol
from nervix_ffi.testing._server import ScratchDomain
from nervix_ffi.testing._shop import SHOP_GRAPH, DemoShop

__all__ = [
    "SHOP_GRAPH",
    "DemoShop",
    "LoopbackError",
    "LoopbackNode",
    "PartialGraphWarning",
    "ScratchDomain",
    "default_protocol",
]

_publish(globals())
