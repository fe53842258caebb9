//! Producer and consumer state. Requests are handled in `lifecycle`, `producers` and `consumers`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nervix_wire::types::{ProducerAdmission, SubmissionRefusal};

use super::consumers::Consumer;
use super::obstacle::Obstacle;
use super::reopening::Reopening;
use crate::api::{
    CallId, ConnId, EndpointState, Error, ErrorKind, Role, SubmissionOutcome, SubmissionResult,
    Uncertainty,
};
use crate::contract::{Contract, OpenRefusal, OpenRequest, ReopenReason};
use crate::invariant::expected;
use crate::ledger::{LedgerId, Ticket};
use crate::log::Retries;
use crate::servers::Backoff;
use crate::time::{Instant, Wakeup};
use crate::writer::WriterId;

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
    pub(super) reopening: Option<Reopening>,
    pub(super) obstacle: Option<Obstacle>,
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
    /// Why the last attempt failed.
    pub(super) cause: Option<String>,
    pub(super) retries: Retries,
}

impl PendingOpen {
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.in_flight.is_none() && self.due <= now
    }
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
        let mut endpoint = Self {
            request,
            contract: Arc::new(contract),
            attach_state: AttachState::Attached(attachment),
            attached_at: since,
            backoff: Backoff::default(),
            close_calls: Vec::new(),
            freed: false,
            reopening: None,
            obstacle: None,
            side,
        };
        endpoint.set_admission(since, admission);
        endpoint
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

    /// Returns when to send the open that restores or reopens it, unless none is needed.
    pub(super) fn restoration_due(&self) -> Option<Instant> {
        match self.attach_state {
            AttachState::Interrupted { due } => Some(due),
            _ => self.reopening.as_ref()?.due,
        }
    }

    /// Returns whether a call is waiting for this endpoint to be restored.
    pub(super) fn has_waiter(&self) -> bool {
        let waiting = match &self.side {
            Side::Producer(producer) => !producer.waiters.is_empty(),
            Side::Consumer(consumer) => !consumer.waiting.is_empty(),
        };
        let reopening = self.reopening.as_ref();
        reopening.is_some_and(|reopening| !reopening.calls.is_empty())
            || (waiting && matches!(self.attach_state, AttachState::Interrupted { .. }))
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
    /// The batches that hold credit.
    pub(super) submissions: BTreeMap<u64, Submission>,
    held_bytes: u64,
    /// The queued batches, by the time at which they are due.
    queued: BTreeSet<(Instant, u64)>,
    /// The batches that await a reply, by the time at which they become overdue.
    sent: BTreeSet<(Instant, u64)>,
    /// Whether an overdue batch has been logged.
    warned: bool,
    /// The one queue for credit, by place (P-4). Each waiter has a deadline, which applies only
    /// while the producer awaits its restoration: backpressure has no time limit.
    pub(super) waiters: BTreeMap<u64, (Waiter, Instant)>,
    last_place: u64,
    pub(super) rejoins: BTreeSet<(u64, CallId)>,
}

#[derive(Debug)]
pub(super) enum Waiter {
    Submit(Submit),
    /// A writer whose next batch is ready.
    Writer(WriterId),
}

#[derive(Debug, Clone)]
pub(super) struct Submit {
    pub(super) call: CallId,
    pub(super) batch: Bytes,
    pub(super) ticket: Option<Arc<Ticket>>,
}

/// Who receives a batch's outcome.
#[derive(Debug, Clone)]
pub(super) enum Owner {
    /// The batch holds its credit until the host takes the outcome (B-14).
    Host,
    /// The host has let go of it.
    Released,
    Ledger(Arc<Ticket>),
}

#[derive(Debug)]
pub(super) struct Submission {
    pub(super) batch: Bytes,
    bytes: u64,
    pub(super) state: SendState,
    /// The delay after the next retryable refusal (P-5).
    wait: Duration,
    pub(super) owner: Owner,
}

/// An outcome that has yet to be reported.
#[derive(Debug)]
pub(super) struct Resolved {
    pub(super) owner: Owner,
    pub(super) rejoins: Vec<CallId>,
    pub(super) outcome: SubmissionOutcome,
}

#[derive(Debug)]
pub(super) enum SendState {
    /// Waiting for open admission, for room in the window and for `due`.
    Queued {
        due: Instant,
    },
    /// Awaiting a reply, which can arrive even after the attachment ends.
    InFlight {
        attachment: AttachmentId,
        overdue_at: Instant,
    },
    Resolved(SubmissionOutcome),
}

impl Producer {
    pub(super) fn new(admission: ProducerAdmission) -> Self {
        Self {
            admission,
            next: 1,
            submissions: BTreeMap::new(),
            held_bytes: 0,
            queued: BTreeSet::new(),
            sent: BTreeSet::new(),
            warned: false,
            waiters: BTreeMap::new(),
            last_place: 0,
            rejoins: BTreeSet::new(),
        }
    }

    /// Reports the first timer of each ordered queue. `drive` removes those that expire.
    pub(super) fn timers(&self, attached: bool, wakeup: &mut Wakeup) {
        if let (Some((_, deadline)), false) = (self.waiters.values().next(), attached) {
            wakeup.at(*deadline);
        }
        let can_send = attached && self.admission == ProducerAdmission::Open;
        if let (Some((due, _)), true) = (self.queued.first(), can_send) {
            wakeup.at(*due);
        }
        if let (Some((overdue_at, _)), false) = (self.sent.first(), self.warned) {
            wakeup.at(*overdue_at);
        }
    }

    /// Adds a waiter at the end of the queue, and returns its place.
    pub(super) fn enqueue(&mut self, waiter: Waiter, deadline: Instant) -> u64 {
        self.last_place = self.last_place.saturating_add(1);
        self.waiters.insert(self.last_place, (waiter, deadline));
        self.last_place
    }

    /// Returns whether a batch of this size fits in the unused credit (P-4).
    pub(super) fn has_credit(&self, contract: &Contract, bytes: usize) -> bool {
        let outstanding = u32::try_from(self.submissions.len()).unwrap_or(u32::MAX);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        outstanding < contract.batches && self.held_bytes.saturating_add(bytes) <= contract.bytes
    }

    /// Gives a batch its credit and queues it for sending. The producer must be attached.
    pub(super) fn insert(&mut self, contract: &Contract, batch: Bytes, owner: Owner) -> u64 {
        let submission = self.next;
        self.next = self.next.saturating_add(1);
        let bytes = u64::try_from(batch.len()).unwrap_or(u64::MAX);
        self.held_bytes = self.held_bytes.saturating_add(bytes);
        let due = Instant::ORIGIN;
        let submitted = Submission {
            batch,
            bytes,
            state: SendState::Queued { due },
            wait: Duration::from_nanos(contract.retry_backoff_nanos),
            owner,
        };
        self.submissions.insert(submission, submitted);
        self.queued.insert((due, submission));
        submission
    }

    /// Changes a batch's state, and keeps the indexes in step.
    pub(super) fn set_state(&mut self, submission: u64, state: SendState) {
        let Some(submitted) = expected(self.submissions.get_mut(&submission)) else {
            return;
        };
        match submitted.state {
            SendState::Queued { due } => self.queued.remove(&(due, submission)),
            SendState::InFlight { overdue_at, .. } => self.sent.remove(&(overdue_at, submission)),
            SendState::Resolved(_) => false,
        };
        match state {
            SendState::Queued { due } => drop(self.queued.insert((due, submission))),
            SendState::InFlight { overdue_at, .. } => {
                self.sent.insert((overdue_at, submission));
            }
            SendState::Resolved(_) => submitted.batch = Bytes::new(),
        }
        submitted.state = state;
    }

    /// Queues a refused batch again, with backoff (P-5).
    pub(super) fn retry(&mut self, contract: &Contract, submission: u64, now: Instant) {
        if let Some(submitted) = self.submissions.get_mut(&submission) {
            let due = now + submitted.wait;
            let limit = Duration::from_nanos(contract.retry_max_backoff_nanos);
            submitted.wait = submitted.wait.saturating_mul(2).min(limit);
            self.set_state(submission, SendState::Queued { due });
        }
    }

    /// Returns the queued batches that are due, in the order in which they were submitted.
    pub(super) fn due(&self, now: Instant) -> Vec<u64> {
        let due = self.queued.range(..=(now, u64::MAX));
        let mut due: Vec<u64> = due.map(|(_, submission)| *submission).collect();
        due.sort_unstable();
        due
    }

    /// Returns true once, when a batch has first awaited its reply for too long.
    pub(super) fn take_overdue(&mut self, now: Instant) -> bool {
        let overdue = !self.warned && self.sent.first().is_some_and(|(due, _)| *due <= now);
        self.warned |= overdue;
        overdue
    }

    /// Returns whether a reply is awaited for a batch whose owner outlives the producer.
    pub(super) fn owes_outcome(&self) -> bool {
        let mut submissions = self.submissions.values();
        submissions.any(|submission| matches!(submission.owner, Owner::Ledger(_)))
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(super) fn has_batch_of(&self, ledger: LedgerId) -> bool {
        let mut owners = self.submissions.values().map(|batch| &batch.owner);
        owners.any(|owner| matches!(owner, Owner::Ledger(ticket) if ticket.ledger == ledger))
    }

    /// Returns whether a call waits for credit or for an outcome.
    pub(super) fn has_call(&self, call: CallId) -> bool {
        let mut waiters = self.waiters.values();
        waiters.any(|(waiter, _)| matches!(waiter, Waiter::Submit(submit) if submit.call == call))
            || self.rejoins.iter().any(|(_, other)| *other == call)
    }

    /// Removes a waiting call and returns its error message.
    pub(super) fn stop(
        &mut self,
        call: CallId,
        is_admitting: bool,
        reason: &str,
    ) -> Option<String> {
        let place = self.waiters.iter().find_map(|(place, (waiter, _))| {
            matches!(waiter, Waiter::Submit(submit) if submit.call == call).then_some(*place)
        });
        if let Some(place) = place {
            self.waiters.remove(&place);
            let cause = if is_admitting {
                ", because earlier batches hold all the credit or wait to be sent. Check that a \
                 consumer acknowledges the rows, or increase credit_batches or credit_bytes"
            } else {
                ""
            };
            return Some(format!("{reason}: nothing was submitted{cause}"));
        }
        let rejoin = *self.rejoins.iter().find(|(_, other)| *other == call)?;
        self.rejoins.remove(&rejoin);
        Some(format!(
            "{reason}: the batch stays with the producer, and its outcome can be retrieved later"
        ))
    }

    /// Removes the waiters that timed out waiting for the producer to be restored.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<Waiter> {
        let mut expired = Vec::new();
        while let Some(first) = (self.waiters.first_entry()).filter(|first| first.get().1 <= now) {
            expired.push(first.remove().0);
        }
        expired
    }

    /// Removes the waiting submits that `is_refused` selects, and returns their calls.
    pub(super) fn drain_submits(&mut self, is_refused: impl Fn(&Submit) -> bool) -> Vec<CallId> {
        let mut calls = Vec::new();
        self.waiters.retain(|_, (waiter, _)| match waiter {
            Waiter::Submit(submit) if is_refused(submit) => {
                calls.push(submit.call);
                false
            }
            _ => true,
        });
        calls
    }

    /// Removes all waiting calls.
    pub(super) fn drain(&mut self) -> Vec<CallId> {
        let mut calls = self.drain_submits(|_| true);
        calls.extend(
            std::mem::take(&mut self.rejoins)
                .into_iter()
                .map(|(_, call)| call),
        );
        calls
    }

    /// Resolves unsent batches as not admitted. They never move to another attachment.
    pub(super) fn refuse_unsent(&mut self, message: &str) -> Vec<Resolved> {
        self.resolve_where(|submission| match submission.state {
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
    ) -> Vec<Resolved> {
        let mut resolved = Vec::new();
        for submission in self.submissions.keys().copied().collect::<Vec<_>>() {
            if let Some(outcome) = self.submissions.get(&submission).and_then(&outcome) {
                resolved.extend(self.resolve(submission, outcome));
            }
        }
        resolved
    }

    /// Resolves a submission. Its credit returns now, unless the host has yet to take the outcome.
    pub(super) fn resolve(
        &mut self,
        submission: u64,
        outcome: SubmissionOutcome,
    ) -> Option<Resolved> {
        let submitted = self.submissions.get(&submission)?;
        if matches!(submitted.state, SendState::Resolved(_)) {
            return None;
        }
        let owner = submitted.owner.clone();
        self.set_state(submission, SendState::Resolved(outcome.clone()));
        // Waiting calls get the outcome even if another caller released the submission.
        let waiting = (submission, CallId(0))..=(submission, CallId(u64::MAX));
        let rejoins: Vec<CallId> = self.rejoins.range(waiting).map(|(_, call)| *call).collect();
        for call in &rejoins {
            self.rejoins.remove(&(submission, *call));
        }
        if !matches!(owner, Owner::Host) || !rejoins.is_empty() {
            self.forget(submission);
        }
        Some(Resolved {
            owner,
            rejoins,
            outcome,
        })
    }

    /// Returns the credit of a resolved submission.
    pub(super) fn forget(&mut self, submission: u64) {
        if let Some(submitted) = self.submissions.remove(&submission) {
            self.held_bytes = self.held_bytes.saturating_sub(submitted.bytes);
        }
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
