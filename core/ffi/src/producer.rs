//! `nx_producer` and `nx_submission_outcome`.

use std::ptr::null_mut;

use nervix_batch::Batch;
use nervix_client::{Cancel, Producer};
use nervix_engine::{Error, SubmissionOutcome, SubmissionResult, Uncertainty};
use nervix_wire::types::{ProcessingFailure, ProducerAdmission, SubmissionRefusal};

use crate::arguments::{export, export_free, fill, Buffer, Out, OutBuffer, Text};
use crate::endpoint::endpoint;
use crate::event::type_error;

endpoint! {
    producer: Producer,
    opened by open_ingestor as ingestor, ingestor_len of nx_session_open_ingestor,
    nx_producer_schema, nx_producer_generation, nx_producer_contract,
    nx_producer_grant, nx_producer_policy,
    nx_producer_state, nx_producer_reopen_reason, nxx_producer_reopen,
    nx_producer_close, nx_producer_free
}

fn missing_field(field: &str) -> Error {
    type_error(format!(
        "the submission has no {field}: check its result first"
    ))
}

/// Maps a result to its `nx_submission_result`.
pub(crate) fn result_number(result: SubmissionResult) -> i32 {
    match result {
        SubmissionResult::NotAdmitted(_) => 1,
        SubmissionResult::Completed => 2,
        SubmissionResult::ProcessingFailed(_) => 3,
        SubmissionResult::OutcomeUnknown(_) => 4,
    }
}

/// Maps a failure to its `nx_processing_failure`.
pub(crate) fn failure_number(failure: ProcessingFailure) -> i32 {
    match failure {
        ProcessingFailure::AckTimedOut => 1,
        ProcessingFailure::Rejected => 2,
    }
}

/// Maps a refusal to its `nx_submission_refusal` and `nx_batch_defect`.
pub(crate) fn refusal_numbers(refusal: SubmissionRefusal) -> (i32, Option<i32>) {
    match refusal {
        SubmissionRefusal::MalformedBatch => (1, Some(1)),
        SubmissionRefusal::UnexpectedMessage => (1, Some(2)),
        SubmissionRefusal::CompressedBatch => (1, Some(3)),
        SubmissionRefusal::SchemaMismatch => (1, Some(4)),
        SubmissionRefusal::NotOneBatch => (1, Some(5)),
        SubmissionRefusal::TooManyRows => (1, Some(6)),
        SubmissionRefusal::BatchTooLarge => (1, Some(7)),
        SubmissionRefusal::InvalidData => (1, Some(8)),
        SubmissionRefusal::Suspended => (2, None),
        SubmissionRefusal::Busy => (3, None),
        SubmissionRefusal::Draining => (4, None),
        SubmissionRefusal::ProducerEnded => (5, None),
        SubmissionRefusal::CreditExceeded => (6, None),
    }
}

export! {
    fn nx_producer_admission(producer: &Producer) -> i32 {
        match producer.admission() {
            ProducerAdmission::Open => 1,
            ProducerAdmission::Suspended => 2,
        }
    }

    fn nx_producer_submit(
        producer: &Producer,
        batch: &Batch,
        cancel: Option<Cancel>,
        submission: Out<u64>,
    ) -> FfiResult {
        submission.put(producer.submit(batch, cancel.as_ref())?)
    }

    fn nx_producer_submit_ipc(
        producer: &Producer,
        (ipc, ipc_len): &[u8],
        cancel: Option<Cancel>,
        submission: Out<u64>,
    ) -> FfiResult {
        submission.put(producer.submit_ipc(ipc, cancel.as_ref())?)
    }

    fn nx_producer_rejoin(
        producer: &Producer,
        submission: u64,
        cancel: Option<Cancel>,
        out: Out<*mut SubmissionOutcome>,
    ) -> FfiResult {
        out.put_boxed(producer.rejoin(submission, cancel.as_ref())?)
    }

    fn nx_producer_pending(
        producer: &Producer,
        submissions: *mut u64,
        resolved: *mut bool,
        capacity: usize,
        count: Out<usize>,
    ) -> FfiResult {
        let pending = producer.pending()?;
        // SAFETY: a buffer that is not NULL has room for `capacity` values.
        let (submissions, resolved) = unsafe {
            (
                <OutBuffer<u64> as Buffer>::read("submissions", submissions, capacity)?,
                <OutBuffer<bool> as Buffer>::read("resolved", resolved, capacity)?,
            )
        };
        if let Ok(submissions) = submissions.bytes() {
            fill(submissions, pending.iter().map(|submission| submission.id));
        }
        if let Ok(resolved) = resolved.bytes() {
            for (slot, submission) in resolved.iter_mut().zip(&pending) {
                *slot = u8::from(submission.is_resolved);
            }
        }
        count.put(pending.len())
    }

    fn nx_producer_release(
        producer: &Producer,
        submission: u64,
        out: Out<*mut SubmissionOutcome>,
    ) -> FfiResult {
        match producer.release(submission)? {
            Some(outcome) => out.put_boxed(outcome),
            None => out.put(null_mut()),
        }
    }

    fn nx_submission_outcome_result(outcome: &SubmissionOutcome) -> i32 {
        result_number(outcome.result)
    }

    fn nx_submission_outcome_message(outcome: &SubmissionOutcome, (message, message_len): Text) {
        message.put(&outcome.message)
    }

    fn nx_submission_outcome_refusal(outcome: &SubmissionOutcome, refusal: Out<i32>) -> FfiResult {
        match &outcome.result {
            SubmissionResult::NotAdmitted(reason) => refusal.put(refusal_numbers(*reason).0),
            _ => Err(missing_field("refusal")),
        }
    }

    fn nx_submission_outcome_defect(outcome: &SubmissionOutcome, defect: Out<i32>) -> FfiResult {
        let number = match &outcome.result {
            SubmissionResult::NotAdmitted(reason) => refusal_numbers(*reason).1,
            _ => None,
        };
        defect.put(number.ok_or_else(|| missing_field("batch defect"))?)
    }

    fn nx_submission_outcome_failure(outcome: &SubmissionOutcome, failure: Out<i32>) -> FfiResult {
        match &outcome.result {
            SubmissionResult::ProcessingFailed(cause) => failure.put(failure_number(*cause)),
            _ => Err(missing_field("failure")),
        }
    }

    fn nx_submission_outcome_uncertainty(
        outcome: &SubmissionOutcome,
        uncertainty: Out<i32>,
    ) -> FfiResult {
        match &outcome.result {
            SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted) => uncertainty.put(1),
            SubmissionResult::OutcomeUnknown(Uncertainty::OwnerLost) => uncertainty.put(2),
            SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost | Uncertainty::Malformed) => {
                uncertainty.put(3)
            }
            _ => Err(missing_field("uncertainty")),
        }
    }
}

export_free!(nx_submission_outcome_free, SubmissionOutcome);
