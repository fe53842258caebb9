//! The simulated host's producers and consumers, and their invariants.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use nervix_engine::{
    Call, CallResult, ConnId, Decision, Delivery, EndpointId, EndpointState, Error, ErrorKind,
    OpenRequest, Role, Settlement, SubmissionOutcome, SubmissionResult, Uncertainty,
};
use nervix_wire::types::*;

use crate::common::frames::*;
use crate::common::writers::write;
use crate::common::SEC;
use crate::endpoints::BACKOFF;
use crate::host::Action;
use crate::world::World;

pub(crate) struct Handle {
    id: EndpointId,
    role: Role,
    name: String,
    batches: u32,
    /// Submissions whose outcome has not been taken.
    submissions: BTreeMap<u64, Bytes>,
    deliveries: Vec<Delivery>,
    is_ended: bool,
    closing: bool,
    freed: bool,
    /// An interruption was reported since the last delivery.
    gap: bool,
    interruptions: u64,
    /// The attachment of the last delivery.
    last: Option<(ConnId, u64)>,
    /// Openings of that name before this handle's first.
    base: u64,
}

impl Handle {
    fn is_live(&self) -> bool {
        !(self.is_ended || self.closing || self.freed)
    }
}

/// The wire history of one batch payload.
#[derive(Debug, Default)]
struct Sent {
    in_flight: bool,
    last: Option<SubmissionDisposition>,
    sent_at: u64,
}

#[derive(Default)]
pub(crate) struct Workers {
    pub handles: Vec<Handle>,
    sent: HashMap<Bytes, Sent>,
    requests: HashMap<(ConnId, u64), Bytes>,
    opens: HashMap<(ConnId, u64), String>,
    admissions: HashMap<(ConnId, u64), ProducerAdmission>,
    /// How often an open of each name was answered with an attachment.
    opened: HashMap<String, u64>,
    confirmed: BTreeSet<u64>,
    serial: u64,
}

fn number(bytes: &[u8; 16]) -> u64 {
    u64::from_le_bytes(bytes[..8].try_into().unwrap())
}

fn to_result(disposition: &SubmissionDisposition) -> SubmissionResult {
    match disposition {
        SubmissionDisposition::SubmissionNotAdmitted(not) => {
            SubmissionResult::NotAdmitted(not.refusal)
        }
        SubmissionDisposition::SubmissionCompleted => SubmissionResult::Completed,
        SubmissionDisposition::SubmissionFailed(failure) => {
            SubmissionResult::ProcessingFailed(failure.failure)
        }
        SubmissionDisposition::SubmissionOutcomeUnknown(unknown) => {
            SubmissionResult::OutcomeUnknown(match unknown.cause {
                OutcomeUncertainty::Interrupted => Uncertainty::Interrupted,
                OutcomeUncertainty::OwnerLost => Uncertainty::OwnerLost,
            })
        }
    }
}

fn is_sent_again(disposition: &SubmissionDisposition) -> bool {
    matches!(
        disposition,
        SubmissionDisposition::SubmissionNotAdmitted(SubmissionNotAdmitted {
            refusal: SubmissionRefusal::Suspended | SubmissionRefusal::Busy
        })
    )
}

impl World {
    /// Records an endpoint request and checks P-5 and P-6.
    pub(crate) fn endpoint_sent(&mut self, conn: ConnId, id: u64, request: &ClientRequest) {
        let now = self.now;
        let workers = &mut self.workers;
        match request {
            ClientRequest::OpenIngestorRequest(open) => {
                workers.opens.insert((conn, id), open.ingestor.clone());
            }
            ClientRequest::OpenEmitterRequest(open) => {
                workers.opens.insert((conn, id), open.emitter.clone());
            }
            ClientRequest::SubmitBatchRequest(submit) => {
                assert_eq!(
                    workers.admissions.get(&(conn, submit.producer)),
                    Some(&ProducerAdmission::Open),
                    "sent although admission is suspended (P-6)"
                );
                let is_resend = workers.sent.contains_key(&submit.batch);
                let send_record = workers.sent.entry(submit.batch.clone()).or_default();
                if is_resend {
                    assert!(
                        !send_record.in_flight
                            && send_record.last.as_ref().is_some_and(is_sent_again),
                        "{:?} sent again after {:?} (P-5)",
                        submit.batch,
                        send_record.last
                    );
                    assert!(
                        now >= send_record.sent_at + BACKOFF,
                        "sent again too soon (P-5)"
                    );
                    self.counts.retried += 1;
                }
                send_record.in_flight = true;
                send_record.last = None;
                workers.requests.insert((conn, id), submit.batch.clone());
                if let Some(writer) = self.writer_of(&submit.batch).filter(|_| !is_resend) {
                    self.dequeue_writer(writer);
                }
            }
            _ => {}
        }
    }

    /// Records an endpoint message sent to the engine.
    pub(crate) fn endpoint_received(&mut self, conn: ConnId, message: &ServerMessage) {
        let now = self.now;
        let workers = &mut self.workers;
        match &message.body {
            ServerBody::ProducerAdmissionChanged(change) => {
                if let Some(admission) = workers.admissions.get_mut(&(conn, change.producer)) {
                    *admission = change.admission;
                }
            }
            ServerBody::Reply(reply) => {
                let key = (conn, reply.request_id);
                match &reply.body {
                    ReplyBody::OpenIngestorOutcome(outcome) => {
                        if let OpenIngestorDisposition::ProducerOpened(opened) =
                            &outcome.disposition
                        {
                            workers.admissions.insert(key, opened.admission);
                        }
                    }
                    ReplyBody::OpenEmitterOutcome(outcome) => {
                        if let OpenEmitterDisposition::EmitterOpened(opened) = &outcome.disposition
                        {
                            *workers.opened.entry(opened.emitter.clone()).or_default() += 1;
                        }
                    }
                    ReplyBody::SubmissionOutcome(outcome) => {
                        let batch = &workers.requests[&key];
                        let send_record = workers.sent.get_mut(batch).unwrap();
                        send_record.in_flight = false;
                        send_record.last = Some(outcome.disposition.clone());
                        send_record.sent_at = now;
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }

    fn live(&self, role: Role) -> Vec<usize> {
        (0..self.workers.handles.len())
            .filter(|handle| {
                let handle = &self.workers.handles[*handle];
                handle.role == role && handle.is_live()
            })
            .collect()
    }

    fn content(&mut self) -> Bytes {
        self.workers.serial += 1;
        let mut bytes = content(self.workers.serial).to_vec();
        let limit = if self.rng.chance(20.0) { 650 } else { 300 };
        let padding = self.rng.within(0, limit) as usize;
        bytes.resize(bytes.len() + padding, b' ');
        bytes.into()
    }

    /// Performs a random endpoint action.
    pub(crate) fn work(&mut self) {
        let producers = self.live(Role::Producer);
        let consumers = self.live(Role::Consumer);
        if !producers.is_empty() && self.rng.chance(25.0) {
            let handle = producers[self.rng.index(producers.len())];
            self.workers.serial += 1;
            return self.use_writer(
                self.workers.handles[handle].id,
                content(self.workers.serial),
            );
        }
        if !producers.is_empty() && self.rng.chance(40.0) {
            let handle = producers[self.rng.index(producers.len())];
            let batch = self.content();
            return self.use_ledger(handle, batch);
        }
        match self.rng.within(0, 100) {
            0..=14 => {
                let (role, prefix) = if self.rng.chance(50.0) {
                    (Role::Producer, "i")
                } else {
                    (Role::Consumer, "e")
                };
                let name = format!("{prefix}{}", self.rng.within(0, 2));
                let opening = Action::Open(role, name.clone());
                let is_in_use = self.is_waiting(&opening)
                    || self
                        .workers
                        .handles
                        .iter()
                        .any(|handle| handle.name == name && handle.is_live());
                if !is_in_use {
                    self.start(opening);
                }
            }
            15..=39 if !producers.is_empty() => {
                let handle = producers[self.rng.index(producers.len())];
                let batch = self.content();
                self.start(Action::Submit(handle, batch));
            }
            40..=59 => {
                let candidates: Vec<(usize, u64)> = (0..self.workers.handles.len())
                    .flat_map(|handle| {
                        let submissions = &self.workers.handles[handle].submissions;
                        submissions.keys().map(move |id| (handle, *id))
                    })
                    .collect();
                if !candidates.is_empty() {
                    let (handle, submission) = candidates[self.rng.index(candidates.len())];
                    if self.rng.chance(10.0) {
                        self.release_submission(handle, submission);
                    } else if !self.is_waiting(&Action::Rejoin(handle, submission)) {
                        self.start(Action::Rejoin(handle, submission));
                    }
                }
            }
            60..=79 if !consumers.is_empty() => {
                let handle = consumers[self.rng.index(consumers.len())];
                self.start(Action::Next(handle));
            }
            80..=94 => {
                let candidates: Vec<usize> = (0..self.workers.handles.len())
                    .filter(|handle| !self.workers.handles[*handle].deliveries.is_empty())
                    .collect();
                if !candidates.is_empty() {
                    let handle = candidates[self.rng.index(candidates.len())];
                    self.settle_one(handle);
                }
            }
            95 => {
                let handles = self.workers.handles.len();
                if handles > 0 {
                    let handle = self.rng.index(handles);
                    if self.workers.handles[handle].freed {
                        return;
                    }
                    if self.rng.chance(50.0) {
                        self.start(Action::Close(handle));
                    } else {
                        self.free(handle);
                    }
                }
            }
            _ => {}
        }
    }

    fn free(&mut self, handle: usize) {
        let waits = self.any_waiting(|action| match action {
            Action::Submit(target, _)
            | Action::SubmitTicket(target, _)
            | Action::Rejoin(target, _)
            | Action::Next(target)
            | Action::Settle(target, ..)
            | Action::Close(target) => *target == handle,
            _ => false,
        });
        if waits {
            return;
        }
        self.note(|| format!("handle {handle} is freed"));
        let worker = &mut self.workers.handles[handle];
        worker.freed = true;
        worker.submissions.clear();
        let id = worker.id;
        self.engine.free_endpoint(self.time(), id);
        self.pump();
    }

    fn release_submission(&mut self, handle: usize, submission: u64) {
        if self.is_waiting(&Action::Rejoin(handle, submission)) {
            return;
        }
        let worker = &mut self.workers.handles[handle];
        let batch = worker.submissions.remove(&submission).unwrap();
        let id = worker.id;
        let now = self.time();
        let released = self.engine.release_submission(now, id, submission);
        match released.expect("a submission that is held") {
            Some(outcome) => self.check_outcome(&batch, &outcome),
            None => assert!(self.workers.sent.get(&batch).is_none_or(|sent| {
                sent.in_flight || sent.last.as_ref().is_none_or(is_sent_again)
            })),
        }
        self.pump();
    }

    fn settle_one(&mut self, handle: usize) {
        let worker = &mut self.workers.handles[handle];
        let position = self.rng.index(worker.deliveries.len());
        let keep = self.rng.chance(10.0);
        let delivery = if keep {
            worker.deliveries[position].clone()
        } else {
            worker.deliveries.swap_remove(position)
        };
        if self.rng.chance(30.0) {
            self.engine.start_ack(self.time(), &delivery);
            return self.pump();
        }
        let decision = match self.rng.within(0, 10) {
            0 | 1 => Decision::Retry,
            2 => Decision::Reject("unfit".into()),
            _ => Decision::Ack,
        };
        self.start(Action::Settle(
            handle,
            number(&delivery.identity),
            Box::new((delivery, decision)),
        ));
    }

    pub(crate) fn endpoint_call(&mut self, action: &Action) -> Call {
        let id = |handle: &usize| self.workers.handles[*handle].id;
        match action {
            Action::Open(role, name) => Call::Open(
                *role,
                OpenRequest {
                    domain: "d0".into(),
                    endpoint: name.clone(),
                    fields: numbers().fields,
                    batches: if name == "e0" { 1 } else { 3 },
                    bytes: 700,
                },
            ),
            Action::Submit(handle, batch) => Call::Submit(id(handle), batch.clone()),
            Action::SubmitTicket(handle, index) => {
                let (batch, ticket) = self.ticket(*index);
                Call::SubmitTicket(id(handle), batch, ticket)
            }
            Action::Await(awaited) => Call::Await(self.ledger().id, *awaited),
            Action::Write(index, row) => write(self.writers[*index].id, row),
            Action::Rejoin(handle, submission) => Call::Rejoin(id(handle), *submission),
            Action::Next(handle) => Call::NextDelivery(id(handle)),
            Action::Settle(_, _, settle_args) => {
                Call::Settle(settle_args.0.clone(), settle_args.1.clone())
            }
            Action::Close(handle) => {
                let worker = &self.workers.handles[*handle];
                let call = Call::Close(worker.id);
                self.workers.handles[*handle].closing = true;
                call
            }
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn endpoint_done(
        &mut self,
        action: Action,
        result: Result<CallResult, Error>,
        stopped: bool,
    ) {
        let may_fail = stopped || self.host.shut_down;
        match (action, result) {
            (Action::Open(role, name), Ok(CallResult::Endpoint(id, contract))) => {
                self.counts.opened += 1;
                let opened = self.workers.opened.get(&name).copied().unwrap_or(0);
                self.workers.handles.push(Handle {
                    id,
                    role,
                    name,
                    batches: contract.batches,
                    submissions: BTreeMap::new(),
                    deliveries: Vec::new(),
                    is_ended: false,
                    closing: false,
                    freed: false,
                    gap: false,
                    interruptions: 0,
                    last: None,
                    base: opened.saturating_sub(1),
                });
            }
            (Action::Open(..), Err(error)) => {
                let is_expected_kind = matches!(
                    error.kind,
                    ErrorKind::Connect | ErrorKind::Transport | ErrorKind::Protocol
                ) || (error.kind == ErrorKind::Rejected
                    && error.refusal.is_some());
                assert!(
                    may_fail || is_expected_kind || rejected_by_request(&error),
                    "{error:?}"
                );
            }
            (Action::Submit(handle, batch), Ok(CallResult::Submitted(submission))) => {
                self.counts.submitted += 1;
                let worker = &mut self.workers.handles[handle];
                let before = worker.submissions.insert(submission, batch);
                assert!(before.is_none(), "one identity for two batches");
                let pending = self.engine.pending(worker.id);
                assert!(
                    pending.len() <= worker.batches as usize,
                    "credit exceeded: {pending:?} (P-4)"
                );
            }
            (Action::Rejoin(handle, submission), Ok(CallResult::Submission(outcome))) => {
                let worker = &mut self.workers.handles[handle];
                let batch = worker
                    .submissions
                    .remove(&submission)
                    .expect("two outcomes of one submission");
                self.counts.resolved += 1;
                self.check_outcome(&batch, &outcome);
            }
            (Action::Rejoin(handle, _), Err(error)) => assert!(
                may_fail || self.workers.handles[handle].freed,
                "an outcome is lost: {error:?}"
            ),
            (Action::Next(handle), Ok(CallResult::Delivery(delivery))) => {
                self.counts.deliveries += 1;
                let reference = number(&delivery.reference);
                let identity = number(&delivery.identity);
                let attachment = self.cluster.endpoints.references[&reference];
                let worker = &mut self.workers.handles[handle];
                assert!(
                    worker
                        .last
                        .is_none_or(|last| last == attachment || worker.gap),
                    "a delivery of a new attachment before its interruption (EC-5)"
                );
                worker.gap = false;
                worker.last = Some(attachment);
                assert!(self.cluster.endpoints.produced[&worker.name].contains(&identity));
                assert!(
                    !self.workers.confirmed.contains(&identity)
                        || self.cluster.endpoints.expired.contains(&reference),
                    "delivered again after a confirmed settlement"
                );
                assert_eq!(delivery.batch, content(identity));
                worker.deliveries.push(delivery);
            }
            (Action::Next(handle), Err(error)) => {
                let opened = self.workers.opened.clone();
                let worker = &mut self.workers.handles[handle];
                match error.kind {
                    ErrorKind::Interrupted => {
                        worker.gap = true;
                        worker.interruptions += 1;
                        let attachments = opened[&worker.name] - worker.base;
                        assert!(
                            worker.interruptions <= attachments,
                            "more interruptions than attachments"
                        );
                        self.counts.gaps += 1;
                    }
                    ErrorKind::ReopenRequired => {
                        worker.is_ended = true;
                        self.counts.ended_endpoints += 1;
                    }
                    ErrorKind::Closed => assert!(worker.closing || worker.freed || may_fail),
                    _ => assert!(may_fail, "{error:?}"),
                }
            }
            (Action::Submit(handle, _), Err(error)) => {
                let worker = &mut self.workers.handles[handle];
                match error.kind {
                    ErrorKind::ReopenRequired => worker.is_ended = true,
                    ErrorKind::Closed => assert!(worker.closing || worker.freed || may_fail),
                    ErrorKind::Deadline | ErrorKind::Connect | ErrorKind::Transport => {}
                    _ => assert!(may_fail, "{error:?}"),
                }
            }
            (Action::Settle(_, identity, both), Ok(CallResult::Settled(settlement))) => {
                assert!(
                    matches!(
                        settlement,
                        Settlement::Confirmed
                            | Settlement::StaleReference
                            | Settlement::ConsumerEnded
                    ),
                    "{settlement:?}"
                );
                if settlement == Settlement::Confirmed {
                    self.counts.settled += 1;
                    if both.1 != Decision::Retry && self.cluster.endpoints.done.contains(&identity)
                    {
                        self.workers.confirmed.insert(identity);
                    }
                }
            }
            (Action::Settle(..), Err(error)) => assert!(
                may_fail
                    || matches!(
                        error.kind,
                        ErrorKind::Rejected | ErrorKind::Uncertain | ErrorKind::Transport
                    ),
                "{error:?}"
            ),
            (Action::SubmitTicket(_, index), Ok(CallResult::Submitted(identity))) => {
                self.ticket_done(index, Some(identity));
            }
            (Action::SubmitTicket(handle, index), Err(error)) => {
                self.ticket_done(index, None);
                self.workers.handles[handle].is_ended |= error.kind == ErrorKind::ReopenRequired;
            }
            (Action::Await(awaited), Ok(CallResult::Ready)) => self.await_done(awaited),
            (Action::Await(_), Err(error)) => assert!(may_fail, "{error:?}"),
            (Action::Write(index, row), result) => self.write_done(index, &row, result, may_fail),
            (Action::Close(_), Ok(CallResult::Closed)) => {}
            (Action::Close(_), Err(error)) => assert!(may_fail, "{error:?}"),
            (action, result) => panic!("{action:?} ends with {result:?}"),
        }
    }

    pub(crate) fn was_sent(&self, batch: &Bytes) -> bool {
        self.workers.sent.contains_key(batch)
    }

    /// Compares an outcome with the server's last reply, or the lack of one.
    pub(crate) fn check_outcome(&self, batch: &Bytes, outcome: &SubmissionOutcome) {
        let send_record = self.workers.sent.get(batch);
        let in_flight = send_record.is_some_and(|send_record| send_record.in_flight);
        let last = send_record.and_then(|send_record| send_record.last.as_ref());
        match outcome.result {
            SubmissionResult::OutcomeUnknown(Uncertainty::SessionLost | Uncertainty::Malformed) => {
                assert!(in_flight, "not known, though {last:?} (P-8)");
            }
            SubmissionResult::NotAdmitted(SubmissionRefusal::ProducerEnded) => assert!(
                !in_flight
                    && last.is_none_or(|last| {
                        is_sent_again(last) || to_result(last) == outcome.result
                    }),
                "not admitted, though {send_record:?}"
            ),
            result => {
                assert!(!in_flight, "{result:?} before the server said so");
                assert_eq!(last.map(to_result), Some(result), "{send_record:?}");
            }
        }
        let content = self.cluster.endpoints.contents.get(batch);
        let admitted = content.map_or(0, |content| content.admitted);
        if outcome.result == SubmissionResult::Completed {
            assert_eq!(content.map(|content| content.completed), Some(1));
            assert_eq!(outcome.message, "");
        }
        if matches!(outcome.result, SubmissionResult::NotAdmitted(_)) {
            assert_eq!(admitted, 0, "it was admitted");
        }
    }

    fn wait_until(&mut self, label: &str, condition: impl Fn(&World) -> bool) {
        let end = self.now + 2 * self.request_timeout + self.retry_timeout + 30 * SEC;
        while !condition(self) {
            assert!(self.now < end, "{label} never came");
            self.read_for(SEC / 2);
        }
    }

    /// Checks, after faults stop, that no outcome, credit or delivery was lost.
    pub(crate) fn settle_endpoints(&mut self) {
        self.open_admissions();
        self.wait_until("the end of submits and settlements", |world| {
            !world.any_waiting(|action| {
                matches!(
                    action,
                    Action::Submit(..) | Action::Settle(..) | Action::Open(..) | Action::Close(_)
                ) && !matches!(action, Action::Submit(..))
            })
        });
        self.wait_until("an idle endpoint", |world| {
            world.workers.handles.iter().all(|handle| {
                !matches!(
                    world.engine.endpoint_state(handle.id),
                    EndpointState::Interrupted | EndpointState::Restoring
                )
            })
        });
        self.take_outcomes();
        self.check_writers();
        self.check_ledger();
        for handle in self.live(Role::Producer) {
            let mut calls = Vec::new();
            for _ in 0..self.workers.handles[handle].batches {
                let batch: Bytes = {
                    self.workers.serial += 1;
                    content(self.workers.serial)
                };
                calls.push(self.start(Action::Submit(handle, batch)));
            }
            self.wait_until("credit for a batch that fits", |world| {
                calls.iter().all(|call| !world.waits(*call))
            });
            if self.workers.handles[handle].is_live() {
                let outstanding = self.workers.handles[handle].submissions.len();
                assert_eq!(outstanding, self.workers.handles[handle].batches as usize);
                assert_eq!(
                    self.engine.endpoint_state(self.workers.handles[handle].id),
                    EndpointState::Active
                );
            }
            self.take_outcomes();
        }
        for handle in self.live(Role::Consumer) {
            self.drain(handle);
        }
        for handle in 0..self.workers.handles.len() {
            if !self.workers.handles[handle].freed {
                let id = self.workers.handles[handle].id;
                assert_eq!(self.engine.pending(id), [], "a leaked submission");
                self.start(Action::Close(handle));
            }
        }
        self.wait_until("the end of a close", |world| {
            !world.any_waiting(|action| matches!(action, Action::Close(_) | Action::Next(_)))
        });
        self.read_for(2 * SEC);
        for session in self.cluster.sessions.values() {
            assert!(
                session.endpoints.is_empty(),
                "left open: {:?}",
                session.endpoints
            );
        }
    }

    fn take_outcomes(&mut self) {
        let end = self.now + 60 * SEC;
        loop {
            let mut all = Vec::new();
            for (index, handle) in self.workers.handles.iter().enumerate() {
                all.extend(handle.submissions.keys().map(|id| (index, *id)));
            }
            let submits = self.any_waiting(|action| matches!(action, Action::Submit(..)));
            if !self.writers_are_busy() && !self.ledger_is_busy() && all.is_empty() && !submits {
                return;
            }
            assert!(self.now < end, "outcomes that never came: {all:?}");
            for (handle, submission) in all {
                if !self.is_waiting(&Action::Rejoin(handle, submission)) {
                    self.start(Action::Rejoin(handle, submission));
                }
            }
            self.read_for(SEC);
        }
    }

    /// Reads and acknowledges until everything of an emitter is done with.
    fn drain(&mut self, handle: usize) {
        let name = self.workers.handles[handle].name.clone();
        let end = self.now + 240 * SEC;
        loop {
            let endpoints = &self.cluster.endpoints;
            let left = endpoints
                .produced
                .get(&name)
                .map_or(0, |all| all.difference(&endpoints.done).count());
            if left == 0 || !self.workers.handles[handle].is_live() {
                return;
            }
            assert!(self.now < end, "{left} deliveries of {name} never came");
            for delivery in std::mem::take(&mut self.workers.handles[handle].deliveries) {
                let identity = number(&delivery.identity);
                let settle_args = Box::new((delivery, Decision::Ack));
                self.start(Action::Settle(handle, identity, settle_args));
            }
            if !self.is_waiting(&Action::Next(handle)) {
                self.start(Action::Next(handle));
            }
            self.read_for(SEC / 10);
        }
    }
}

fn rejected_by_request(error: &Error) -> bool {
    error.kind == ErrorKind::Rejected
}
