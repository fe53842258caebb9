"""The demo shop that the documentation, the examples and ``nervix node`` use."""

from __future__ import annotations

import itertools
import logging
import math
import threading
import time
from collections.abc import Mapping

from nervix_ffi._util import Thread
from nervix_ffi.errors import Error
from nervix_ffi.testing._node import LoopbackError, LoopbackNode, library_protocol, shop_graph

#: The graph file of the demo shop. Pass it to ``LoopbackNode(load=...)`` for a shop without sales.
#: It is in the newest language that the library reads, and loads on a node of either version.
SHOP_GRAPH = shop_graph(library_protocol())

PRICES_CENTS = {"lamp": 4200, "bulb": 150, "shade": 1900, "cable": 600}
#: Trimming starts at twice this backlog, which is the most that the node's emitters report.
BACKLOG_BATCHES = 16
TRIM_TIMEOUT_S = 5.0
TRIM_INTERVAL_S = 0.25

logger = logging.getLogger("nervix_ffi.testing")


class DemoShop(LoopbackNode):
    """A loopback node that runs the demo shop and generates sales in the background.

    In the domain ``shop``, the ingestor ``till`` feeds the relay ``sales``, which the emitter
    ``ledger`` reads. While ``ledger`` has no consumer, its oldest deliveries are discarded, so
    the shop can run indefinitely, and ``STOP`` discards the rest. A real emitter keeps them all,
    applies backpressure, and makes ``STOP`` wait for a consumer.

    >>> from nervix_ffi.testing import DemoShop
    >>> with DemoShop() as shop, shop.connect() as session:
    ...     sorted(next(session.subscribe("sales").rows()))
    ['cents', 'item']

    Args:
        interval: Seconds between sales.
        prices: The items to sell in rotation, with their prices in cents.
        port: The port to listen on at 127.0.0.1. The default picks a free one.
        protocol: The protocol version, as for ``LoopbackNode``.

    Raises:
        LoopbackError: The node did not start.
    """

    def __init__(
        self,
        *,
        interval: float = 1.0,
        prices: Mapping[str, int] = PRICES_CENTS,
        port: int = 0,
        protocol: str | None = None,
    ) -> None:
        self._stopping = threading.Event()
        self._seller = Thread("nervix-demo-shop", self._sell, interval, dict(prices))
        super().__init__(
            load=SHOP_GRAPH, protocol=protocol, options=["--listen", f"127.0.0.1:{port}"]
        )
        self._seller.start()

    def stop(self) -> None:
        """Stop the sales and the node. Calling it again has no effect."""
        self._stopping.set()
        super().stop()
        self._seller.join()

    def _sell(self, interval: float, prices: Mapping[str, int]) -> None:
        sales = itertools.cycle({"item": item, "cents": cents} for item, cents in prices.items())
        due = time.monotonic() if prices else math.inf
        while not self._stopping.wait(min(due - time.monotonic(), TRIM_INTERVAL_S)):
            try:
                self._trim_ledger()
            except (Error, LoopbackError) as error:
                logger.debug("the demo shop could not trim its ledger: %s", error)
            if time.monotonic() < due:
                continue
            try:
                if not self._domain_is_stopping():
                    self.publish("sales", [next(sales)], domain="shop")
            except (Error, LoopbackError) as error:
                # Users are welcome to stop or alter the graph. Sales resume once they fit again.
                logger.debug("the demo shop skipped a sale: %s", error)
            due = time.monotonic() + interval

    def _trim_ledger(self) -> None:
        """Acknowledge the oldest deliveries of an unread ledger before it blocks sales or STOP."""
        keep = 0 if self._domain_is_stopping() else BACKLOG_BATCHES
        if self._unread_batches(own_consumers=0) < max(1, 2 * keep):
            return
        timeout = TRIM_TIMEOUT_S
        with (
            self.connect(domain="shop", timeout=timeout) as session,
            session.open_consumer("ledger", timeout=timeout) as ledger,
        ):
            while self._unread_batches(own_consumers=1) > keep:
                ledger.next(timeout=timeout).ack(timeout=timeout)

    def _domain_is_stopping(self) -> bool:
        return self._describe("DOMAIN").get("status") == "stopping"

    def _unread_batches(self, own_consumers: int) -> int:
        """Return the ledger's backlog, or 0 while a user's consumer is reading it."""
        status = self._describe("EMITTER ledger")
        unread = status.get("consumers") == str(own_consumers)
        return int(status["retained batches"]) if unread else 0

    def _describe(self, target: str) -> dict[str, str]:
        reply = self.control("execute", domain="shop", statement=f"DESCRIBE {target};")
        return dict(line.partition(": ")[::2] for line in reply["message"].splitlines())
