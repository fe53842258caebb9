"""A client for Nervix, the clustered stream processor.

>>> with nervix_ffi.connect("http://node-1:47391", domain="shop") as session:
...     with session.subscribe("sales") as sales:
...         for event in sales:
...             print(event.rows())

The asyncio API is in ``nervix_ffi.aio``.
"""

import typing

from nervix_ffi._native.library import Library, library

if not library().bundled:
    # Routes the C functions before any other module uses them.
    from nervix_ffi import _adapter  # noqa: F401

# isort: split
from nervix_ffi._data.arrow import Table
from nervix_ffi._data.batch import Batch, BatchData
from nervix_ffi._data.column import Column
from nervix_ffi._data.fields import Field, Level
from nervix_ffi._data.schema import Schema
from nervix_ffi._data.times import Duration, Timestamp
from nervix_ffi._data.values import REDACTED, Redacted
from nervix_ffi._files.options import ReadOptions
from nervix_ffi._include import get_include
from nervix_ffi._native.deadline import CancelToken
from nervix_ffi._native.log import Notice
from nervix_ffi._plexus.statements import Statement
from nervix_ffi._results.archives import (
    Backup,
    BackupDomain,
    Restore,
    RestoredDomain,
    RestoredUsers,
    RestoreStep,
    Upload,
)
from nervix_ffi._results.clock_events import (
    ClockChanged,
    ClockEnded,
    ClockEvent,
    ClockGap,
    ClockTick,
    Pacing,
)
from nervix_ffi._results.completion import Suggestion, Suggestions
from nervix_ffi._results.connection import ConnectionState
from nervix_ffi._results.contract import AckPolicy, Grant
from nervix_ffi._results.domain import Domain
from nervix_ffi._results.events import Event, Gap, Rows, SubscriptionEnded
from nervix_ffi._results.graph import Graph, GraphEdge, GraphNode
from nervix_ffi._results.load import LoadResult, RowRange
from nervix_ffi._results.outcome import (
    Diagnostic,
    ImpactReport,
    OpenedSubscription,
    Outcome,
    PreviewId,
    StatementOutcome,
    StatePage,
    TransactionStatus,
)
from nervix_ffi._results.plan_step import PlanStep
from nervix_ffi._results.submission import RowCounts, SubmissionOutcome
from nervix_ffi._results.writer import FailedRows, WriterStats
from nervix_ffi._selector import Selector
from nervix_ffi._sync.clock import Clock, ClockReading
from nervix_ffi._sync.consumer import Consumer, Delivery
from nervix_ffi._sync.execution import Execution
from nervix_ffi._sync.in_flight import InFlight
from nervix_ffi._sync.producer import Producer, Submission
from nervix_ffi._sync.script import Plan
from nervix_ffi._sync.session import Session, connect
from nervix_ffi._sync.subscription import Subscription
from nervix_ffi._sync.transaction import Transaction
from nervix_ffi._sync.writer import Receipt, Writer
from nervix_ffi.enums import (
    AckWindow,
    Admission,
    BatchDefect,
    CellState,
    ClockEndReason,
    ClockEventKind,
    ClockState,
    CompletionKind,
    CompletionStatus,
    Disposition,
    EndpointState,
    EndReason,
    EventKind,
    OpenRefusal,
    Origin,
    Part,
    ProcessingFailure,
    ReopenReason,
    RestorationCause,
    Settlement,
    SkipCause,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
    TransactionState,
    Type,
    UploadFailure,
)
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
    "AckPolicy",
    "AckWindow",
    "Admission",
    "Backup",
    "BackupDomain",
    "Batch",
    "BatchData",
    "BatchDefect",
    "BatchFailed",
    "CancelToken",
    "CancelledError",
    "CellState",
    "Clock",
    "ClockChanged",
    "ClockEndReason",
    "ClockEnded",
    "ClockEvent",
    "ClockEventKind",
    "ClockGap",
    "ClockReading",
    "ClockState",
    "ClockTick",
    "ClosedError",
    "Column",
    "CommandFailed",
    "CompletionKind",
    "CompletionStatus",
    "ConnectError",
    "ConnectionState",
    "Consumer",
    "DataError",
    "DeadlineError",
    "Delivery",
    "Diagnostic",
    "Disposition",
    "Domain",
    "Duration",
    "EndReason",
    "EndpointState",
    "Error",
    "Event",
    "EventKind",
    "EventOverflowError",
    "Execution",
    "FailedRows",
    "Field",
    "Gap",
    "Grant",
    "Graph",
    "GraphEdge",
    "GraphNode",
    "ImpactReport",
    "InFlight",
    "IncompletePlanError",
    "InterruptedReadError",
    "InvalidArgumentError",
    "Level",
    "Library",
    "LoadResult",
    "NotAdmitted",
    "Notice",
    "OpenRefusal",
    "OpenedSubscription",
    "Origin",
    "Outcome",
    "OutcomeUnknown",
    "Pacing",
    "Part",
    "Plan",
    "PlanStep",
    "PreviewId",
    "ProcessingFailed",
    "ProcessingFailure",
    "Producer",
    "ProtocolError",
    "ReadOptions",
    "Receipt",
    "Redacted",
    "ReferenceExpired",
    "RejectedError",
    "ReopenReason",
    "ReopenRequiredError",
    "RestorationCause",
    "Restore",
    "RestoreStep",
    "RestoredDomain",
    "RestoredUsers",
    "RowCounts",
    "RowRange",
    "Rows",
    "Schema",
    "Selector",
    "Session",
    "Settlement",
    "SettlementFailed",
    "SkipCause",
    "StatePage",
    "Statement",
    "StatementOutcome",
    "Submission",
    "SubmissionOutcome",
    "SubmissionRefusal",
    "SubmissionResult",
    "SubmissionUncertainty",
    "Subscription",
    "SubscriptionEnded",
    "SubscriptionEndedError",
    "Suggestion",
    "Suggestions",
    "Table",
    "Timestamp",
    "Transaction",
    "TransactionError",
    "TransactionState",
    "TransactionStatus",
    "TransportError",
    "Type",
    "TypeMismatchError",
    "UncertainError",
    "UnsupportedError",
    "Upload",
    "UploadFailure",
    "Writer",
    "WriterStats",
    "connect",
    "get_include",
    "library",
]

__version__: str

if not typing.TYPE_CHECKING:

    def __getattr__(name):
        if name != "__version__":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib.metadata import version  # Slow to import.

        return version("nervix-ffi")
