"""Bookkeeping that needs no server: load results and attempt counts."""

from __future__ import annotations

import pickle
from itertools import product

import pytest

from nervix_ffi import InvalidArgumentError, LoadResult
from nervix_ffi._load.result import LoadRecord
from nervix_ffi._results.submission import SubmissionOutcome
from nervix_ffi._util.attempts import AttemptCounter
from nervix_ffi.enums import SubmissionResult
from nervix_ffi.records import RowRange

OUTCOMES = {
    "completed": SubmissionOutcome(SubmissionResult.COMPLETED),
    "not admitted": SubmissionOutcome(SubmissionResult.NOT_ADMITTED),
    "failed": SubmissionOutcome(SubmissionResult.PROCESSING_FAILED),
    "unknown": None,
}


@pytest.mark.rule("P-5")
@pytest.mark.parametrize("resend", [[], ["failed"], ["unknown"], ["failed", "unknown"]])
def test_resume_skips_exactly_the_admitted_rows(resend: list[str]) -> None:
    for statuses in product(OUTCOMES, repeat=4):
        by_row = dict(enumerate(statuses, 2))
        ranges = [RowRange(row, 1, OUTCOMES[status]) for row, status in by_row.items()]
        earlier = LoadResult(reversed(ranges), skipped=2)
        record = LoadRecord(0, pickle.loads(pickle.dumps(earlier)), resend)
        again = ("not admitted", *resend)
        expected = [0, 1, *(row for row, status in by_row.items() if status not in again)]
        assert [row for rows in record.skip for row in rows] == expected
        if not resend:
            is_prefix = expected == [*range(len(expected))]
            assert earlier.resume_offset == (len(expected) if is_prefix else None)
        assert record.result(0) == earlier, "a resumed load that sends nothing forgets nothing"


def test_results_add_up_but_a_sum_cannot_be_resumed() -> None:
    good = LoadResult([RowRange(0, 5, OUTCOMES["completed"])])
    bad = LoadResult([RowRange(0, 2, OUTCOMES["failed"])])
    total = sum([good, bad, good])
    assert (total.rows, total.failed_ranges, total.completed) == (10, bad.failed_ranges, False)
    with pytest.raises(InvalidArgumentError):
        LoadRecord(0, total, ())


def test_attempt_counter_forgets_the_oldest_failure() -> None:
    attempts = AttemptCounter(capacity=2)
    assert [attempts.add(key) for key in "abacab"] == [1, 1, 2, 1, 3, 1]
