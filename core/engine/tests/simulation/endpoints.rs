//! Simulated ingestors and emitters: attachments, credit, batches and deliveries.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use bytes::Bytes;
use nervix_engine::ConnId;
use nervix_wire::types::*;

use crate::cluster::Cluster;
use crate::common::frames::*;
use crate::common::MS;
use crate::world::{SimEvent, World};

pub(crate) const BACKOFF: u64 = 50 * MS;
pub(crate) const MAX_BACKOFF: u64 = 200 * MS;

/// One producer or consumer on one session, under the identity of its open.
#[derive(Debug)]
pub(crate) struct Attachment {
    pub name: String,
    pub side: Side,
    /// The close that waits for the last outcome.
    closing: Option<u64>,
}

#[derive(Debug)]
pub(crate) enum Side {
    Producer {
        admission: ProducerAdmission,
        batches: u32,
        bytes: u64,
        /// The sizes of outstanding batches, by request id.
        outstanding: BTreeMap<u64, u64>,
    },
    Consumer {
        credit: usize,
        reads: VecDeque<u64>,
        /// Attempts that no read has taken. One that expires stays here.
        unread: VecDeque<ReplyBody>,
        /// The identity of each unsettled attempt, by its reference.
        unsettled: BTreeMap<u64, u64>,
        settled: BTreeSet<u64>,
    },
}

/// The server's record of one batch payload.
#[derive(Debug, Default)]
pub(crate) struct Content {
    /// The number of times it was admitted.
    pub admitted: u32,
    pub completed: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    /// How often each endpoint was altered.
    versions: BTreeMap<String, u8>,
    pub contents: HashMap<Bytes, Content>,
    /// Identities that wait to be delivered.
    queues: BTreeMap<String, VecDeque<u64>>,
    /// Every identity that an emitter produced, and those that are done with.
    pub produced: BTreeMap<String, BTreeSet<u64>>,
    pub done: BTreeSet<u64>,
    pub acknowledged: BTreeSet<u64>,
    /// The attachment that each reference came through.
    pub references: HashMap<u64, (ConnId, u64)>,
    /// The references whose ACK timeout expired.
    pub expired: BTreeSet<u64>,
    next: u64,
}

impl Cluster {
    fn contract(&self, name: &str) -> (u64, Fingerprint) {
        let version = self.endpoints.versions.get(name).copied().unwrap_or(0);
        let digest = Fingerprint {
            bytes: [version; 32],
        };
        (self.clocks["d0"].generation, digest)
    }

    /// Releases a lost session's endpoints and requeues their unsettled deliveries.
    pub(crate) fn release_endpoints(&mut self, conn: ConnId) {
        let Some(session) = self.sessions.get_mut(&conn) else {
            return;
        };
        for (_, attachment) in std::mem::take(&mut session.endpoints) {
            self.requeue(attachment);
        }
    }

    fn requeue(&mut self, attachment: Attachment) {
        if let Side::Consumer { unsettled, .. } = attachment.side {
            let queue = self.endpoints.queues.entry(attachment.name).or_default();
            for identity in unsettled.into_values() {
                queue.push_front(identity);
            }
        }
    }
}

fn number(bytes: &[u8; 16]) -> u64 {
    u64::from_le_bytes(bytes[..8].try_into().unwrap())
}

impl World {
    fn reply(&mut self, conn: ConnId, id: u64, body: ReplyBody) {
        self.schedule(self.now, SimEvent::Put(conn, vec![reply(id, body)]));
    }

    fn attachment(&mut self, conn: ConnId, open_id: u64) -> Option<&mut Attachment> {
        self.cluster
            .sessions
            .get_mut(&conn)?
            .endpoints
            .get_mut(&open_id)
    }

    /// Serves an endpoint request. Returns false for any other request.
    pub(crate) fn serve_endpoint(
        &mut self,
        conn: ConnId,
        id: u64,
        request: &ClientRequest,
    ) -> bool {
        match request {
            ClientRequest::OpenIngestorRequest(open) => {
                let refusal = self.refusal();
                let body = match refusal {
                    Some(true) => producer_refused(ProducerRefusal::DomainStopped),
                    Some(false) => producer_refused(ProducerRefusal::EndpointUnavailable),
                    None => {
                        let admission = if self.rng.chance(85.0) || self.calm {
                            ProducerAdmission::Open
                        } else {
                            ProducerAdmission::Suspended
                        };
                        let (generation, contract) = self.cluster.contract(&open.ingestor);
                        let opened = ProducerOpened {
                            generation,
                            contract,
                            retry_backoff_nanos: BACKOFF,
                            retry_max_backoff_nanos: MAX_BACKOFF,
                            granted_batches: open.max_outstanding_batches,
                            granted_bytes: open.max_outstanding_bytes,
                            max_batch_bytes: open.max_outstanding_bytes,
                            admission,
                            ..ingestor(&open.domain, &open.ingestor)
                        };
                        let side = Side::Producer {
                            admission,
                            batches: opened.granted_batches,
                            bytes: opened.granted_bytes,
                            outstanding: BTreeMap::new(),
                        };
                        self.attach(conn, id, &open.ingestor, side);
                        producer_opened(opened)
                    }
                };
                self.reply(conn, id, body);
                if refusal.is_none() && !self.calm && self.rng.chance(20.0) {
                    // Right behind the reply (P-2).
                    self.toggle(conn, id);
                }
            }
            ClientRequest::OpenEmitterRequest(open) => {
                let body = match self.refusal() {
                    Some(true) => consumer_refused(EmitterOpenRefusal::DomainStopped),
                    Some(false) => consumer_refused(EmitterOpenRefusal::EndpointUnavailable),
                    None => {
                        let (generation, contract) = self.cluster.contract(&open.emitter);
                        let side = Side::Consumer {
                            credit: open.max_outstanding_batches as usize,
                            reads: VecDeque::new(),
                            unread: VecDeque::new(),
                            unsettled: BTreeMap::new(),
                            settled: BTreeSet::new(),
                        };
                        self.attach(conn, id, &open.emitter, side);
                        consumer_opened(EmitterOpened {
                            generation,
                            contract,
                            granted_batches: open.max_outstanding_batches,
                            granted_bytes: open.max_outstanding_bytes,
                            max_batch_bytes: open.max_outstanding_bytes,
                            ..emitter(&open.domain, &open.emitter)
                        })
                    }
                };
                self.reply(conn, id, body);
                self.serve_reads(&open.emitter);
            }
            ClientRequest::SubmitBatchRequest(submit) => self.receive_batch(conn, id, submit),
            ClientRequest::ReadEmitterBatchRequest(read) => {
                match self.attachment(conn, read.consumer) {
                    Some(Attachment {
                        name,
                        side: Side::Consumer { reads, .. },
                        ..
                    }) => {
                        reads.push_back(id);
                        let name = name.clone();
                        self.serve_reads(&name);
                    }
                    _ => self.reply(conn, id, consumer_ended()),
                }
            }
            ClientRequest::SettleEmitterBatchRequest(settle) => {
                let body = self.settle_batch(conn, settle);
                self.reply(conn, id, settled(body));
            }
            ClientRequest::CloseIngestorRequest(close) => {
                match self.attachment(conn, close.producer) {
                    Some(attachment) => {
                        attachment.closing = Some(id);
                        self.close_when_idle(conn, close.producer);
                    }
                    None => self.reply(conn, id, producer_not_open()),
                }
            }
            ClientRequest::CloseEmitterRequest(close) => {
                let was_open = self
                    .cluster
                    .sessions
                    .get_mut(&conn)
                    .and_then(|session| session.endpoints.remove(&close.consumer));
                let disposition = match was_open {
                    Some(attachment) => {
                        if let Side::Consumer { reads, .. } = &attachment.side {
                            for read in reads {
                                self.reply(conn, *read, consumer_ended());
                            }
                        }
                        let name = attachment.name.clone();
                        self.cluster.requeue(attachment);
                        self.serve_reads(&name);
                        EmitterCloseDisposition::Closed
                    }
                    None => EmitterCloseDisposition::NotOpen,
                };
                self.reply(conn, id, consumer_closed(disposition));
            }
            _ => return false,
        }
        true
    }

    /// Some(true) when the domain is stopped, Some(false) when the endpoint cannot be had now.
    fn refusal(&mut self) -> Option<bool> {
        if !self.cluster.clocks["d0"].running {
            return Some(true);
        }
        self.rng.chance(self.odds.not_opened).then_some(false)
    }

    fn attach(&mut self, conn: ConnId, open_id: u64, name: &str, side: Side) {
        let attachment = Attachment {
            name: name.to_owned(),
            side,
            closing: None,
        };
        let session = self.cluster.sessions.get_mut(&conn).unwrap();
        session.endpoints.insert(open_id, attachment);
    }

    fn receive_batch(&mut self, conn: ConnId, id: u64, submit: &SubmitBatchRequest) {
        let size = submit.batch.len() as u64;
        let Some(Attachment {
            side:
                Side::Producer {
                    admission,
                    batches,
                    bytes,
                    outstanding,
                },
            ..
        }) = self.attachment(conn, submit.producer)
        else {
            let refusal = batch_refused(SubmissionRefusal::ProducerEnded);
            return self.reply(conn, id, refusal);
        };
        assert!(
            outstanding.len() < *batches as usize
                && outstanding.values().sum::<u64>() + size <= *bytes,
            "credit exceeded (P-4)"
        );
        outstanding.insert(id, size);
        let suspended = *admission == ProducerAdmission::Suspended;
        let fault_percent = 30;
        // Make the engine time a retry while it may not restore its other endpoints.
        let session = &self.cluster.sessions[&conn];
        let stalled = !self.calm && session.transaction.is_some() && self.rng.chance(70.0);
        if stalled {
            let others: Vec<u64> = session.endpoints.keys().copied().collect();
            for other in others.into_iter().filter(|other| *other != submit.producer) {
                self.end_attachment(conn, other, ProducerEndReason::Relocated);
            }
        }
        let body = match self.rng.within(0, 100) {
            _ if suspended => batch_refused(SubmissionRefusal::Suspended),
            _ if stalled => batch_refused(SubmissionRefusal::Busy),
            _ if self.calm => {
                self.admit(&submit.batch, true);
                batch_completed()
            }
            n if n < fault_percent / 3 => batch_refused(SubmissionRefusal::Busy),
            n if n < fault_percent / 3 + 3 => batch_refused(SubmissionRefusal::InvalidData),
            n if n < fault_percent / 3 + 5 => batch_refused(SubmissionRefusal::Draining),
            n if n < fault_percent => {
                self.admit(&submit.batch, false);
                match self.rng.within(0, 4) {
                    0 => batch_failed(ProcessingFailure::AckTimedOut),
                    1 => batch_failed(ProcessingFailure::Rejected),
                    2 => batch_unknown(OutcomeUncertainty::Interrupted),
                    _ => batch_unknown(OutcomeUncertainty::OwnerLost),
                }
            }
            _ => {
                self.admit(&submit.batch, true);
                batch_completed()
            }
        };
        let delay = if self.rng.chance(60.0) {
            self.rng.within(0, 20 * MS)
        } else {
            self.rng.within(0, 1500 * MS)
        };
        let due = self.now + delay;
        self.schedule(
            due,
            SimEvent::Outcome(conn, submit.producer, id, Box::new(body)),
        );
    }

    fn admit(&mut self, batch: &Bytes, completed: bool) {
        let content = self
            .cluster
            .endpoints
            .contents
            .entry(batch.clone())
            .or_default();
        content.admitted += 1;
        content.completed += u32::from(completed);
        assert_eq!(content.admitted, 1, "admitted twice: {batch:?} (P-5)");
    }

    /// A batch has its outcome, unless its producer ended before.
    pub(crate) fn outcome_of_batch(
        &mut self,
        conn: ConnId,
        open_id: u64,
        id: u64,
        body: ReplyBody,
    ) {
        if let Some(Attachment {
            side: Side::Producer { outstanding, .. },
            ..
        }) = self.attachment(conn, open_id)
        {
            if outstanding.remove(&id).is_some() {
                self.reply(conn, id, body);
                self.close_when_idle(conn, open_id);
            }
        }
    }

    fn close_when_idle(&mut self, conn: ConnId, open_id: u64) {
        if let Some(Attachment {
            side: Side::Producer { outstanding, .. },
            closing: Some(close),
            ..
        }) = self.attachment(conn, open_id)
        {
            if outstanding.is_empty() {
                let close = *close;
                let session = self.cluster.sessions.get_mut(&conn).unwrap();
                session.endpoints.remove(&open_id);
                self.reply(conn, close, producer_closed());
            }
        }
    }

    /// A node may still process a batch after the session is lost.
    pub(crate) fn late_batch(&mut self, conn: ConnId, submit: &SubmitBatchRequest) {
        if self.attachment(conn, submit.producer).is_some() {
            self.admit(&submit.batch, false);
        }
    }

    pub(crate) fn settle_batch(
        &mut self,
        conn: ConnId,
        settle: &SettleEmitterBatchRequest,
    ) -> EmitterSettlement {
        let reference = number(&settle.reference);
        assert_eq!(
            self.cluster.endpoints.references.get(&reference),
            Some(&(conn, settle.consumer)),
            "settled through another attachment (EC-6)"
        );
        let decision = settle.decision;
        let Some(Attachment {
            name,
            side: Side::Consumer {
                unsettled, settled, ..
            },
            ..
        }) = self.attachment(conn, settle.consumer)
        else {
            return EmitterSettlement::ConsumerEnded;
        };
        let Some(identity) = unsettled.remove(&reference) else {
            return if settled.contains(&reference) {
                EmitterSettlement::Confirmed
            } else {
                EmitterSettlement::StaleReference
            };
        };
        settled.insert(reference);
        let name = name.clone();
        match decision {
            EmitterBatchDecision::Ack => {
                self.cluster.endpoints.acknowledged.insert(identity);
                assert!(
                    self.cluster.endpoints.done.insert(identity),
                    "settled twice"
                );
            }
            EmitterBatchDecision::Reject => {
                assert!(
                    self.cluster.endpoints.done.insert(identity),
                    "settled twice"
                );
            }
            EmitterBatchDecision::Retry => {
                let queue = self.cluster.endpoints.queues.entry(name.clone());
                queue.or_default().push_back(identity);
            }
        }
        self.serve_reads(&name);
        EmitterSettlement::Confirmed
    }

    /// Assigns batches in turn to the consumers with free credit, whether or not they read. Then
    /// answers each consumer's reads in order.
    pub(crate) fn serve_reads(&mut self, name: &str) {
        let endpoints = &mut self.cluster.endpoints;
        let queue = endpoints.queues.entry(name.to_owned()).or_default();
        let mut answers = Vec::new();
        loop {
            let waiting = queue.len();
            for (conn, session) in &mut self.cluster.sessions {
                for (open_id, attachment) in &mut session.endpoints {
                    let Side::Consumer {
                        credit,
                        reads,
                        unread,
                        unsettled,
                        ..
                    } = &mut attachment.side
                    else {
                        continue;
                    };
                    if attachment.name != name {
                        continue;
                    }
                    if unsettled.len() < *credit {
                        if let Some(identity) = queue.pop_front() {
                            endpoints.next += 1;
                            let reference = endpoints.next;
                            endpoints.references.insert(reference, (*conn, *open_id));
                            unsettled.insert(reference, identity);
                            unread.push_back(delivery(identity, reference));
                        }
                    }
                    let count = reads.len().min(unread.len());
                    let replies = reads.drain(..count).zip(unread.drain(..count));
                    answers.extend(replies.map(|(read, body)| (*conn, read, body)));
                }
            }
            if queue.len() == waiting {
                break;
            }
        }
        for (conn, read, body) in answers {
            self.reply(conn, read, body);
        }
    }

    fn produce(&mut self, name: &str) {
        self.cluster.endpoints.next += 1;
        let identity = self.cluster.endpoints.next;
        let endpoints = &mut self.cluster.endpoints;
        let produced = endpoints.produced.entry(name.to_owned()).or_default();
        produced.insert(identity);
        let queue = endpoints.queues.entry(name.to_owned()).or_default();
        queue.push_back(identity);
        self.serve_reads(name);
    }

    fn toggle(&mut self, conn: ConnId, open_id: u64) {
        if let Some(Attachment {
            side: Side::Producer { admission: now, .. },
            ..
        }) = self.attachment(conn, open_id)
        {
            *now = match now {
                ProducerAdmission::Open => ProducerAdmission::Suspended,
                ProducerAdmission::Suspended => ProducerAdmission::Open,
            };
            let frame = admission(open_id, *now);
            self.schedule(self.now, SimEvent::Put(conn, vec![frame]));
        }
    }

    pub(crate) fn open_admissions(&mut self) {
        for (conn, open_id, is_open) in self.producers() {
            if !is_open {
                self.toggle(conn, open_id);
            }
        }
    }

    fn producers(&self) -> Vec<(ConnId, u64, bool)> {
        let mut all = Vec::new();
        for (conn, session) in &self.cluster.sessions {
            for (open_id, attachment) in &session.endpoints {
                if let Side::Producer { admission, .. } = &attachment.side {
                    all.push((*conn, *open_id, *admission == ProducerAdmission::Open));
                }
            }
        }
        all
    }

    /// Ends an attachment: every outcome, and then the end (P-6).
    fn end_attachment(&mut self, conn: ConnId, open_id: u64, reason: ProducerEndReason) {
        let session = self.cluster.sessions.get_mut(&conn).unwrap();
        let Some(attachment) = session.endpoints.remove(&open_id) else {
            return;
        };
        match &attachment.side {
            Side::Producer { outstanding, .. } => {
                for id in outstanding.keys() {
                    self.reply(conn, *id, batch_unknown(OutcomeUncertainty::OwnerLost));
                }
                let frame = producer_ended(open_id, reason);
                self.schedule(self.now, SimEvent::Put(conn, vec![frame]));
                if let Some(close) = attachment.closing {
                    self.reply(conn, close, producer_not_open());
                }
            }
            Side::Consumer { reads, .. } => {
                for read in reads {
                    self.reply(conn, *read, consumer_ended());
                }
            }
        }
        let name = attachment.name.clone();
        self.cluster.requeue(attachment);
        self.serve_reads(&name);
    }

    fn end_where(&mut self, reason: ProducerEndReason, predicate: impl Fn(&Attachment) -> bool) {
        let mut all = Vec::new();
        for (conn, session) in &self.cluster.sessions {
            for (open_id, attachment) in &session.endpoints {
                if predicate(attachment) {
                    all.push((*conn, *open_id));
                }
            }
        }
        for (conn, open_id) in all {
            self.end_attachment(conn, open_id, reason);
        }
    }

    /// The domain was stopped.
    pub(crate) fn end_all_endpoints(&mut self) {
        self.end_where(ProducerEndReason::DomainStopped, |_| true);
    }

    pub(crate) fn move_endpoints(&mut self) {
        let wait = self.rng.within(20 * MS, 300 * MS);
        self.schedule(self.now + wait, SimEvent::Endpoints);
        if self.calm {
            return;
        }
        let emitter = format!("e{}", self.rng.within(0, 2));
        let producers = self.producers();
        let mut all = Vec::new();
        for (conn, session) in &self.cluster.sessions {
            for (open_id, attachment) in &session.endpoints {
                all.push((*conn, *open_id, attachment.name.clone()));
            }
        }
        match self.rng.within(0, 100) {
            0..=49 => self.produce(&emitter),
            50..=69 if !producers.is_empty() => {
                let (conn, open_id, is_open) = producers[self.rng.index(producers.len())];
                if !is_open || self.rng.chance(40.0) {
                    self.toggle(conn, open_id);
                }
            }
            70..=84 if !all.is_empty() => {
                // An ACK timeout: the same identity, under another reference, later.
                let (conn, open_id, name) = all[self.rng.index(all.len())].clone();
                if let Some(Attachment {
                    side: Side::Consumer { unsettled, .. },
                    ..
                }) = self.attachment(conn, open_id)
                {
                    if let Some((reference, identity)) = unsettled.pop_first() {
                        self.cluster.endpoints.expired.insert(reference);
                        let queue = self.cluster.endpoints.queues.entry(name.clone());
                        queue.or_default().push_front(identity);
                        self.serve_reads(&name);
                    }
                }
            }
            85..=89 if !all.is_empty() => {
                let (conn, open_id, _) = all[self.rng.index(all.len())];
                let reason = match self.rng.within(0, 3) {
                    0 => ProducerEndReason::Relocated,
                    1 => ProducerEndReason::OwnerLost,
                    _ => ProducerEndReason::ShuttingDown,
                };
                self.end_attachment(conn, open_id, reason);
            }
            90 if !all.is_empty() => {
                let (_, _, name) = all[self.rng.index(all.len())].clone();
                *self
                    .cluster
                    .endpoints
                    .versions
                    .entry(name.clone())
                    .or_default() += 1;
                self.end_where(ProducerEndReason::EndpointChanged, |attachment| {
                    attachment.name == name
                });
            }
            91 if !all.is_empty() => {
                // A frame for an unknown attachment.
                let (conn, open_id, _) = all[self.rng.index(all.len())];
                self.put(
                    conn,
                    producer_ended(open_id + 1_000_000, ProducerEndReason::Relocated),
                );
                self.put(
                    conn,
                    admission(open_id + 1_000_000, ProducerAdmission::Suspended),
                );
            }
            _ => {}
        }
    }
}
