"""The outcome of a submitted batch, and rows counted by outcome."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any

from nervix_ffi._native.library import CData, lib
from nervix_ffi._native.marshal import call_with_outputs
from nervix_ffi._util.enum import enum_or_int
from nervix_ffi._util.text import printable_text
from nervix_ffi._util.times import Duration
from nervix_ffi.enums import (
    AckWindow,
    BatchDefect,
    ProcessingFailure,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
)
from nervix_ffi.errors import BatchFailed, NotAdmitted, OutcomeUnknown, ProcessingFailed


@dataclass(frozen=True)
class Grant:
    """The credit and batch limits of a producer or consumer (guide: "Sending rows").

    Attributes:
        batches: The most batches in flight.
        bytes: The most bytes of Arrow IPC in flight.
        max_batch_rows: The most rows in one batch.
        max_batch_bytes: The most bytes of Arrow IPC in one batch.
    """

    batches: int
    bytes: int
    max_batch_rows: int
    max_batch_bytes: int


@dataclass(frozen=True)
class AckPolicy:
    """The acknowledgement settings of an ingestor or emitter.

    Attributes:
        window: Whether batches are acknowledged sequentially or in parallel.
        outstanding: The most unacknowledged batches; 1 for SEQUENTIAL.
        ack_timeout: How long the server waits for an acknowledgement.
        retry_backoff: The delay before the first retry.
        retry_max_backoff: The longest delay between retries.
    """

    window: AckWindow | int
    outstanding: int
    ack_timeout: Duration
    retry_backoff: Duration
    retry_max_backoff: Duration


@dataclass(frozen=True)
class SubmissionOutcome:
    """The outcome of a submitted batch (guide: "Sending rows").

    A detail that does not apply to the result is None.

    Attributes:
        result: COMPLETED, NOT_ADMITTED, PROCESSING_FAILED or OUTCOME_UNKNOWN. After the last
            two, the batch may have had effects.
        message: An explanation, if the batch was not completed.
        refusal: The reason for NOT_ADMITTED.
        defect: The problem, if the refusal is INVALID_BATCH.
        failure: The reason for PROCESSING_FAILED.
        uncertainty: The reason for OUTCOME_UNKNOWN.
        malformed: Whether the server ended the session over a malformed or oversized frame, which
            may be this batch. Do not resend it, even if it is idempotent (Client manual, T-6).
            Always False with another library.
    """

    result: SubmissionResult | int
    message: str = ""
    refusal: SubmissionRefusal | int | None = None
    defect: BatchDefect | int | None = None
    failure: ProcessingFailure | int | None = None
    uncertainty: SubmissionUncertainty | int | None = None
    malformed: bool = False

    @property
    def completed(self) -> bool:
        """Whether the graph completed the batch."""
        return self.result == SubmissionResult.COMPLETED

    def __str__(self) -> str:
        codes = (self.result, self.refusal, self.defect, self.failure, self.uncertainty)
        summary = " ".join(
            getattr(code, "name", f"number {code}") for code in codes if code is not None
        )
        caveat = " (it may have had effects)" if self.failure or self.uncertainty else ""
        text = f"the batch ended {summary}{caveat}"
        if self.message:
            text += f": {printable_text(self.message)}"
        if self.defect == BatchDefect.MALFORMED:
            text += "; bytes must be an Arrow IPC stream, so pass other rows as a list of dicts"
        return text


_COMPLETED = SubmissionOutcome(SubmissionResult.COMPLETED)

#: The uncertainty that ``nxx_submission_failure`` adds to those of the shared header.
_MALFORMED = 4

_COUNTED_AS: dict[int, str] = {
    SubmissionResult.COMPLETED: "completed",
    SubmissionResult.NOT_ADMITTED: "not_admitted",
    SubmissionResult.PROCESSING_FAILED: "failed",
}


def status_of(outcome: SubmissionOutcome | None) -> str:
    """Return the attribute of ``RowCounts`` that counts an outcome."""
    return _COUNTED_AS.get(outcome.result, "unknown") if outcome else "unknown"


@dataclass(frozen=True)
class RowCounts:
    """Rows, counted by the outcome of their batch. Counts can be added (guide: "Sending rows").

    >>> print(nervix_ffi.RowCounts(completed=5) + nervix_ffi.RowCounts(completed=1, failed=2))
    6 completed, 0 not admitted, 2 failed, 0 unknown

    Attributes:
        completed: Rows whose batch the graph completed.
        not_admitted: Rows that were refused or never sent. They had no effect.
        failed: Rows whose batch failed in the graph, possibly after some effects.
        unknown: Rows that were sent and may have had effects.
    """

    completed: int = 0
    not_admitted: int = 0
    failed: int = 0
    unknown: int = 0

    def __add__(self, other: RowCounts) -> RowCounts:
        if not isinstance(other, RowCounts):
            return NotImplemented
        return RowCounts(
            self.completed + other.completed,
            self.not_admitted + other.not_admitted,
            self.failed + other.failed,
            self.unknown + other.unknown,
        )

    def __str__(self) -> str:
        return (
            f"{self.completed} completed, {self.not_admitted} not admitted, "
            f"{self.failed} failed, {self.unknown} unknown"
        )

    @staticmethod
    def _of(outcome: SubmissionOutcome | None, rows: int) -> RowCounts:
        return RowCounts(**{status_of(outcome): rows})


@dataclass(frozen=True)
class WriterStats(RowCounts):
    """The row counts of a writer. Every row that ``write`` accepted is in exactly one of them.

    >>> with session.open_producer("till") as producer:
    ...     producer.writer().stats()
    WriterStats(completed=0, not_admitted=0, failed=0, unknown=0, pending=0)

    Attributes:
        completed: Rows that the graph completed.
        not_admitted: Rows that never entered the graph.
        failed: Rows whose batch failed in the graph.
        unknown: Rows whose outcome was lost.
        pending: Rows that are buffered or in flight.
    """

    pending: int = 0

    def __str__(self) -> str:
        return f"{super().__str__()}, {self.pending} pending"


@dataclass(frozen=True)
class FailedRows:
    """The rows of a writer's batch that was not completed (guide: "Writers").

    >>> failures: list[nervix_ffi.FailedRows] = []
    >>> with session.open_producer("till") as producer:
    ...     writer = producer.writer(on_failure=failures.append)
    ...     receipt = writer.write({"item": "lamp", "cents": 4200})
    >>> [row for failure in failures for row in failure.rows]
    []

    Attributes:
        rows: One dict per row, with the values as they were converted for sending. Times are
            ``Timestamp`` and ``Duration``.
        outcome: Whether the rows were not admitted, failed in the graph, or are unknown.
    """

    rows: list[dict[str, Any]] = field(repr=False)  # They may hold SENSITIVE values.
    outcome: SubmissionOutcome


#: From the most certain to the least.
_FAILURES: dict[int, type[BatchFailed]] = {
    SubmissionResult.NOT_ADMITTED: NotAdmitted,
    SubmissionResult.PROCESSING_FAILED: ProcessingFailed,
    SubmissionResult.OUTCOME_UNKNOWN: OutcomeUnknown,
}


def least_certain(failures: Iterable[SubmissionOutcome]) -> SubmissionOutcome:
    """Return the first of the outcomes that leave the most doubt about their effects."""
    doubt = {result: rank for rank, result in enumerate(_FAILURES)}
    return max(failures, key=lambda outcome: doubt.get(outcome.result, len(doubt)))


def batch_error(
    outcome: SubmissionOutcome, submissions: Sequence[Any] = (), count: int = 1
) -> BatchFailed:
    """Build the exception for ``count`` failed batches from the least certain outcome."""
    return _FAILURES.get(outcome.result, OutcomeUnknown)(outcome, submissions, count)


def read_submission(submission: CData) -> SubmissionOutcome | None:
    """Copy the outcome of an nxx_submission, or return None if it has not arrived."""
    number = lib.nxx_submission_result(submission)
    if number == SubmissionResult.COMPLETED:
        return _COMPLETED
    if not number:
        return None
    result = enum_or_int(SubmissionResult, number)
    cause, defect, message = call_with_outputs(
        lib.nxx_submission_failure, submission, out="int32_t int32_t text"
    )
    details: dict[str, Any] = {}
    if result == SubmissionResult.NOT_ADMITTED:
        details["refusal"] = enum_or_int(SubmissionRefusal, cause)
        details["defect"] = enum_or_int(BatchDefect, defect) if defect else None
    elif result == SubmissionResult.PROCESSING_FAILED:
        details["failure"] = enum_or_int(ProcessingFailure, cause)
    elif result == SubmissionResult.OUTCOME_UNKNOWN and cause == _MALFORMED:
        details.update(uncertainty=SubmissionUncertainty.SESSION_LOST, malformed=True)
    elif result == SubmissionResult.OUTCOME_UNKNOWN:
        details["uncertainty"] = enum_or_int(SubmissionUncertainty, cause)
    return SubmissionOutcome(result, message, **details)
