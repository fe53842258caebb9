"""A client for Nervix, the clustered stream processor.

>>> with nervix_ffi.connect("http://node-1:47391", domain="shop") as session:
...     with session.subscribe("sales") as sales:
...         for event in sales:
...             print(event.rows())

The asyncio API is in ``nervix_ffi.aio``.
"""

import typing as _typing

from nervix_ffi._native.library import library

if not library().bundled:
    # Routes the C functions before any other module uses them.
    from nervix_ffi import _adapter  # noqa: F401

# isort: split
from nervix_ffi import enums as enums
from nervix_ffi import records as records
from nervix_ffi._data.batch import Batch, BatchData
from nervix_ffi._data.column import Column
from nervix_ffi._data.fields import Field
from nervix_ffi._data.schema import Schema
from nervix_ffi._data.values import REDACTED, Redacted
from nervix_ffi._load.options import ReadOptions
from nervix_ffi._load.result import LoadResult
from nervix_ffi._native.deadline import CancelToken
from nervix_ffi._native.library import get_include
from nervix_ffi._plan.sync import Plan
from nervix_ffi._plexus.statements import Statement
from nervix_ffi._results.clock_events import (
    ClockChanged,
    ClockEnded,
    ClockEvent,
    ClockGap,
    ClockTick,
)
from nervix_ffi._results.events import Event, Gap, Rows, SubscriptionEnded
from nervix_ffi._results.outcome import Outcome
from nervix_ffi._results.submission import FailedRows, RowCounts, SubmissionOutcome
from nervix_ffi._sync.clock import Clock, ClockReading
from nervix_ffi._sync.consumer import Consumer, Delivery
from nervix_ffi._sync.execution import Execution
from nervix_ffi._sync.in_flight import InFlight
from nervix_ffi._sync.producer import Producer, Submission
from nervix_ffi._sync.selector import Selector
from nervix_ffi._sync.session import Session, connect
from nervix_ffi._sync.subscription import Subscription
from nervix_ffi._sync.transaction import Transaction
from nervix_ffi._util import publish as _publish
from nervix_ffi._util.times import Duration, Timestamp
from nervix_ffi._writer.sync import Receipt, Writer
from nervix_ffi.errors import (
    BatchFailed,
    CancelledError,
    ClosedError,
    CommandFailed,
    ConnectError,
    DataError,
    DeadlineError,
    Error,
    EventOverflowError,
    IncompletePlanError,
    InterruptedReadError,
    InvalidArgumentError,
    MalformedRequest,
    NotAdmitted,
    OutcomeUnknown,
    ProcessingFailed,
    ProtocolError,
    ReferenceExpired,
    RejectedError,
    ReopenRequiredError,
    SettlementFailed,
    SubscriptionEndedError,
    TransactionError,
    TransportError,
    TypeMismatchError,
    UncertainError,
    UnsupportedError,
)

__all__ = [
    "REDACTED",
    "Batch",
    "BatchData",
    "BatchFailed",
    "CancelToken",
    "CancelledError",
    "Clock",
    "ClockChanged",
    "ClockEnded",
    "ClockEvent",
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
    "Duration",
    "Error",
    "Event",
    "EventOverflowError",
    "Execution",
    "FailedRows",
    "Field",
    "Gap",
    "InFlight",
    "IncompletePlanError",
    "InterruptedReadError",
    "InvalidArgumentError",
    "LoadResult",
    "MalformedRequest",
    "NotAdmitted",
    "Outcome",
    "OutcomeUnknown",
    "Plan",
    "ProcessingFailed",
    "Producer",
    "ProtocolError",
    "ReadOptions",
    "Receipt",
    "Redacted",
    "ReferenceExpired",
    "RejectedError",
    "ReopenRequiredError",
    "RowCounts",
    "Rows",
    "Schema",
    "Selector",
    "Session",
    "SettlementFailed",
    "Statement",
    "Submission",
    "SubmissionOutcome",
    "Subscription",
    "SubscriptionEnded",
    "SubscriptionEndedError",
    "Timestamp",
    "Transaction",
    "TransactionError",
    "TransportError",
    "TypeMismatchError",
    "UncertainError",
    "UnsupportedError",
    "Writer",
    "connect",
    "get_include",
    "library",
]

_publish(globals())

__version__: str

if not _typing.TYPE_CHECKING:

    def __getattr__(name):
        if name != "__version__":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib.metadata import version  # Slow to import.

        return version("nervix-ffi")
