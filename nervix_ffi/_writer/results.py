"""A writer's failed rows and counts."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from nervix_ffi._results.submission import RowCounts, SubmissionOutcome


@dataclass(frozen=True)
class FailedRows:
    """The rows of a writer's batch that was not completed (guide: "Single events").

    >>> failures: list[nervix_ffi.FailedRows] = []
    >>> with session.open_producer("till") as producer:
    ...     writer = producer.writer(on_failure=failures.append)
    ...     receipt = writer.write({"item": "lamp", "cents": 4200})
    >>> [row for failure in failures for row in failure.rows]
    []

    Attributes:
        rows: One dict per row, with the values as they were converted for sending.
        outcome: Whether the rows were not admitted, failed in the graph, or are unknown.
    """

    rows: list[dict[str, Any]] = field(repr=False)  # They may hold SENSITIVE values.
    outcome: SubmissionOutcome


@dataclass(frozen=True)
class WriterStats(RowCounts):
    """The row counts of a writer. Every row that ``write`` accepted is in exactly one of them.

    >>> with session.open_producer("till") as producer:
    ...     producer.writer().stats()
    WriterStats(completed=0, not_admitted=0, failed=0, unknown=0, pending=0)

    Attributes:
        pending: Rows that are buffered or in flight.
    """

    pending: int = 0

    def __str__(self) -> str:
        return f"{super().__str__()}, {self.pending} pending"
