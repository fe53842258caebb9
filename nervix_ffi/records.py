"""The records that calls return. Programs read them, and import them only for annotations."""

from nervix_ffi._data.arrow import ArrowRows
from nervix_ffi._data.fields import Level
from nervix_ffi._load.result import RowRange
from nervix_ffi._native.library import Library
from nervix_ffi._native.log import Notice
from nervix_ffi._plan.outline import PlanStep
from nervix_ffi._results.archives import (
    Backup,
    BackupDomain,
    Restore,
    RestoredDomain,
    RestoredUsers,
    RestoreStep,
    Upload,
)
from nervix_ffi._results.clock_events import Pacing
from nervix_ffi._results.completion import Suggestion, Suggestions
from nervix_ffi._results.graph import Domain, Graph, GraphEdge, GraphNode
from nervix_ffi._results.outcome import (
    Diagnostic,
    ImpactReport,
    OpenedSubscription,
    PreviewId,
    StatementOutcome,
    StatePage,
    TransactionStatus,
)
from nervix_ffi._results.submission import AckPolicy, Grant, WriterStats
from nervix_ffi._util import publish as _publish

__all__ = [
    "AckPolicy",
    "ArrowRows",
    "Backup",
    "BackupDomain",
    "Diagnostic",
    "Domain",
    "Grant",
    "Graph",
    "GraphEdge",
    "GraphNode",
    "ImpactReport",
    "Level",
    "Library",
    "Notice",
    "OpenedSubscription",
    "Pacing",
    "PlanStep",
    "PreviewId",
    "Restore",
    "RestoreStep",
    "RestoredDomain",
    "RestoredUsers",
    "RowRange",
    "StatePage",
    "StatementOutcome",
    "Suggestion",
    "Suggestions",
    "TransactionStatus",
    "Upload",
    "WriterStats",
]

_publish(globals())
