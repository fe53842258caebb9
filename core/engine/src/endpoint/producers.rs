//! Producer credit, batch submission and outcomes (P-4 to P-8, B-14).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nervix_wire::types::{
    ClientRequest, OutcomeUncertainty, ProducerAdmission, ProducerEndReason, ReplyBody,
    SubmissionDisposition, SubmissionRefusal, SubmitBatchRequest,
};
use nervix_wire::Violation;

use super::state::{
    not_admitted, reopen_error, unknown_outcome, AttachState, AttachmentId, Endpoint, Producer,
    SendState, Side, Submission, Submit,
};
use super::Endpoints;
use crate::api::{
    truncate_message, CallId, CallResult, EndpointId, Error, ErrorKind, SubmissionOutcome,
    SubmissionResult, Uncertainty,
};
use crate::context::Context;
use crate::contract::ReopenReason;
use crate::engine::{describe_rejection, is_busy, is_too_large};
use crate::exchange::{PendingRequest, SendError};
use crate::time::Instant;

impl Endpoints {
    pub(crate) fn submit(&mut self, cx: &mut Context, call: CallId, id: EndpointId, batch: Bytes) {
        let deadline = cx.deadline();
        let bytes = u64::try_from(batch.len()).unwrap_or(u64::MAX);
        let error = match self.by_id.get_mut(&id) {
            None => Error::new(ErrorKind::Closed, "the producer was closed"),
            Some(endpoint) => match (&mut endpoint.side, endpoint.attach_state) {
                (_, AttachState::ReopenRequired(reason, refusal)) => reopen_error(reason, refusal),
                (_, AttachState::Closed | AttachState::Closing { .. }) => {
                    Error::new(ErrorKind::Closed, "the producer was closed")
                }
                (Side::Consumer(_), _) => {
                    Error::new(ErrorKind::InvalidArgument, "the endpoint is not a producer")
                }
                (Side::Producer(_), _)
                    if bytes == 0 || bytes > endpoint.contract.max_batch_bytes =>
                {
                    let limit = endpoint.contract.max_batch_bytes;
                    let message =
                        format!("a batch must be 1 to {limit} bytes of Arrow IPC, got {bytes}");
                    Error::new(ErrorKind::InvalidArgument, message)
                }
                (Side::Producer(producer), _) => {
                    producer.submits.push_back(Submit {
                        call,
                        batch,
                        deadline,
                    });
                    return;
                }
            },
        };
        cx.finish(call, Err(error));
    }

    pub(crate) fn rejoin(
        &mut self,
        cx: &mut Context,
        call: CallId,
        id: EndpointId,
        submission: u64,
    ) {
        if let Some(Side::Producer(producer)) =
            self.by_id.get_mut(&id).map(|endpoint| &mut endpoint.side)
        {
            match producer.submissions.get(&submission) {
                Some(Submission {
                    state: SendState::Resolved(outcome),
                    ..
                }) => {
                    let outcome = outcome.clone();
                    producer.forget(submission);
                    cx.finish(call, Ok(CallResult::Submission(outcome)));
                    return;
                }
                Some(entry) if !entry.released => {
                    producer.rejoins.push((call, submission));
                    return;
                }
                _ => {}
            }
        }
        let message = format!(
            "the producer holds no submission {submission}: its outcome was taken, or it was \
             never submitted"
        );
        cx.finish(call, Err(Error::new(ErrorKind::InvalidArgument, message)));
    }

    pub(crate) fn admission(&self, id: EndpointId) -> ProducerAdmission {
        match self.by_id.get(&id) {
            Some(Endpoint {
                attach_state: AttachState::Attached(_),
                side: Side::Producer(producer),
                ..
            }) => producer.admission,
            _ => ProducerAdmission::Suspended,
        }
    }

    pub(crate) fn pending(&self, id: EndpointId) -> Vec<(u64, bool)> {
        match self.by_id.get(&id).map(|endpoint| &endpoint.side) {
            Some(Side::Producer(producer)) => producer
                .submissions
                .iter()
                .filter(|(_, entry)| !entry.released)
                .map(|(id, entry)| (*id, matches!(entry.state, SendState::Resolved(_))))
                .collect(),
            _ => Vec::new(),
        }
    }

    pub(crate) fn release_submission(
        &mut self,
        id: EndpointId,
        submission: u64,
    ) -> Option<Option<SubmissionOutcome>> {
        match self.by_id.get_mut(&id).map(|endpoint| &mut endpoint.side) {
            Some(Side::Producer(producer)) => match producer.submissions.get_mut(&submission) {
                Some(entry) if !entry.released => match &entry.state {
                    SendState::Resolved(outcome) => {
                        let outcome = outcome.clone();
                        producer.forget(submission);
                        Some(Some(outcome))
                    }
                    _ => {
                        entry.released = true;
                        Some(None)
                    }
                },
                _ => None,
            },
            _ => None,
        }
    }

    pub(super) fn on_submit_reply(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        submission: u64,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        let Some(endpoint) = self.by_id.get_mut(&id) else {
            return Ok(());
        };
        let (attach_state, contract) = (endpoint.attach_state, Arc::clone(&endpoint.contract));
        let Side::Producer(producer) = &mut endpoint.side else {
            return Ok(());
        };
        let Some(entry) = producer.submissions.get_mut(&submission) else {
            return Ok(());
        };
        let open = matches!(entry.state, SendState::InFlight(attachment)
            if attach_state == AttachState::Attached(attachment));
        let (result, message, retryable) = match body {
            ReplyBody::SubmissionOutcome(outcome) => {
                let (result, retryable) = match outcome.disposition {
                    SubmissionDisposition::SubmissionCompleted => {
                        (SubmissionResult::Completed, false)
                    }
                    SubmissionDisposition::SubmissionNotAdmitted(refused) => (
                        SubmissionResult::NotAdmitted(refused.refusal),
                        matches!(
                            refused.refusal,
                            SubmissionRefusal::Suspended | SubmissionRefusal::Busy
                        ),
                    ),
                    SubmissionDisposition::SubmissionFailed(failed) => {
                        (SubmissionResult::ProcessingFailed(failed.failure), false)
                    }
                    SubmissionDisposition::SubmissionOutcomeUnknown(unknown) => {
                        let cause = match unknown.cause {
                            OutcomeUncertainty::Interrupted => Uncertainty::Interrupted,
                            OutcomeUncertainty::OwnerLost => Uncertainty::OwnerLost,
                        };
                        (SubmissionResult::OutcomeUnknown(cause), false)
                    }
                };
                (result, outcome.message, retryable)
            }
            // The batch has an outcome, but the reply was too large to send.
            ReplyBody::RequestRejected(rejected) if is_too_large(&rejected) => (
                SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted),
                describe_rejection(&rejected),
                false,
            ),
            ReplyBody::RequestRejected(rejected) => {
                let message = describe_rejection(&rejected);
                (
                    SubmissionResult::NotAdmitted(SubmissionRefusal::MalformedBatch),
                    message,
                    is_busy(&rejected),
                )
            }
            ReplyBody::RequestCancelled(_) => (
                SubmissionResult::OutcomeUnknown(Uncertainty::Interrupted),
                "the server cancelled it".to_owned(),
                false,
            ),
            _ => {
                return Err(Violation::new(
                    "C-4",
                    "a reply that does not answer a submission",
                ))
            }
        };
        if retryable && open {
            entry.state = SendState::Queued {
                due: cx.now + entry.wait,
            };
            entry.wait = entry
                .wait
                .saturating_mul(2)
                .min(Duration::from_nanos(contract.retry_max_backoff_nanos));
            return Ok(());
        }
        // The attachment ended, and a refused batch is never retried on another one.
        let result = if retryable {
            SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded)
        } else {
            result
        };
        let message = truncate_message(message);
        let message = if result == SubmissionResult::Completed {
            String::new()
        } else {
            message
        };
        let resolved = producer.resolve(submission, SubmissionOutcome { result, message });
        self.report_outcomes(cx, resolved);
        Ok(())
    }

    pub(crate) fn on_admission_changed(
        &mut self,
        attachment: AttachmentId,
        admission: ProducerAdmission,
    ) {
        let Some(id) = self.find(attachment) else {
            return;
        };
        if let Some(Side::Producer(producer)) =
            self.by_id.get_mut(&id).map(|endpoint| &mut endpoint.side)
        {
            producer.admission = admission;
        }
    }

    pub(crate) fn on_producer_ended(
        &mut self,
        cx: &mut Context,
        attachment: AttachmentId,
        reason: ProducerEndReason,
        message: &str,
    ) {
        let Some(id) = self.find(attachment) else {
            return;
        };
        let closing = self
            .by_id
            .get(&id)
            .is_some_and(|endpoint| matches!(endpoint.attach_state, AttachState::Closing { .. }));
        // Batches already in flight still get replies.
        self.resolve_unsent(cx, id, message);
        if closing {
            self.on_released(cx, id);
            return;
        }
        match reason {
            ProducerEndReason::EndpointRemoved => {
                self.require_reopen(cx, id, ReopenReason::EndpointRemoved, None)
            }
            ProducerEndReason::DomainStopped => {
                self.require_reopen(cx, id, ReopenReason::DomainStopped, None)
            }
            ProducerEndReason::ProtocolViolated => {
                self.require_reopen(cx, id, ReopenReason::ProtocolViolated, None)
            }
            ProducerEndReason::EndpointChanged => {
                self.require_reopen(cx, id, ReopenReason::ContractChanged, None)
            }
            // Reopening checks whether the contract is unchanged.
            ProducerEndReason::Relocated
            | ProducerEndReason::ShuttingDown
            | ProducerEndReason::OwnerLost => self.on_detached(cx, id, message, false),
        }
    }

    pub(super) fn resolve_in_flight(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        submission: u64,
        outcome: SubmissionOutcome,
    ) {
        let Some(Side::Producer(producer)) =
            self.by_id.get_mut(&id).map(|endpoint| &mut endpoint.side)
        else {
            return;
        };
        let resolved = producer.resolve(submission, outcome);
        self.report_outcomes(cx, resolved);
    }

    /// Resolves unsent batches as not admitted when their attachment ends.
    pub(super) fn resolve_unsent(&mut self, cx: &mut Context, id: EndpointId, message: &str) {
        if let Some(producer) = self.producer(id) {
            let resolved = producer.refuse_unsent(message);
            self.report_outcomes(cx, resolved);
        }
    }

    /// Resolves all outstanding submissions when a producer ends.
    pub(super) fn resolve_all(
        &mut self,
        cx: &mut Context,
        id: EndpointId,
        cause: Uncertainty,
        message: &str,
    ) {
        if let Some(producer) = self.producer(id) {
            let resolved = producer.resolve_where(|entry| match entry.state {
                SendState::Queued { .. } => {
                    Some(not_admitted(SubmissionRefusal::ProducerEnded, message))
                }
                SendState::InFlight(_) => Some(unknown_outcome(cause, message)),
                SendState::Resolved(_) => None,
            });
            self.report_outcomes(cx, resolved);
        }
    }

    fn producer(&mut self, id: EndpointId) -> Option<&mut Producer> {
        match &mut self.by_id.get_mut(&id)?.side {
            Side::Producer(producer) => Some(producer),
            Side::Consumer(_) => None,
        }
    }

    pub(super) fn report_outcomes(
        &mut self,
        cx: &mut Context,
        resolved: Vec<(CallId, SubmissionOutcome)>,
    ) {
        for (call, outcome) in resolved {
            cx.finish(call, Ok(CallResult::Submission(outcome)));
        }
    }

    /// Assigns credit to waiting batches, in order (P-4).
    pub(super) fn admit(&mut self, cx: &mut Context, id: EndpointId) {
        let ended = self
            .producer(id)
            .map(|producer| std::mem::take(&mut producer.uncounted_results));
        for result in ended.into_iter().flatten() {
            cx.log.counts.count_batch(result);
        }
        let mut admitted = Vec::new();
        if let Some(Endpoint {
            attach_state: AttachState::Attached(_),
            side: Side::Producer(producer),
            contract,
            ..
        }) = self.by_id.get_mut(&id)
        {
            while let Some(submit) = producer.submits.front() {
                let bytes = u64::try_from(submit.batch.len()).unwrap_or(u64::MAX);
                let outstanding = u32::try_from(producer.submissions.len()).unwrap_or(u32::MAX);
                if outstanding >= contract.batches
                    || producer.held_bytes.saturating_add(bytes) > contract.bytes
                {
                    break;
                }
                let Some(submit) = producer.submits.pop_front() else {
                    break;
                };
                let submission = producer.next;
                producer.next = producer.next.saturating_add(1);
                producer.held_bytes = producer.held_bytes.saturating_add(bytes);
                let entry = Submission {
                    batch: submit.batch,
                    bytes,
                    state: SendState::Queued {
                        due: Instant::ORIGIN,
                    },
                    wait: Duration::from_nanos(contract.retry_backoff_nanos),
                    released: false,
                };
                producer.submissions.insert(submission, entry);
                admitted.push((submit.call, submission));
            }
        }
        for (call, submission) in admitted {
            cx.finish(call, Ok(CallResult::Submitted(submission)));
        }
    }

    pub(super) fn send_batches(&mut self, cx: &mut Context, id: EndpointId) {
        let Some(Endpoint {
            attach_state: AttachState::Attached(attachment),
            side: Side::Producer(producer),
            ..
        }) = self.by_id.get(&id)
        else {
            return;
        };
        if producer.admission != ProducerAdmission::Open {
            return;
        }
        let attachment = *attachment;
        let ready: Vec<(u64, Bytes)> = producer
            .submissions
            .iter()
            .filter(|(_, entry)| matches!(entry.state, SendState::Queued { due } if due <= cx.now))
            .map(|(submission, entry)| (*submission, entry.batch.clone()))
            .collect();
        for (submission, batch) in ready {
            let request = ClientRequest::SubmitBatchRequest(SubmitBatchRequest {
                producer: attachment.id,
                batch,
            });
            let sent = cx.send(
                attachment.conn,
                PendingRequest::Submit(id, submission),
                request,
            );
            let Some(Side::Producer(producer)) =
                self.by_id.get_mut(&id).map(|endpoint| &mut endpoint.side)
            else {
                return;
            };
            match sent {
                Ok(()) => {
                    if let Some(entry) = producer.submissions.get_mut(&submission) {
                        entry.state = SendState::InFlight(attachment);
                    }
                }
                Err(SendError::Full) => return,
                Err(SendError::Refused(refusal)) => {
                    let outcome =
                        not_admitted(SubmissionRefusal::BatchTooLarge, &refusal.to_string());
                    for (call, outcome) in producer.resolve(submission, outcome) {
                        cx.finish(call, Ok(CallResult::Submission(outcome)));
                    }
                }
            }
        }
    }
}
