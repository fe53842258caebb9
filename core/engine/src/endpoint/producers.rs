//! Producer credit, batch submission and outcomes (P-4 to P-8, B-14).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nervix_wire::types::{
    ClientRequest, OutcomeUncertainty, ProducerAdmission, ProducerEndReason, ReplyBody,
    SubmissionDisposition, SubmissionRefusal, SubmitBatchRequest,
};
use nervix_wire::Violation;

use super::obstacle::SUSPENDED;
use super::state::{
    not_admitted, reopen_error, unknown_outcome, AttachState, AttachmentId, Endpoint, Owner,
    Producer, Resolved, SendState, Side, Submission, Submit, Waiter,
};
use super::Endpoints;
use crate::api::{
    truncate_message, CallId, CallResult, EndpointId, Error, ErrorKind, PendingSubmission, Role,
    SubmissionOutcome, SubmissionResult, Uncertainty,
};
use crate::context::Context;
use crate::contract::ReopenReason;
use crate::engine::{describe_rejection, is_busy, is_too_large};
use crate::exchange::{PendingRequest, SendError};
use crate::invariant::expected;
use crate::ledger::{group_closed, GroupId, LedgerId, Ticket};
use crate::time::Instant;
use crate::writer::{writer_closed, WriterId};

/// When a batch that is due is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// Once the window has room, so that other requests wait behind one batch at most.
    WithinWindow,
    AtOnce,
}

impl Endpoints {
    pub(crate) fn submit(
        &mut self,
        cx: &mut Context,
        call: CallId,
        id: EndpointId,
        batch: Bytes,
        ticket: Option<Arc<Ticket>>,
    ) {
        let check = |ticket: &Arc<Ticket>| self.ledgers.get(ticket.ledger)?.check(ticket);
        if let Some(Err(error)) = ticket.as_ref().map(check) {
            return cx.finish(call, Err(error));
        }
        let bytes = batch.len();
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
                (Side::Producer(_), _) if bytes == 0 || bytes > endpoint.contract.batch_limit() => {
                    let limit = endpoint.contract.batch_limit();
                    let message =
                        format!("a batch must be 1 to {limit} bytes of Arrow IPC, got {bytes}");
                    Error::new(ErrorKind::InvalidArgument, message)
                }
                (Side::Producer(producer), _) => {
                    let submit = Submit {
                        call,
                        batch,
                        ticket,
                    };
                    producer.enqueue(Waiter::Submit(submit), cx.deadline());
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
                Some(submitted) if matches!(submitted.owner, Owner::Host) => {
                    producer.rejoins.insert((submission, call));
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

    pub(crate) fn pending(&self, id: EndpointId) -> Vec<PendingSubmission> {
        match self.by_id.get(&id).map(|endpoint| &endpoint.side) {
            Some(Side::Producer(producer)) => producer
                .submissions
                .iter()
                .filter(|(_, submission)| matches!(submission.owner, Owner::Host))
                .map(|(&id, submission)| PendingSubmission {
                    id,
                    is_resolved: matches!(submission.state, SendState::Resolved(_)),
                })
                .collect(),
            _ => Vec::new(),
        }
    }

    pub(crate) fn release_submission(
        &mut self,
        id: EndpointId,
        submission: u64,
    ) -> Result<Option<SubmissionOutcome>, Error> {
        let unknown = || {
            let message = format!(
                "the producer has no submission {submission}: its outcome was taken, or it was \
                 never submitted"
            );
            Error::new(ErrorKind::InvalidArgument, message)
        };
        let producer = self.producer(id).ok_or_else(unknown)?;
        let submitted = producer
            .submissions
            .get_mut(&submission)
            .filter(|submitted| matches!(submitted.owner, Owner::Host))
            .ok_or_else(unknown)?;
        let SendState::Resolved(outcome) = &submitted.state else {
            submitted.owner = Owner::Released;
            return Ok(None);
        };
        let outcome = outcome.clone();
        producer.forget(submission);
        Ok(Some(outcome))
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
        let is_admitting = endpoint.is_admitting();
        let Side::Producer(producer) = &mut endpoint.side else {
            debug_assert!(false, "a consumer submitted a batch");
            return Ok(());
        };
        let Some(submitted) = producer.submissions.get(&submission) else {
            return Ok(());
        };
        let open = matches!(submitted.state, SendState::InFlight { attachment, .. }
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
            producer.retry(&contract, submission, cx.now);
            if is_admitting {
                let problem = match result {
                    SubmissionResult::NotAdmitted(SubmissionRefusal::Suspended) => SUSPENDED,
                    _ => "the server is too busy to admit a batch",
                };
                endpoint.set_obstacle(cx.now, problem, &message);
            }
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
        if is_admitting {
            endpoint.obstacle = None;
        }
        self.report_outcomes(cx, resolved);
        Ok(())
    }

    pub(crate) fn on_admission_changed(
        &mut self,
        now: Instant,
        attachment: AttachmentId,
        admission: ProducerAdmission,
    ) {
        let Some(id) = self.find(attachment) else {
            return;
        };
        let endpoint = self.by_id.get_mut(&id);
        if let Some(endpoint) = endpoint.filter(|endpoint| endpoint.role() == Role::Producer) {
            endpoint.set_admission(now, admission);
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
            let resolved = producer.resolve_where(|submission| match submission.state {
                SendState::Queued { .. } => {
                    Some(not_admitted(SubmissionRefusal::ProducerEnded, message))
                }
                SendState::InFlight { .. } => Some(unknown_outcome(cause, message)),
                SendState::Resolved(_) => None,
            });
            self.report_outcomes(cx, resolved);
        }
    }

    pub(super) fn producer(&mut self, id: EndpointId) -> Option<&mut Producer> {
        match &mut self.by_id.get_mut(&id)?.side {
            Side::Producer(producer) => Some(producer),
            Side::Consumer(_) => None,
        }
    }

    /// Hands outcomes to their owners. Every outcome passes through here.
    pub(super) fn report_outcomes(
        &mut self,
        cx: &mut Context,
        resolved: impl IntoIterator<Item = Resolved>,
    ) {
        for Resolved {
            owner,
            rejoins,
            outcome,
        } in resolved
        {
            cx.log.counts.count_batch(outcome.result);
            for call in rejoins {
                cx.finish(call, Ok(CallResult::Submission(outcome.clone())));
            }
            if let Owner::Ledger(ticket) = owner {
                self.ledgers.resolve(cx, &ticket, outcome);
                // An ordered writer can send its next batch now.
                let (ledger, group) = (ticket.ledger, ticket.group());
                self.writers.get_for_update(WriterId { ledger, group });
            }
        }
    }

    /// Closes a group. Its unsent batches are withdrawn, so that only sent ones are unknown.
    pub(crate) fn close_group(&mut self, cx: &mut Context, ledger: LedgerId, group: GroupId) {
        let writer = WriterId { ledger, group };
        let is_writer = self.writers.get_for_update(writer).is_some();
        let is_member = |ticket: &Arc<Ticket>| ticket.ledger == ledger && ticket.group() == group;
        let mut withdrawn = Vec::new();
        for endpoint in self.by_id.values_mut() {
            let Side::Producer(producer) = &mut endpoint.side else {
                continue;
            };
            withdrawn.extend(producer.resolve_where(|submission| {
                match (&submission.state, &submission.owner) {
                    (SendState::Queued { .. }, Owner::Ledger(ticket)) if is_member(ticket) => {
                        let message = "it was still unsent when the wait for it ended";
                        Some(not_admitted(SubmissionRefusal::ProducerEnded, message))
                    }
                    _ => None,
                }
            }));
            if !is_writer {
                let is_refused = |submit: &Submit| submit.ticket.as_ref().is_some_and(is_member);
                for call in producer.drain_submits(is_refused) {
                    cx.finish(call, Err(group_closed()));
                }
            }
        }
        self.report_outcomes(cx, withdrawn);
        if let Ok(ledger) = self.ledgers.get(ledger) {
            if is_writer {
                ledger.refuse_rows(cx, group, &writer_closed());
            }
            ledger.close_group(cx, group);
            self.ledgers.has_new_failure |= ledger.untaken(group) > 0;
        }
        self.end_writer(cx, writer, &writer_closed());
    }

    /// Sends a producer's batches and assigns its credit, for as long as either makes progress.
    pub(super) fn serve(&mut self, cx: &mut Context, id: EndpointId) {
        // A batch that is refused locally gets no reply, so its credit is passed on at once.
        while self.send_batches(cx, id, Pace::WithinWindow) || self.admit(cx, id) {
            self.update_writers(cx);
        }
    }

    /// Gives credit to the head of the queue, if there is enough (P-4). Returns whether it did.
    fn admit(&mut self, cx: &mut Context, id: EndpointId) -> bool {
        let Some(Endpoint {
            attach_state: AttachState::Attached(attachment),
            side: Side::Producer(producer),
            contract,
            ..
        }) = self.by_id.get_mut(&id)
        else {
            return false;
        };
        // A suspension keeps a writer's batch back, not credit, so submits pass the writer.
        let is_open = producer.admission == ProducerAdmission::Open;
        let mut waiters = producer.waiters.iter();
        let head = waiters.find(|(_, (waiter, _))| is_open || matches!(waiter, Waiter::Submit(_)));
        let (place, submit) = match head {
            Some((_, &(Waiter::Writer(writer), _))) => {
                // If submits passed it at a full window, they could keep the window full for ever.
                return !cx.is_window_full(attachment.conn) && self.admit_written(cx, writer);
            }
            Some((place, (Waiter::Submit(submit), _)))
                if producer.has_credit(contract, submit.batch.len()) =>
            {
                (*place, submit.clone())
            }
            _ => return false,
        };
        producer.waiters.remove(&place);
        let identity = match submit.ticket {
            None => Ok(producer.insert(contract, submit.batch, Owner::Host)),
            Some(ticket) => self.ledgers.get(ticket.ledger).and_then(|ledger| {
                ledger.check(&ticket)?;
                producer.insert(contract, submit.batch, Owner::Ledger(Arc::clone(&ticket)));
                Ok(ledger.add(&ticket))
            }),
        };
        cx.finish(submit.call, identity.map(CallResult::Submitted));
        true
    }

    /// Sends the batches that are due. Returns whether any was refused locally.
    pub(super) fn send_batches(&mut self, cx: &mut Context, id: EndpointId, pace: Pace) -> bool {
        let Some(Endpoint {
            attach_state: AttachState::Attached(attachment),
            side: Side::Producer(producer),
            contract,
            ..
        }) = self.by_id.get_mut(&id)
        else {
            return false;
        };
        let attachment = *attachment;
        let must_wait =
            |cx: &Context| pace == Pace::WithinWindow && cx.is_window_full(attachment.conn);
        if producer.admission != ProducerAdmission::Open || must_wait(cx) {
            return false;
        }
        let overdue_at = cx.now + Duration::from_nanos(contract.ack_timeout_nanos);
        let mut refused = Vec::new();
        for submission in producer.due(cx.now) {
            if must_wait(cx) {
                break;
            }
            let Some(submitted) = expected(producer.submissions.get(&submission)) else {
                continue;
            };
            let request = ClientRequest::SubmitBatchRequest(SubmitBatchRequest {
                producer: attachment.id,
                batch: submitted.batch.clone(),
            });
            let pending = PendingRequest::Submit(id, submission);
            match cx.send(attachment.conn, pending, request) {
                Ok(()) => {
                    let state = SendState::InFlight {
                        attachment,
                        overdue_at,
                    };
                    producer.set_state(submission, state);
                    self.last_sender = Some(id);
                }
                Err(SendError::Full) => break,
                Err(SendError::Refused(refusal)) => {
                    let outcome =
                        not_admitted(SubmissionRefusal::BatchTooLarge, &refusal.to_string());
                    refused.extend(producer.resolve(submission, outcome));
                }
            }
        }
        let any_refused = !refused.is_empty();
        self.report_outcomes(cx, refused);
        any_refused
    }

    /// Warns once about a batch that stays pending. A server does not time out a batch that waits
    /// for a consumer, so nothing else would explain the wait.
    pub(super) fn warn_overdue(&mut self, cx: &mut Context, id: EndpointId) {
        let Some(Endpoint {
            side: Side::Producer(producer),
            request,
            contract,
            ..
        }) = self.by_id.get_mut(&id)
        else {
            return;
        };
        if producer.take_overdue(cx.now) {
            let timeout = Duration::from_nanos(contract.ack_timeout_nanos);
            cx.log.warn(format!(
                "producer {}.{}: a batch has been pending for longer than the ingestor's ACK \
                 TIMEOUT of {timeout:?}. The likely cause is an unread emitter downstream, attached \
                 or DETACHED: check that each has a consumer that acknowledges its batches",
                request.domain, request.endpoint
            ));
        }
    }
}
