//! Producer and consumer state. Requests are handled in `lifecycle`, `producers` and `consumers`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nervix_wire::types::{ProducerAdmission, SubmissionRefusal};

use crate::api::{
    CallId, ConnId, Decision, Delivery, EndpointId, EndpointState, Error, ErrorKind, Role,
    SubmissionOutcome, SubmissionResult, Uncertainty,
};
use crate::contract::{Contract, OpenRefusal, OpenRequest, ReopenReason};
use crate::servers::Backoff;
use crate::time::{Instant, Wakeup};

/// Identifies an attachment by its exchange and the request id of its open (P-2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AttachmentId {
    pub(crate) conn: ConnId,
    pub(crate) id: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttachState {
    Attached(AttachmentId),
    /// The close request was sent, or will be at `due`.
    Closing {
        attachment: AttachmentId,
        sent: bool,
        due: Instant,
    },
    /// Detached; reopened at `due`, or as soon afterwards as there is a connection.
    Interrupted {
        due: Instant,
    },
    Restoring(ConnId),
    ReopenRequired(ReopenReason, Option<OpenRefusal>),
    Closed,
}

/// One producer or consumer of the host, across all its attachments.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) request: OpenRequest,
    pub(super) contract: Arc<Contract>,
    pub(super) attach_state: AttachState,
    /// The time of the latest attach.
    pub(super) attached_at: Instant,
    pub(super) backoff: Backoff,
    /// Pending close calls.
    pub(super) close_calls: Vec<CallId>,
    /// The host freed its handle.
    pub(super) freed: bool,
    pub(super) side: Side,
}

#[derive(Debug)]
pub(super) enum Side {
    Producer(Producer),
    Consumer(Consumer),
}

/// A pending open call.
#[derive(Debug)]
pub(super) struct PendingOpen {
    pub(super) role: Role,
    pub(super) request: OpenRequest,
    pub(super) deadline: Instant,
    pub(super) due: Instant,
    pub(super) backoff: Backoff,
    pub(super) in_flight: Option<ConnId>,
}

impl Endpoint {
    pub(super) fn new(
        role: Role,
        request: OpenRequest,
        contract: Contract,
        attachment: AttachmentId,
        admission: ProducerAdmission,
        since: Instant,
    ) -> Self {
        let side = match role {
            Role::Producer => Side::Producer(Producer::new(admission)),
            Role::Consumer => Side::Consumer(Consumer::default()),
        };
        Self {
            request,
            contract: Arc::new(contract),
            attach_state: AttachState::Attached(attachment),
            attached_at: since,
            backoff: Backoff::default(),
            close_calls: Vec::new(),
            freed: false,
            side,
        }
    }

    pub(super) fn attachment_id(&self) -> Option<AttachmentId> {
        match self.attach_state {
            AttachState::Attached(attachment) | AttachState::Closing { attachment, .. } => {
                Some(attachment)
            }
            _ => None,
        }
    }

    pub(super) fn role(&self) -> Role {
        match self.side {
            Side::Producer(_) => Role::Producer,
            Side::Consumer(_) => Role::Consumer,
        }
    }

    /// Returns whether a call is waiting for this endpoint to be restored.
    pub(super) fn has_waiter(&self) -> bool {
        let waiting = match &self.side {
            Side::Producer(producer) => !producer.submits.is_empty(),
            Side::Consumer(consumer) => !consumer.waiting.is_empty(),
        };
        waiting && matches!(self.attach_state, AttachState::Interrupted { .. })
    }

    pub(super) fn state(&self) -> EndpointState {
        match self.attach_state {
            AttachState::Attached(_) => EndpointState::Active,
            AttachState::Interrupted { .. } => EndpointState::Interrupted,
            AttachState::Restoring(_) => EndpointState::Restoring,
            AttachState::ReopenRequired(..) => EndpointState::ReopenRequired,
            AttachState::Closing { .. } | AttachState::Closed => EndpointState::Closed,
        }
    }
}

pub(super) fn reopen_error(reason: ReopenReason, refusal: Option<OpenRefusal>) -> Error {
    let problem = match reason {
        ReopenReason::DomainStopped => "the domain was stopped",
        ReopenReason::EndpointRemoved => "the endpoint was removed",
        ReopenReason::SchemaChanged => "the endpoint's fields changed",
        ReopenReason::ContractChanged => "the endpoint's contract or grant changed",
        ReopenReason::GenerationChanged => "the domain was restarted",
        ReopenReason::ProtocolViolated => "the server reported a protocol violation",
        ReopenReason::Refused => "the server refused to reopen the endpoint",
    };
    let refusal = refusal.map_or_else(String::new, |refusal| format!(" ({})", refusal.text()));
    let fix = match reason {
        ReopenReason::DomainStopped => "start it, then reopen the producer or consumer",
        _ => "check the endpoint's definition, then reopen the producer or consumer",
    };
    let message = format!("{problem}{refusal}; {fix}");
    Error::new(ErrorKind::ReopenRequired, message)
}

#[derive(Debug)]
pub(super) struct Producer {
    pub(super) admission: ProducerAdmission,
    pub(super) next: u64,
    pub(super) submissions: BTreeMap<u64, Submission>,
    pub(super) held_bytes: u64,
    /// Batches that wait for credit or for an attachment.
    pub(super) submits: VecDeque<Submit>,
    pub(super) rejoins: Vec<(CallId, u64)>,
    /// Results not yet added to the session's statistics.
    pub(super) uncounted_results: Vec<SubmissionResult>,
}

#[derive(Debug)]
pub(super) struct Submit {
    pub(super) call: CallId,
    pub(super) batch: Bytes,
    /// Applies only while the producer is detached. Backpressure has no time limit.
    pub(super) deadline: Instant,
}

#[derive(Debug)]
pub(super) struct Submission {
    pub(super) batch: Bytes,
    pub(super) bytes: u64,
    pub(super) state: SendState,
    /// The delay after the next retryable refusal (P-5).
    pub(super) wait: Duration,
    pub(super) released: bool,
}

#[derive(Debug)]
pub(super) enum SendState {
    /// Waiting for open admission and for `due`.
    Queued {
        due: Instant,
    },
    /// Awaiting a reply, which can arrive even after the attachment ends.
    InFlight(AttachmentId),
    Resolved(SubmissionOutcome),
}

impl Producer {
    pub(super) fn new(admission: ProducerAdmission) -> Self {
        Self {
            admission,
            next: 1,
            submissions: BTreeMap::new(),
            held_bytes: 0,
            submits: VecDeque::new(),
            rejoins: Vec::new(),
            uncounted_results: Vec::new(),
        }
    }

    pub(super) fn timers(&self, attached: bool, wakeup: &mut Wakeup) {
        if !attached {
            for submit in &self.submits {
                wakeup.at(submit.deadline);
            }
        } else if self.admission == ProducerAdmission::Open {
            for submission in self.submissions.values() {
                if let SendState::Queued { due } = submission.state {
                    wakeup.at(due);
                }
            }
        }
    }

    /// Removes a waiting call and returns its error message.
    pub(super) fn stop(&mut self, call: CallId, reason: &str) -> Option<String> {
        if let Some(index) = self.submits.iter().position(|submit| submit.call == call) {
            self.submits.remove(index);
            return Some(format!("{reason}: nothing was submitted"));
        }
        let index = self.rejoins.iter().position(|(other, _)| *other == call)?;
        self.rejoins.swap_remove(index);
        Some(format!(
            "{reason}: the batch stays with the producer, and its outcome can be retrieved later"
        ))
    }

    /// Removes the calls that timed out waiting for the producer to be restored.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<CallId> {
        let (expired, rest): (VecDeque<Submit>, VecDeque<Submit>) =
            std::mem::take(&mut self.submits)
                .into_iter()
                .partition(|submit| submit.deadline <= now);
        self.submits = rest;
        expired.into_iter().map(|submit| submit.call).collect()
    }

    pub(super) fn drain_submits(&mut self) -> Vec<CallId> {
        std::mem::take(&mut self.submits)
            .into_iter()
            .map(|submit| submit.call)
            .collect()
    }

    /// Removes all waiting calls.
    pub(super) fn drain(&mut self) -> Vec<CallId> {
        let mut calls = self.drain_submits();
        calls.extend(
            std::mem::take(&mut self.rejoins)
                .into_iter()
                .map(|(call, _)| call),
        );
        calls
    }

    /// Resolves unsent batches as not admitted. They never move to another attachment.
    pub(super) fn refuse_unsent(&mut self, message: &str) -> Vec<(CallId, SubmissionOutcome)> {
        self.resolve_where(|entry| match entry.state {
            SendState::Queued { .. } => {
                Some(not_admitted(SubmissionRefusal::ProducerEnded, message))
            }
            _ => None,
        })
    }

    /// Resolves each submission for which `outcome` returns a value.
    pub(super) fn resolve_where(
        &mut self,
        outcome: impl Fn(&Submission) -> Option<SubmissionOutcome>,
    ) -> Vec<(CallId, SubmissionOutcome)> {
        let mut resolved = Vec::new();
        for submission in self.submissions.keys().copied().collect::<Vec<_>>() {
            if let Some(outcome) = self.submissions.get(&submission).and_then(&outcome) {
                resolved.extend(self.resolve(submission, outcome));
            }
        }
        resolved
    }

    /// Resolves a submission and returns the calls to complete. If none is waiting, the outcome is
    /// stored until it is taken.
    pub(super) fn resolve(
        &mut self,
        submission: u64,
        outcome: SubmissionOutcome,
    ) -> Vec<(CallId, SubmissionOutcome)> {
        let Some(entry) = self.submissions.get_mut(&submission) else {
            return Vec::new();
        };
        if matches!(entry.state, SendState::Resolved(_)) {
            return Vec::new();
        }
        self.uncounted_results.push(outcome.result);
        let (waiting, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.rejoins)
            .into_iter()
            .partition(|(_, awaited_id)| *awaited_id == submission);
        self.rejoins = others;
        // Waiting calls get the outcome even if another caller released the submission.
        if entry.released || !waiting.is_empty() {
            self.forget(submission);
        } else {
            entry.state = SendState::Resolved(outcome.clone());
            entry.batch = Bytes::new();
        }
        waiting
            .into_iter()
            .map(|(call, _)| (call, outcome.clone()))
            .collect()
    }

    pub(super) fn forget(&mut self, submission: u64) {
        if let Some(entry) = self.submissions.remove(&submission) {
            self.held_bytes = self.held_bytes.saturating_sub(entry.bytes);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// A read is parked on the attachment.
    pub(super) reading: bool,
    /// The earliest time to retry a rejected read.
    pub(super) due: Instant,
    pub(super) backoff: Backoff,
    pub(super) ready: Option<Delivery>,
    /// One delivery is fetched before a call asks for it.
    pub(super) prefetch: bool,
    pub(super) waiting: VecDeque<CallId>,
    /// An interruption that has yet to be reported to a caller.
    pub(super) interrupted: Option<String>,
}

/// A pending settle call.
#[derive(Debug)]
pub(super) struct PendingSettlement {
    pub(super) endpoint: EndpointId,
    pub(super) attachment: AttachmentId,
    pub(super) reference: [u8; 16],
    pub(super) decision: Decision,
    pub(super) deadline: Instant,
    pub(super) due: Instant,
    pub(super) backoff: Backoff,
    pub(super) in_flight: bool,
}

impl Consumer {
    pub(super) fn timers(&self, wakeup: &mut Wakeup) {
        if self.needs_delivery() && !self.reading {
            wakeup.at(self.due);
        }
    }

    pub(super) fn needs_delivery(&self) -> bool {
        !self.waiting.is_empty() || (self.prefetch && self.ready.is_none())
    }

    /// Removes a waiting call and returns its error message. The read stays in flight (EC-2).
    pub(super) fn stop(&mut self, call: CallId, reason: &str) -> Option<String> {
        let index = self.waiting.iter().position(|other| *other == call)?;
        self.waiting.remove(index);
        Some(format!("{reason}: no delivery was taken"))
    }

    /// Drops the buffered delivery and removes all waiting calls.
    pub(super) fn refuse(&mut self) -> Vec<CallId> {
        self.ready = None;
        std::mem::take(&mut self.waiting).into()
    }
}

pub(super) fn unknown_outcome(cause: Uncertainty, message: &str) -> SubmissionOutcome {
    SubmissionOutcome {
        result: SubmissionResult::OutcomeUnknown(cause),
        message: message.to_owned(),
    }
}

pub(super) fn not_admitted(refusal: SubmissionRefusal, message: &str) -> SubmissionOutcome {
    SubmissionOutcome {
        result: SubmissionResult::NotAdmitted(refusal),
        message: message.to_owned(),
    }
}
