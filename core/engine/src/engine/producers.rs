//! Producers: credit, sending, and what became of each batch (P-4 to P-8, B-14).
//!
//! Owns the batches of a producer from their submission until their outcome is taken. Where the producer is attached, and how it
//! comes back, is decided with every other endpoint; a batch is bytes here.

use std::sync::Arc;

use bytes::Bytes;
use nervix_wire::types::{
    ClientRequest, OutcomeUncertainty, ProducerAdmission, ProducerEndReason, ReplyBody,
    SubmissionDisposition, SubmissionRefusal, SubmitBatchRequest,
};
use nervix_wire::Violation;

use super::endpoint::{
    not_admitted, reopen_error, unknown, Endpoint, Place, Producer, Sent, Side, Submission, Submit,
    Wire,
};
use super::{describe_rejection, is_busy, is_too_large, Engine};
use crate::api::{
    brief, CallId, CallResult, EndpointId, Error, ErrorKind, Now, SubmissionOutcome,
    SubmissionResult, Uncertainty,
};
use crate::contract::ReopenReason;
use crate::exchange::{PendingRequest, Unsent};

impl Engine {
    pub(super) fn submit(&mut self, now: Now, call: CallId, id: EndpointId, batch: Bytes) {
        let deadline = now.mono.saturating_add(self.config.retry_timeout);
        let bytes = u64::try_from(batch.len()).unwrap_or(u64::MAX);
        let error = match self.endpoints.all.get_mut(&id) {
            None => Error::new(ErrorKind::Closed, "the producer was closed"),
            Some(endpoint) => {
                match (&mut endpoint.side, endpoint.place) {
                    (_, Place::Over(reason, refusal)) => reopen_error(reason, refusal),
                    (_, Place::Closed | Place::Closing { .. }) => {
                        Error::new(ErrorKind::Closed, "the producer was closed")
                    }
                    (Side::Consumer(_), _) => {
                        Error::new(ErrorKind::InvalidArgument, "this is no producer")
                    }
                    (Side::Producer(_), _)
                        if bytes == 0 || bytes > endpoint.contract.max_batch_bytes =>
                    {
                        let limit = endpoint.contract.max_batch_bytes;
                        let message = format!("a batch must be 1 to {limit} bytes of Arrow IPC, and this one has {bytes}");
                        Error::new(ErrorKind::InvalidArgument, message)
                    }
                    (Side::Producer(producer), _) => {
                        producer.submits.push_back(Submit {
                            call,
                            batch,
                            deadline,
                        });
                        self.hurry(now);
                        return;
                    }
                }
            }
        };
        self.finish(call, Err(error));
    }

    pub(super) fn rejoin(&mut self, call: CallId, id: EndpointId, submission: u64) {
        if let Some(Side::Producer(producer)) = self
            .endpoints
            .all
            .get_mut(&id)
            .map(|endpoint| &mut endpoint.side)
        {
            match producer.submissions.get(&submission) {
                Some(Submission {
                    state: Sent::Resolved(outcome),
                    ..
                }) => {
                    let outcome = outcome.clone();
                    producer.forget(submission);
                    self.finish(call, Ok(CallResult::Submission(outcome)));
                    return;
                }
                Some(held) if !held.released => {
                    producer.rejoins.push((call, submission));
                    return;
                }
                _ => {}
            }
        }
        let message = format!("the producer holds no submission {submission}: its outcome was taken, or it was never submitted");
        self.finish(call, Err(Error::new(ErrorKind::InvalidArgument, message)));
    }

    /// Whether new batches are admitted now; never without an attachment.
    pub fn admission(&self, id: EndpointId) -> ProducerAdmission {
        match self.endpoints.all.get(&id) {
            Some(Endpoint {
                place: Place::Attached(_),
                side: Side::Producer(producer),
                ..
            }) => producer.admission,
            _ => ProducerAdmission::Suspended,
        }
    }

    /// The submissions whose outcome was not taken, in order, and whether each has one.
    pub fn pending(&self, id: EndpointId) -> Vec<(u64, bool)> {
        match self.endpoints.all.get(&id).map(|endpoint| &endpoint.side) {
            Some(Side::Producer(producer)) => producer
                .submissions
                .iter()
                .filter(|(_, held)| !held.released)
                .map(|(id, held)| (*id, matches!(held.state, Sent::Resolved(_))))
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Lets a submission go: hands out its outcome when it has one, or drops it when it comes. None for one not held.
    pub fn release_submission(
        &mut self,
        now: Now,
        id: EndpointId,
        submission: u64,
    ) -> Option<Option<SubmissionOutcome>> {
        let released = match self
            .endpoints
            .all
            .get_mut(&id)
            .map(|endpoint| &mut endpoint.side)
        {
            Some(Side::Producer(producer)) => match producer.submissions.get_mut(&submission) {
                Some(held) if !held.released => match &held.state {
                    Sent::Resolved(outcome) => {
                        let outcome = outcome.clone();
                        producer.forget(submission);
                        Some(Some(outcome))
                    }
                    _ => {
                        held.released = true;
                        Some(None)
                    }
                },
                _ => None,
            },
            _ => None,
        };
        self.drive(now);
        released
    }

    pub(super) fn submit_reply(
        &mut self,
        now: Now,
        id: EndpointId,
        submission: u64,
        body: ReplyBody,
    ) -> Result<(), Violation> {
        let Some(endpoint) = self.endpoints.all.get_mut(&id) else {
            return Ok(());
        };
        let (place, contract) = (endpoint.place, Arc::clone(&endpoint.contract));
        let Side::Producer(producer) = &mut endpoint.side else {
            return Ok(());
        };
        let Some(held) = producer.submissions.get_mut(&submission) else {
            return Ok(());
        };
        let open = matches!(held.state, Sent::Flying(wire) if place == Place::Attached(wire));
        let (result, message, again) = match body {
            ReplyBody::SubmissionOutcome(outcome) => {
                let (result, again) = match outcome.disposition {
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
                (result, outcome.message, again)
            }
            // There is an outcome, and it could not be carried.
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
        if again && open {
            held.state = Sent::Not {
                due: now.mono.saturating_add(held.wait),
            };
            held.wait = held
                .wait
                .saturating_mul(2)
                .min(contract.retry_max_backoff_nanos);
            return Ok(());
        }
        // The attachment it was sent on is over, and what was not admitted goes through no other.
        let result = if again {
            SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded)
        } else {
            result
        };
        let message = brief(message);
        let message = if result == SubmissionResult::Completed {
            String::new()
        } else {
            message
        };
        let taken = producer.resolve(submission, SubmissionOutcome { result, message });
        self.tell_outcomes(taken);
        Ok(())
    }

    pub(super) fn admission_changed(&mut self, wire: Wire, admission: ProducerAdmission) {
        let Some(id) = self.endpoints.find(wire) else {
            return;
        };
        if let Some(Side::Producer(producer)) = self
            .endpoints
            .all
            .get_mut(&id)
            .map(|endpoint| &mut endpoint.side)
        {
            producer.admission = admission;
        }
    }

    pub(super) fn producer_ended(
        &mut self,
        now: Now,
        wire: Wire,
        reason: ProducerEndReason,
        message: &str,
    ) {
        let Some(id) = self.endpoints.find(wire) else {
            return;
        };
        let closing = self
            .endpoints
            .all
            .get(&id)
            .is_some_and(|one| matches!(one.place, Place::Closing { .. }));
        // What was sent before the end was known here is answered still.
        self.resolve_unsent(id, message);
        if closing {
            self.released(id);
            return;
        }
        match reason {
            ProducerEndReason::EndpointRemoved => {
                self.over(id, ReopenReason::EndpointRemoved, None)
            }
            ProducerEndReason::DomainStopped => self.over(id, ReopenReason::DomainStopped, None),
            ProducerEndReason::ProtocolViolated => {
                self.over(id, ReopenReason::ProtocolViolated, None)
            }
            ProducerEndReason::EndpointChanged => {
                self.over(id, ReopenReason::ContractChanged, None)
            }
            // Whether it is the same endpoint still, a fresh open tells.
            ProducerEndReason::Relocated
            | ProducerEndReason::ShuttingDown
            | ProducerEndReason::OwnerLost => self.detached(now, id, message, false),
        }
    }

    pub(super) fn resolve_flying(
        &mut self,
        id: EndpointId,
        submission: u64,
        outcome: SubmissionOutcome,
    ) {
        let Some(Side::Producer(producer)) = self
            .endpoints
            .all
            .get_mut(&id)
            .map(|endpoint| &mut endpoint.side)
        else {
            return;
        };
        let taken = producer.resolve(submission, outcome);
        self.tell_outcomes(taken);
    }

    /// What was not sent when an attachment ends was not admitted, and goes through no other.
    pub(super) fn resolve_unsent(&mut self, id: EndpointId, message: &str) {
        if let Some(producer) = self.producer(id) {
            let taken = producer.refuse_unsent(message);
            self.tell_outcomes(taken);
        }
    }

    /// Gives every submission that has none its outcome, at the end of a producer.
    pub(super) fn resolve_all(&mut self, id: EndpointId, cause: Uncertainty, message: &str) {
        if let Some(producer) = self.producer(id) {
            let taken = producer.resolve_where(|held| match held.state {
                Sent::Not { .. } => Some(not_admitted(SubmissionRefusal::ProducerEnded, message)),
                Sent::Flying(_) => Some(unknown(cause, message)),
                Sent::Resolved(_) => None,
            });
            self.tell_outcomes(taken);
        }
    }

    fn producer(&mut self, id: EndpointId) -> Option<&mut Producer> {
        match &mut self.endpoints.all.get_mut(&id)?.side {
            Side::Producer(producer) => Some(producer),
            Side::Consumer(_) => None,
        }
    }

    pub(super) fn tell_outcomes(&mut self, taken: Vec<(CallId, SubmissionOutcome)>) {
        for (call, outcome) in taken {
            self.finish(call, Ok(CallResult::Submission(outcome)));
        }
    }

    /// Gives credit to the batches that wait for it, in order (P-4).
    pub(super) fn admit(&mut self, id: EndpointId) {
        let ended = self
            .producer(id)
            .map(|producer| std::mem::take(&mut producer.ended));
        for result in ended.into_iter().flatten() {
            self.log.counts.batch(result);
        }
        let mut admitted = Vec::new();
        if let Some(Endpoint {
            place: Place::Attached(_),
            side: Side::Producer(producer),
            contract,
            ..
        }) = self.endpoints.all.get_mut(&id)
        {
            while let Some(submit) = producer.submits.front() {
                let bytes = u64::try_from(submit.batch.len()).unwrap_or(u64::MAX);
                let held = u32::try_from(producer.submissions.len()).unwrap_or(u32::MAX);
                if held >= contract.batches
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
                let held = Submission {
                    batch: submit.batch,
                    bytes,
                    state: Sent::Not { due: 0 },
                    wait: contract.retry_backoff_nanos,
                    released: false,
                };
                producer.submissions.insert(submission, held);
                admitted.push((submit.call, submission));
            }
        }
        for (call, submission) in admitted {
            self.finish(call, Ok(CallResult::Submitted(submission)));
        }
    }

    pub(super) fn send_batches(&mut self, now: Now, id: EndpointId) {
        let Some(Endpoint {
            place: Place::Attached(wire),
            side: Side::Producer(producer),
            ..
        }) = self.endpoints.all.get(&id)
        else {
            return;
        };
        if producer.admission != ProducerAdmission::Open {
            return;
        }
        let wire = *wire;
        let ready: Vec<(u64, Bytes)> = producer
            .submissions
            .iter()
            .filter(|(_, held)| matches!(held.state, Sent::Not { due } if due <= now.mono))
            .map(|(submission, held)| (*submission, held.batch.clone()))
            .collect();
        for (submission, batch) in ready {
            let request = ClientRequest::SubmitBatchRequest(SubmitBatchRequest {
                producer: wire.id,
                batch,
            });
            let sent = self.send(
                now,
                wire.conn,
                PendingRequest::Submit(id, submission),
                request,
            );
            let Some(Side::Producer(producer)) =
                self.endpoints.all.get_mut(&id).map(|one| &mut one.side)
            else {
                return;
            };
            match sent {
                Ok(()) => {
                    if let Some(held) = producer.submissions.get_mut(&submission) {
                        held.state = Sent::Flying(wire);
                    }
                }
                Err(Unsent::Full) => return,
                Err(Unsent::Refused(refusal)) => {
                    let outcome =
                        not_admitted(SubmissionRefusal::BatchTooLarge, &refusal.to_string());
                    for (call, outcome) in producer.resolve(submission, outcome) {
                        self.finish(call, Ok(CallResult::Submission(outcome)));
                    }
                }
            }
        }
    }
}
