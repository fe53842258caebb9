//! Producers and consumers as values: where each is attached, and what it holds.
//!
//! Owns no decision about requests. Those are made for every endpoint alike in `endpoints`, and for each side in `producers` and
//! `consumers`.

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

/// Where an endpoint is attached: its exchange, and the identity of its open on it (P-2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Wire {
    pub(super) conn: ConnId,
    pub(super) id: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Attached(Wire),
    /// The close was sent, or is about to be, not before this time.
    Closing {
        wire: Wire,
        asked: bool,
        due: u64,
    },
    /// No exchange holds it; it is opened again on the one that is open or comes next, not before this time.
    Interrupted {
        due: u64,
    },
    Restoring(ConnId),
    Over(ReopenReason, Option<OpenRefusal>),
    Closed,
}

/// One producer or consumer of the host, across all its attachments.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) asked: OpenRequest,
    pub(super) contract: Arc<Contract>,
    pub(super) place: Place,
    /// When it was attached last.
    pub(super) since: u64,
    pub(super) backoff: Backoff,
    /// Calls that wait until it is released.
    pub(super) closes: Vec<CallId>,
    /// The host let go of it.
    pub(super) freed: bool,
    pub(super) side: Side,
}

#[derive(Debug)]
pub(super) enum Side {
    Producer(Producer),
    Consumer(Consumer),
}

/// An open that its caller waits for.
#[derive(Debug)]
pub(super) struct Opening {
    pub(super) role: Role,
    pub(super) request: OpenRequest,
    pub(super) deadline: u64,
    pub(super) due: u64,
    pub(super) backoff: Backoff,
    pub(super) flight: Option<ConnId>,
}

/// The endpoints of a session and what is asked of them.
#[derive(Debug, Default)]
pub(super) struct Endpoints {
    pub(super) next: u64,
    pub(super) all: BTreeMap<EndpointId, Endpoint>,
    pub(super) opens: BTreeMap<CallId, Opening>,
    pub(super) settles: BTreeMap<CallId, Settling>,
    /// What was opened for nobody, and is to be let go of, with the time before which it is not asked.
    pub(super) releases: Vec<(Wire, Role, u64)>,
    /// How long to wait after a server had no room for that.
    pub(super) release_backoff: Backoff,
}

impl Endpoints {
    /// Whether any of them is attached to this exchange.
    pub(super) fn any_on(&self, conn: ConnId) -> bool {
        self.all
            .values()
            .any(|endpoint| endpoint.wire().is_some_and(|wire| wire.conn == conn))
    }

    /// Whether a call waits for an endpoint to be opened, or opened again.
    pub(super) fn any_call_waits(&self) -> bool {
        !self.opens.is_empty() || self.all.values().any(Endpoint::is_waited_for)
    }

    /// Whether an endpoint is to be opened again, for a call or for none.
    pub(super) fn any_interrupted(&self) -> bool {
        self.all
            .values()
            .any(|endpoint| matches!(endpoint.place, Place::Interrupted { .. }))
    }

    pub(super) fn find(&self, wire: Wire) -> Option<EndpointId> {
        self.all
            .iter()
            .find(|(_, endpoint)| endpoint.wire() == Some(wire))
            .map(|(id, _)| *id)
    }

    /// The next time at which something here is to be done on an exchange that is open.
    pub(super) fn next_due(&self, open: bool) -> Option<u64> {
        let mut due: Vec<u64> = Vec::new();
        due.extend(
            self.opens
                .values()
                .filter(|open| open.flight.is_none() && open.due > 0)
                .map(|open| open.due),
        );
        due.extend(
            self.settles
                .values()
                .filter(|one| !one.flight && one.due > 0)
                .map(|one| one.due),
        );
        due.extend(self.releases.iter().map(|(_, _, at)| *at));
        for endpoint in self.all.values() {
            if let (Place::Interrupted { due: at }, true) = (endpoint.place, open) {
                due.push(at);
            }
            if let Place::Closing {
                asked: false,
                due: at,
                ..
            } = endpoint.place
            {
                due.push(at);
            }
            if let Place::Attached(_) = endpoint.place {
                due.extend(match &endpoint.side {
                    Side::Producer(producer) => producer.next_due(),
                    Side::Consumer(consumer) => consumer.next_due(),
                });
            }
        }
        due.into_iter().min()
    }

    /// The earliest deadline of a call that has one.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        let opens = self.opens.values().map(|open| open.deadline);
        let settles = self.settles.values().map(|one| one.deadline);
        let submits = self
            .all
            .values()
            .filter(|endpoint| !matches!(endpoint.place, Place::Attached(_)))
            .filter_map(|endpoint| match &endpoint.side {
                Side::Producer(producer) => producer.next_deadline(),
                Side::Consumer(_) => None,
            });
        opens.chain(settles).chain(submits).min()
    }
}

impl Endpoint {
    pub(super) fn new(
        role: Role,
        asked: OpenRequest,
        contract: Contract,
        wire: Wire,
        admission: ProducerAdmission,
        since: u64,
    ) -> Self {
        let side = match role {
            Role::Producer => Side::Producer(Producer::new(admission)),
            Role::Consumer => Side::Consumer(Consumer::default()),
        };
        Self {
            asked,
            contract: Arc::new(contract),
            place: Place::Attached(wire),
            since,
            backoff: Backoff::default(),
            closes: Vec::new(),
            freed: false,
            side,
        }
    }

    pub(super) fn wire(&self) -> Option<Wire> {
        match self.place {
            Place::Attached(wire) | Place::Closing { wire, .. } => Some(wire),
            _ => None,
        }
    }

    pub(super) fn role(&self) -> Role {
        match self.side {
            Side::Producer(_) => Role::Producer,
            Side::Consumer(_) => Role::Consumer,
        }
    }

    /// Whether a call waits until an interrupted endpoint is attached again.
    pub(super) fn is_waited_for(&self) -> bool {
        let waiting = match &self.side {
            Side::Producer(producer) => !producer.submits.is_empty(),
            Side::Consumer(consumer) => !consumer.waiting.is_empty(),
        };
        waiting && matches!(self.place, Place::Interrupted { .. })
    }

    pub(super) fn state(&self) -> EndpointState {
        match self.place {
            Place::Attached(_) => EndpointState::Active,
            Place::Interrupted { .. } => EndpointState::Interrupted,
            Place::Restoring(_) => EndpointState::Restoring,
            Place::Over(..) => EndpointState::ReopenRequired,
            Place::Closing { .. } | Place::Closed => EndpointState::Closed,
        }
    }
}

pub(super) fn reopen_error(reason: ReopenReason, refusal: Option<OpenRefusal>) -> Error {
    let why = match reason {
        ReopenReason::DomainStopped => "the domain was stopped",
        ReopenReason::EndpointRemoved => "the endpoint was removed",
        ReopenReason::SchemaChanged => "the endpoint's fields changed",
        ReopenReason::ContractChanged => "the endpoint's contract or grant changed",
        ReopenReason::GenerationChanged => "the domain was started again",
        ReopenReason::ProtocolViolated => "the server says that the protocol was violated",
        ReopenReason::Refused => "the server refuses to open it again",
    };
    let refusal = refusal.map_or_else(String::new, |refusal| format!(" ({})", refusal.text()));
    let fix = match reason {
        ReopenReason::DomainStopped => "start it, then reopen the producer or consumer",
        _ => "check the endpoint's definition, then reopen the producer or consumer",
    };
    let message = format!("{why}{refusal}; {fix}");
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
    /// How batches ended that were not counted yet.
    pub(super) ended: Vec<SubmissionResult>,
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
    pub(super) state: Sent,
    /// The wait after the next refusal that is sent again (P-5).
    pub(super) wait: u64,
    pub(super) released: bool,
}

#[derive(Debug)]
pub(super) enum Sent {
    /// To be sent once admission is open, not before this time.
    Not {
        due: u64,
    },
    /// Its answer is due from the exchange of this attachment, ended or not.
    Flying(Wire),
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
            ended: Vec::new(),
        }
    }

    /// When the next batch is to be sent again.
    pub(super) fn next_due(&self) -> Option<u64> {
        if self.admission != ProducerAdmission::Open {
            return None;
        }
        let dues = self.submissions.values().filter_map(|one| match one.state {
            Sent::Not { due } if due > 0 => Some(due),
            _ => None,
        });
        dues.min()
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.submits.iter().map(|submit| submit.deadline).min()
    }

    /// The host stops waiting. What to tell it, when it waited here.
    pub(super) fn stop(&mut self, call: CallId, reason: &str) -> Option<String> {
        if let Some(at) = self.submits.iter().position(|submit| submit.call == call) {
            self.submits.remove(at);
            return Some(format!("{reason}: nothing was submitted"));
        }
        let at = self.rejoins.iter().position(|(other, _)| *other == call)?;
        self.rejoins.swap_remove(at);
        Some(format!(
            "{reason}: the batch stays with the producer, and its outcome can be asked for again"
        ))
    }

    /// Takes out the calls that waited too long for the producer to be restored.
    pub(super) fn expire(&mut self, now: u64) -> Vec<CallId> {
        let (late, rest): (VecDeque<Submit>, VecDeque<Submit>) = std::mem::take(&mut self.submits)
            .into_iter()
            .partition(|submit| submit.deadline <= now);
        self.submits = rest;
        late.into_iter().map(|submit| submit.call).collect()
    }

    pub(super) fn drain_submits(&mut self) -> Vec<CallId> {
        std::mem::take(&mut self.submits)
            .into_iter()
            .map(|submit| submit.call)
            .collect()
    }

    /// Every call that waits here.
    pub(super) fn drain(&mut self) -> Vec<CallId> {
        let mut calls = self.drain_submits();
        calls.extend(
            std::mem::take(&mut self.rejoins)
                .into_iter()
                .map(|(call, _)| call),
        );
        calls
    }

    /// What was not sent goes through no other attachment.
    pub(super) fn refuse_unsent(&mut self, message: &str) -> Vec<(CallId, SubmissionOutcome)> {
        self.resolve_where(|held| match held.state {
            Sent::Not { .. } => Some(not_admitted(SubmissionRefusal::ProducerEnded, message)),
            _ => None,
        })
    }

    /// Gives each submission the outcome that it is found to have, for every call that waits for it.
    pub(super) fn resolve_where(
        &mut self,
        outcome: impl Fn(&Submission) -> Option<SubmissionOutcome>,
    ) -> Vec<(CallId, SubmissionOutcome)> {
        let mut taken = Vec::new();
        for submission in self.submissions.keys().copied().collect::<Vec<_>>() {
            if let Some(outcome) = self.submissions.get(&submission).and_then(&outcome) {
                taken.extend(self.resolve(submission, outcome));
            }
        }
        taken
    }

    /// Gives a submission its outcome, for every call that waits for it; without one it is kept until it is taken.
    pub(super) fn resolve(
        &mut self,
        submission: u64,
        outcome: SubmissionOutcome,
    ) -> Vec<(CallId, SubmissionOutcome)> {
        let Some(held) = self.submissions.get_mut(&submission) else {
            return Vec::new();
        };
        if matches!(held.state, Sent::Resolved(_)) {
            return Vec::new();
        }
        self.ended.push(outcome.result);
        let (waiting, others): (Vec<_>, Vec<_>) = std::mem::take(&mut self.rejoins)
            .into_iter()
            .partition(|(_, wanted)| *wanted == submission);
        self.rejoins = others;
        // A call that waits is told even of a submission that another one let go.
        if held.released || !waiting.is_empty() {
            self.forget(submission);
        } else {
            held.state = Sent::Resolved(outcome.clone());
            held.batch = Bytes::new();
        }
        waiting
            .into_iter()
            .map(|(call, _)| (call, outcome.clone()))
            .collect()
    }

    pub(super) fn forget(&mut self, submission: u64) {
        if let Some(held) = self.submissions.remove(&submission) {
            self.held_bytes = self.held_bytes.saturating_sub(held.bytes);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Consumer {
    /// A read is parked on the attachment.
    pub(super) reading: bool,
    /// A read that was not admitted is sent again, but not before this time.
    pub(super) due: u64,
    pub(super) backoff: Backoff,
    pub(super) ready: Option<Delivery>,
    /// One delivery is fetched before a call asks for it.
    pub(super) prefetch: bool,
    pub(super) waiting: VecDeque<CallId>,
    /// An attachment ended and no call was told.
    pub(super) interrupted: Option<String>,
}

/// A settlement that its caller waits for.
#[derive(Debug)]
pub(super) struct Settling {
    pub(super) endpoint: EndpointId,
    pub(super) wire: Wire,
    pub(super) reference: [u8; 16],
    pub(super) decision: Decision,
    pub(super) deadline: u64,
    pub(super) due: u64,
    pub(super) backoff: Backoff,
    pub(super) flight: bool,
}

impl Consumer {
    pub(super) fn next_due(&self) -> Option<u64> {
        (self.wants() && !self.reading && self.due > 0).then_some(self.due)
    }

    pub(super) fn wants(&self) -> bool {
        !self.waiting.is_empty() || (self.prefetch && self.ready.is_none())
    }

    /// The host stops waiting; the read stays (EC-2). What to tell it, when it waited here.
    pub(super) fn stop(&mut self, call: CallId, reason: &str) -> Option<String> {
        let at = self.waiting.iter().position(|other| *other == call)?;
        self.waiting.remove(at);
        Some(format!("{reason}: no delivery was taken"))
    }

    /// Nothing is read any more; the calls that waited for it.
    pub(super) fn refuse(&mut self) -> Vec<CallId> {
        self.ready = None;
        std::mem::take(&mut self.waiting).into()
    }
}

pub(super) fn unknown(cause: Uncertainty, message: &str) -> SubmissionOutcome {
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
