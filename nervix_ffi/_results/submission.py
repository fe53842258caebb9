"""The outcome of a submitted batch."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from nervix_ffi._enum import E, enum_or_int
from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import call_with_outputs
from nervix_ffi._text import printable_text
from nervix_ffi.enums import (
    BatchDefect,
    ProcessingFailure,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
)
from nervix_ffi.errors import BatchFailed, NotAdmitted, OutcomeUnknown, ProcessingFailed

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData


@dataclass(frozen=True)
class SubmissionOutcome:
    """The outcome of a submitted batch (guide: "Producers").

    A detail that does not apply to the result is None.

    Attributes:
        result: COMPLETED, NOT_ADMITTED, PROCESSING_FAILED or OUTCOME_UNKNOWN. After the last
            two, the batch may have had effects.
        message: An explanation, if the batch was not completed.
        refusal: The reason for NOT_ADMITTED.
        defect: The problem, if the refusal is INVALID_BATCH.
        failure: The reason for PROCESSING_FAILED.
        uncertainty: The reason for OUTCOME_UNKNOWN.
    """

    result: SubmissionResult | int
    message: str = ""
    refusal: SubmissionRefusal | int | None = None
    defect: BatchDefect | int | None = None
    failure: ProcessingFailure | int | None = None
    uncertainty: SubmissionUncertainty | int | None = None

    @property
    def completed(self) -> bool:
        """Whether the graph completed the batch."""
        return self.result == SubmissionResult.COMPLETED

    def __str__(self) -> str:
        codes = (self.result, self.refusal, self.defect, self.failure, self.uncertainty)
        summary = " ".join(
            getattr(code, "name", f"number {code}") for code in codes if code is not None
        )
        caveat = (
            " (it may have had effects)"
            if self.failure
            else " (it may have been processed)"
            if self.uncertainty
            else ""
        )
        return f"the batch ended {summary}{caveat}" + (
            f": {printable_text(self.message)}" if self.message else ""
        )


_FAILURES: dict[int, type[BatchFailed]] = {
    SubmissionResult.NOT_ADMITTED: NotAdmitted,
    SubmissionResult.PROCESSING_FAILED: ProcessingFailed,
    SubmissionResult.OUTCOME_UNKNOWN: OutcomeUnknown,
}


def to_exception(
    outcome: SubmissionOutcome, submissions: Sequence[Any] = (), count: int = 1
) -> BatchFailed:
    """Build the exception for ``count`` failed batches from the outcome of the first."""
    return _FAILURES.get(outcome.result, BatchFailed)(outcome, submissions, count)


def read_submission_outcome(outcome: CData) -> SubmissionOutcome:
    """Copy a native submission outcome."""

    def detail(function: Callable[..., CData], kind: type[E], c_type: str) -> E | int:
        return enum_or_int(kind, *call_with_outputs(function, outcome, out=c_type))

    result = enum_or_int(SubmissionResult, lib.nx_submission_outcome_result(outcome))
    if result == SubmissionResult.COMPLETED:
        return SubmissionOutcome(result)
    (message,) = call_with_outputs(lib.nx_submission_outcome_message, outcome, out="text")
    refusal = defect = failure = uncertainty = None
    if result == SubmissionResult.NOT_ADMITTED:
        refusal = detail(
            lib.nx_submission_outcome_refusal, SubmissionRefusal, "nx_submission_refusal"
        )
        if refusal == SubmissionRefusal.INVALID_BATCH:
            defect = detail(lib.nx_submission_outcome_defect, BatchDefect, "nx_batch_defect")
    elif result == SubmissionResult.PROCESSING_FAILED:
        failure = detail(
            lib.nx_submission_outcome_failure, ProcessingFailure, "nx_processing_failure"
        )
    elif result == SubmissionResult.OUTCOME_UNKNOWN:
        uncertainty = detail(
            lib.nx_submission_outcome_uncertainty,
            SubmissionUncertainty,
            "nx_submission_uncertainty",
        )
    return SubmissionOutcome(result, message, refusal, defect, failure, uncertainty)
