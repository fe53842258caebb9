"""A client of Nervix, the clustered stream processor.

>>> with nervix_ffi.connect("http://node-1:47391", domain="shop") as session, session.subscribe("sales") as sales:
...     for event in sales:
...         print(event.rows())

The enumerations are in ``nervix_ffi.enums``, and every exception is in ``nervix_ffi.errors``.
"""

import typing

from nervix_ffi import _adapter  # noqa: F401 - routes the C functions before any module uses them
from nervix_ffi._files.options import ReadOptions
from nervix_ffi._include import get_include
from nervix_ffi._library import Library, library
from nervix_ffi._plan_step import PlanStep
from nervix_ffi._write_buffer import FailedRows, WriterStats
from nervix_ffi._writer import Receipt, Writer
from nervix_ffi.batch import Batch
from nervix_ffi.cancel import Cancel
from nervix_ffi.clock import Clock, ClockReading
from nervix_ffi.clock_events import ClockChanged, ClockEnded, ClockGap, ClockTick, Pacing
from nervix_ffi.column import Column
from nervix_ffi.consumer import Consumer, Delivery
from nervix_ffi.errors import (
    BatchFailed,
    CancelledError,
    ClosedError,
    CommandFailed,
    ConnectError,
    DataError,
    DeadlineError,
    Error,
    IncompletePlanError,
    InterruptedReadError,
    InvalidArgumentError,
    RejectedError,
    ReopenRequiredError,
    SettlementFailed,
    SubscriptionEndedError,
    TransactionError,
    TransportError,
    UncertainError,
)
from nervix_ffi.events import Ended, Event, Gap, Rows
from nervix_ffi.execution import Execution
from nervix_ffi.loaded import LoadResult, RowRange
from nervix_ffi.outcome import ImpactReport, Outcome
from nervix_ffi.producer import Producer, Submission
from nervix_ffi.schema import Field, Schema
from nervix_ffi.script import Plan
from nervix_ffi.session import Session, connect
from nervix_ffi.subscription import Subscription
from nervix_ffi.transaction import Transaction
from nervix_ffi.values import REDACTED, Redacted, from_datetime, to_datetime

__all__ = [
    "REDACTED",
    "Batch",
    "BatchFailed",
    "Cancel",
    "CancelledError",
    "Clock",
    "ClockChanged",
    "ClockEnded",
    "ClockGap",
    "ClockReading",
    "ClockTick",
    "ClosedError",
    "Column",
    "CommandFailed",
    "ConnectError",
    "Consumer",
    "DataError",
    "DeadlineError",
    "Delivery",
    "Ended",
    "Error",
    "Event",
    "Execution",
    "FailedRows",
    "Field",
    "Gap",
    "ImpactReport",
    "IncompletePlanError",
    "InterruptedReadError",
    "InvalidArgumentError",
    "Library",
    "LoadResult",
    "Outcome",
    "Pacing",
    "Plan",
    "PlanStep",
    "Producer",
    "ReadOptions",
    "Receipt",
    "Redacted",
    "RejectedError",
    "ReopenRequiredError",
    "RowRange",
    "Rows",
    "Schema",
    "Session",
    "SettlementFailed",
    "Submission",
    "Subscription",
    "SubscriptionEndedError",
    "Transaction",
    "TransactionError",
    "TransportError",
    "UncertainError",
    "Writer",
    "WriterStats",
    "connect",
    "from_datetime",
    "get_include",
    "library",
    "to_datetime",
]

__version__: str

if not typing.TYPE_CHECKING:

    def __getattr__(name):
        if name != "__version__":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib.metadata import version  # It takes long to import.

        return version("nervix-ffi")
