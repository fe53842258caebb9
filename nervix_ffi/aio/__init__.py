"""The asyncio API, which mirrors the blocking one (guide: "asyncio").

>>> async with nervix_ffi.aio.connect("http://node-1:47391") as session:
...     async with session.subscribe("sales", domain="shop") as sales:
...         async for event in sales:
...             print(event.rows())

Import events, outcomes and exceptions from ``nervix_ffi``. Cancelling a task ends its wait without
losing data.
"""

from nervix_ffi._plan.aio import Plan
from nervix_ffi._util import publish as _publish
from nervix_ffi._writer.aio import Receipt, Writer
from nervix_ffi.aio._clock import Clock, ClockReading
from nervix_ffi.aio._consumer import Consumer, Delivery
from nervix_ffi.aio._execution import Execution
from nervix_ffi.aio._in_flight import InFlight
from nervix_ffi.aio._producer import Producer, Submission
from nervix_ffi.aio._session import Session, connect
from nervix_ffi.aio._subscription import Subscription
from nervix_ffi.aio._transaction import Transaction

__all__ = [
    "Clock",
    "ClockReading",
    "Consumer",
    "Delivery",
    "Execution",
    "InFlight",
    "Plan",
    "Producer",
    "Receipt",
    "Session",
    "Submission",
    "Subscription",
    "Transaction",
    "Writer",
    "connect",
]

_publish(globals())
