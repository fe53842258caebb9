//! `nxx_ledger`, `nxx_submission`, `nxx_group` and `nxx_flush`.

use std::sync::Arc;

use nervix_batch::Batch;
use nervix_client::{Cancel, Flush, Group, Ledger, Producer, Submission};
use nervix_engine::SubmissionResult;
use serde_json::json;

use crate::arguments::{export, export_free, MaybeOut, MaybeOutBytes, Out};
use crate::producer::{failure_number, refusal_numbers, result_number};
use crate::text::{batches_json, TextObject};

export! {
    fn nxx_producer_ledger(
        producer: &Producer,
        (name, name_len): &str,
        out: Out<*mut Arc<Ledger>>,
    ) -> FfiResult {
        out.put_boxed(producer.ledger(name)?)
    }

    fn nxx_ledger_submission(ledger: &Arc<Ledger>, out: Out<*mut Submission>) -> FfiResult {
        out.put_boxed(ledger.submission())
    }

    fn nxx_ledger_pending(ledger: &Arc<Ledger>, after: u64, out: Out<*mut Submission>) -> bool {
        let submission = ledger.next_pending(after).ok().flatten();
        submission.is_some_and(|submission| out.put_boxed(submission).is_ok())
    }

    fn nxx_ledger_failing(ledger: &Arc<Ledger>, after: u64) -> u64 {
        ledger.next_failing(after).ok().flatten().unwrap_or(0)
    }

    fn nxx_ledger_report(
        ledger: &Arc<Ledger>,
        (event, event_len): &str,
        out: Out<*mut TextObject>,
    ) -> bool {
        let Ok(Some(warning)) = ledger.report(event) else {
            return false;
        };
        let json = json!({"message": warning.message, "batches": batches_json(warning.counts)});
        out.put_boxed(TextObject::json(&json)).is_ok()
    }

    fn nxx_ledger_group(ledger: &Arc<Ledger>, out: Out<*mut Arc<Group>>) -> FfiResult {
        out.put_boxed(Arc::new(ledger.group()?))
    }

    fn nxx_ledger_flush(
        ledger: &Arc<Ledger>,
        group: Option<&Arc<Group>>,
        closes: bool,
        out: Out<*mut Flush>,
    ) -> FfiResult {
        out.put_boxed(ledger.flush(group.map(Arc::as_ref), closes)?)
    }

    fn nxx_producer_submit(
        producer: &Producer,
        submission: &Submission,
        batch: &Batch,
        cancel: Option<Cancel>,
    ) -> FfiResult {
        producer.submit_as(submission, batch, cancel.as_ref())
    }

    fn nxx_producer_submit_ipc(
        producer: &Producer,
        submission: &Submission,
        (ipc, ipc_len): &[u8],
        cancel: Option<Cancel>,
    ) -> FfiResult {
        producer.submit_ipc_as(submission, ipc, cancel.as_ref())
    }

    fn nxx_submission_identity(submission: &Submission) -> u64 {
        submission.identity().unwrap_or(0)
    }

    fn nxx_submission_wait(submission: &Submission, cancel: Option<Cancel>) -> FfiResult {
        submission.wait(cancel.as_ref())
    }

    fn nxx_submission_result(submission: &Submission) -> i32 {
        submission.outcome().map_or(0, |outcome| result_number(outcome.result))
    }

    fn nxx_submission_failure(
        submission: &Submission,
        cause: MaybeOut<i32>,
        defect: MaybeOut<i32>,
        (message, message_len): MaybeOutBytes,
    ) -> bool {
        let Some(outcome) = submission.outcome() else {
            return false;
        };
        let numbers = match outcome.result {
            SubmissionResult::Completed => return false,
            SubmissionResult::NotAdmitted(refusal) => refusal_numbers(refusal),
            SubmissionResult::ProcessingFailed(failure) => (failure_number(failure), None),
            SubmissionResult::OutcomeUnknown(uncertainty) => (uncertainty as i32, None),
        };
        cause.put(numbers.0);
        defect.put(numbers.1.unwrap_or(0));
        message.put(&outcome.message);
        true
    }

    fn nxx_submission_ipc(submission: &Submission, (ipc, ipc_len): MaybeOutBytes) -> bool {
        submission.failed_ipc().map(|content| ipc.put(content)).is_some()
    }

    fn nxx_submission_settle(submission: &Submission, handled: bool) {
        submission.settle(handled)
    }

    fn nxx_submission_dismiss(submission: &Submission) {
        submission.dismiss()
    }

    fn nxx_group_submission(
        group: &Arc<Group>,
        tag: u64,
        rows: u64,
        out: Out<*mut Submission>,
    ) -> FfiResult {
        out.put_boxed(group.submission(tag, rows))
    }

    fn nxx_group_next(group: &Arc<Group>, taken: u64) -> u64 {
        group.next(taken).ok().flatten().unwrap_or(0)
    }

    fn nxx_group_wait(group: &Arc<Group>, cancel: Option<Cancel>) -> FfiResult {
        group.wait(cancel.as_ref())
    }

    fn nxx_group_rows(
        group: &Arc<Group>,
        completed: MaybeOut<u64>,
        not_admitted: MaybeOut<u64>,
        failed: MaybeOut<u64>,
        unknown: MaybeOut<u64>,
        pending: MaybeOut<u64>,
    ) -> FfiResult {
        let (rows, unresolved) = group.rows()?;
        pending.put(unresolved);
        completed.put(rows.completed);
        not_admitted.put(rows.not_admitted);
        failed.put(rows.failed);
        unknown.put(rows.unknown);
        Ok(())
    }

    fn nxx_group_close(group: &Arc<Group>) -> FfiResult {
        group.close()
    }

    fn nxx_flush_wait(flush: &Flush, cancel: Option<Cancel>) -> FfiResult {
        flush.wait(cancel.as_ref())
    }

    fn nxx_flush_read(
        flush: &Flush,
        count: Out<u64>,
        least_certain: Out<*mut Submission>,
    ) -> FfiResult {
        let (failures, example) = flush.read()?;
        count.put(failures)?;
        match example {
            Some(submission) => least_certain.put_boxed(submission),
            None => least_certain.put(std::ptr::null_mut()),
        }
    }

    fn nxx_flush_failure(flush: &Flush, index: usize, out: Out<*mut Submission>) -> bool {
        flush.failure(index).is_some_and(|submission| out.put_boxed(submission).is_ok())
    }

    fn nxx_flush_acknowledge(flush: &Flush) {
        flush.acknowledge()
    }
}

export_free!(nxx_ledger_free, Arc<Ledger>);
export_free!(nxx_submission_free, Submission);
export_free!(nxx_group_free, Arc<Group>);
export_free!(nxx_flush_free, Flush);
