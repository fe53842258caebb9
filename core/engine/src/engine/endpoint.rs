//! Producer and consumer state. Requests are handled in `endpoints`, `producers` and `consumers`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use nervix_wire::types::{ProducerAdmission, SubmissionRefusal};

use crate::api::{
    CallId, ConnId, Decision, Delivery, EndpointId, EndpointState, Error, ErrorKind, Role,
    SubmissionOutcome, SubmissionResult, Uncertainty,
};
use crate::contract::{Contract, OpenRefusal, OpenRequest, ReopenReason};
use crate::servers::Backoff;

/// Identifies an attachment by its exchange and the request id of its open (P-2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AttachmentId {
    pub(super) conn: ConnId,
    pub(super) id: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttachState {
    Attached(AttachmentId),
    /// The close request was sent, or will be at `due`.
    Closing {
        attachment: AttachmentId,
        sent: bool,
        due: u64,
    },
    /// Detached; reopened at `due`, or as soon afterwards as there is a connection.
    Interrupted {
        due: u64,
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
    pub(super) attached_at: u64,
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
    pub(super) deadline: u64,
    pub(super) due: u64,
    pub(super) backoff: Backoff,
    pub(super) in_flight: Option<ConnId>,
}

/// A session's endpoints and their pending calls.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    pub(super) next: u64,
    pub(super) by_id: BTreeMap<EndpointId, Endpoint>,
    pub(super) opens: BTreeMap<CallId, PendingOpen>,
    pub(super) settles: BTreeMap<CallId, PendingSettlement>,
    /// Orphaned attachments to close, each with its earliest send time.
    pub(super) releases: Vec<(AttachmentId, Role, u64)>,
    /// Backoff for releases that the server rejected as busy.
    pub(super) release_backoff: Backoff,
}

impl Endpoints {
    /// Returns whether any endpoint is attached to this exchange.
    pub(super) fn any_attached_on(&self, conn: ConnId) -> bool {
        self.by_id.values().any(|endpoint| {
            endpoint
                .attachment_id()
                .is_some_and(|attachment| attachment.conn == conn)
        })
    }

    /// Returns whether a call is waiting for an endpoint to be opened or restored.
    pub(super) fn has_waiting_call(&self) -> bool {
        !self.opens.is_empty() || self.by_id.values().any(Endpoint::has_waiter)
    }

    pub(super) fn any_interrupted(&self) -> bool {
        self.by_id
            .values()
            .any(|endpoint| matches!(endpoint.attach_state, AttachState::Interrupted { .. }))
    }

    pub(super) fn find(&self, attachment: AttachmentId) -> Option<EndpointId> {
        self.by_id
            .iter()
            .find(|(_, endpoint)| endpoint.attachment_id() == Some(attachment))
            .map(|(id, _)| *id)
    }

    /// Returns the earliest retry time. Restorations count only if an exchange is `open`.
    pub(super) fn next_due(&self, open: bool) -> Option<u64> {
        let mut due: Vec<u64> = Vec::new();
        due.extend(
            self.opens
                .values()
                .filter(|open| open.in_flight.is_none() && open.due > 0)
                .map(|open| open.due),
        );
        due.extend(
            self.settles
                .values()
                .filter(|entry| !entry.in_flight && entry.due > 0)
                .map(|entry| entry.due),
        );
        due.extend(self.releases.iter().map(|(_, _, at)| *at));
        for endpoint in self.by_id.values() {
            if let (AttachState::Interrupted { due: at }, true) = (endpoint.attach_state, open) {
                due.push(at);
            }
            if let AttachState::Closing {
                sent: false,
                due: at,
                ..
            } = endpoint.attach_state
            {
                due.push(at);
            }
            if let AttachState::Attached(_) = endpoint.attach_state {
                due.extend(match &endpoint.side {
                    Side::Producer(producer) => producer.next_due(),
                    Side::Consumer(consumer) => consumer.next_due(),
                });
            }
        }
        due.into_iter().min()
    }

    /// Returns the earliest deadline among the pending calls.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        let opens = self.opens.values().map(|open| open.deadline);
        let settlements = self.settles.values().map(|entry| entry.deadline);
        let submits = self
            .by_id
            .values()
            .filter(|endpoint| !matches!(endpoint.attach_state, AttachState::Attached(_)))
            .filter_map(|endpoint| match &endpoint.side {
                Side::Producer(producer) => producer.next_deadline(),
                Side::Consumer(_) => None,
            });
        opens.chain(settlements).chain(submits).min()
    }
}

impl Endpoint {
    pub(super) fn new(
        role: Role,
        request: OpenRequest,
        contract: Contract,
        attachment: AttachmentId,
        admission: ProducerAdmission,
        since: u64,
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
    pub(super) deadline: u64,
}

#[derive(Debug)]
pub(super) struct Submission {
    pub(super) batch: Bytes,
    pub(super) bytes: u64,
    pub(super) state: SendState,
    /// The delay after the next retryable refusal (P-5).
    pub(super) wait: u64,
    pub(super) released: bool,
}

#[derive(Debug)]
pub(super) enum SendState {
    /// Waiting for open admission and for `due`.
    Queued {
        due: u64,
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

    /// Returns the earliest retry time of a batch.
    pub(super) fn next_due(&self) -> Option<u64> {
        if self.admission != ProducerAdmission::Open {
            return None;
        }
        let retry_times = self
            .submissions
            .values()
            .filter_map(|entry| match entry.state {
                SendState::Queued { due } if due > 0 => Some(due),
                _ => None,
            });
        retry_times.min()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.submits.iter().map(|submit| submit.deadline).min()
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
    pub(super) fn expire(&mut self, now: u64) -> Vec<CallId> {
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
    pub(super) due: u64,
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
    pub(super) deadline: u64,
    pub(super) due: u64,
    pub(super) backoff: Backoff,
    pub(super) in_flight: bool,
}

impl Consumer {
    pub(super) fn next_due(&self) -> Option<u64> {
        (self.needs_delivery() && !self.reading && self.due > 0).then_some(self.due)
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
