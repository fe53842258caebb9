"""A client of Nervix, the clustered stream processor.

>>> with nervix_ffi.connect("http://node-1:47391", domain="shop") as session, session.subscribe("sales") as sales:
...     for event in sales:
...         print(event.rows())

The enumerations are in ``nervix_ffi.enums``, and every exception is in ``nervix_ffi.errors``.
"""

import typing

# Routes the C functions before any other module uses them.
from nervix_ffi._runtime import adapter as _adapter  # noqa: F401

# isort: split
from nervix_ffi._data.batch import Batch
from nervix_ffi._data.column import Column
from nervix_ffi._data.schema import Field, Schema
from nervix_ffi._data.values import REDACTED, Redacted, from_datetime, to_datetime
from nervix_ffi._files.options import ReadOptions
from nervix_ffi._include import get_include
from nervix_ffi._native.deadline import CancelToken
from nervix_ffi._native.library import Library, library
from nervix_ffi._results.archives import Upload
from nervix_ffi._results.clock_events import ClockChanged, ClockEnded, ClockGap, ClockTick, Pacing
from nervix_ffi._results.contract import AckPolicy, Grant
from nervix_ffi._results.events import Event, Gap, Rows, SubscriptionEnded
from nervix_ffi._results.load import LoadResult, RowRange
from nervix_ffi._results.outcome import ImpactReport, Outcome, PreviewId
from nervix_ffi._results.plan_step import PlanStep
from nervix_ffi._results.submission import SubmissionOutcome
from nervix_ffi._runtime.write_buffer import FailedRows, WriterStats
from nervix_ffi._sync.clock import Clock, ClockReading
from nervix_ffi._sync.consumer import Consumer, Delivery
from nervix_ffi._sync.execution import Execution
from nervix_ffi._sync.producer import Producer, Submission
from nervix_ffi._sync.script import Plan
from nervix_ffi._sync.session import Session, connect
from nervix_ffi._sync.subscription import Subscription
from nervix_ffi._sync.transaction import Transaction
from nervix_ffi._sync.writer import Receipt, Writer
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

__all__ = [
    "REDACTED",
    "AckPolicy",
    "Batch",
    "BatchFailed",
    "CancelToken",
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
    "Error",
    "Event",
    "Execution",
    "FailedRows",
    "Field",
    "Gap",
    "Grant",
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
    "PreviewId",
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
    "SubmissionOutcome",
    "Subscription",
    "SubscriptionEnded",
    "SubscriptionEndedError",
    "Transaction",
    "TransactionError",
    "TransportError",
    "UncertainError",
    "Upload",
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
