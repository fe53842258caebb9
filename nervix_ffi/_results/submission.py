"""What became of a batch that a producer sent."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from nervix_ffi._native.library import lib
from nervix_ffi._native.marshal import call_with_outputs
from nervix_ffi._text import printable_text
from nervix_ffi.enums import (
    BatchDefect,
    E,
    ProcessingFailure,
    SubmissionRefusal,
    SubmissionResult,
    SubmissionUncertainty,
    enum_or_int,
)
from nervix_ffi.errors import BatchFailed, NotAdmitted, OutcomeUnknown, ProcessingFailed

if TYPE_CHECKING:
    from nervix_ffi._ffi import CData


@dataclass(frozen=True)
class SubmissionOutcome:
    """What became of a batch. ``result`` says it in one word.

    A detail is None unless it explains the result: ``refusal`` for NOT_ADMITTED, with the ``defect`` of a batch that is not valid,
    ``failure`` for PROCESSING_FAILED, and ``uncertainty`` for OUTCOME_UNKNOWN. After the last two, the batch may have had effects.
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
        words = (self.result, self.refusal, self.defect, self.failure, self.uncertainty)
        said = " ".join(
            getattr(word, "name", f"number {word}") for word in words if word is not None
        )
        doubt = (
            " (it may have had effects)"
            if self.failure
            else " (it may have been processed)"
            if self.uncertainty
            else ""
        )
        return f"the batch ended {said}{doubt}" + (
            f": {printable_text(self.message)}" if self.message else ""
        )


_FAILURES: dict[int, type[BatchFailed]] = {
    SubmissionResult.NOT_ADMITTED: NotAdmitted,
    SubmissionResult.PROCESSING_FAILED: ProcessingFailed,
    SubmissionResult.OUTCOME_UNKNOWN: OutcomeUnknown,
}


def failure_of(
    outcome: SubmissionOutcome, submissions: Sequence[Any] = (), count: int = 1
) -> BatchFailed:
    """The exception for a batch that was not completed, or for the first of several."""
    return _FAILURES.get(outcome.result, BatchFailed)(outcome, submissions, count)


def read_submission_outcome(outcome: CData) -> SubmissionOutcome:
    """A copy of an outcome of the library."""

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
