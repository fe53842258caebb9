//! Routing between sessions and the graph's producers and consumers. The graph enforces credit.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use nervix_wire::types::{
    CloseEmitterOutcome, CloseIngestorDisposition, CloseIngestorOutcome, EmitterCloseDisposition,
    EmitterOpenRefusal, EmitterRefused, EmitterSettlement, OpenEmitterDisposition,
    OpenEmitterOutcome, OpenEmitterRequest, OpenIngestorDisposition, OpenIngestorOutcome,
    OpenIngestorRequest, ProducerEndReason, ProducerRefusal, ProducerRefused,
    ReadEmitterBatchOutcome, ReadEmitterDisposition, ReplyBody, RequestRejected, RequestRejection,
    SettleEmitterBatchOutcome, SettleEmitterBatchRequest, SubmissionDisposition,
    SubmissionNotAdmitted, SubmissionOutcome, SubmissionRefusal, SubmitBatchRequest,
};

use super::replies::{reply_deferred, ReplyStatus};
use super::{check_domain, invalid, rejected, Cluster, State};
use crate::cluster::session::Session;
use crate::faults::trace::Event;
use crate::faults::Scope;
use crate::graph::{ConsumerId, Effect, Now, Opener, ProducerId, Tag};
use crate::transport::outbox::LaneId;

/// The session id and the id of the request that opened the endpoint.
type Identity = (u64, u64);

fn hash_batch(batch: &[u8]) -> u64 {
    ahash::RandomState::with_seeds(1, 2, 3, 4).hash_one(batch)
}

#[derive(Default)]
pub(crate) struct Endpoints {
    producers: BTreeMap<ProducerId, Producer>,
    consumers: BTreeMap<ConsumerId, Consumer>,
    producer_names: HashMap<Identity, ProducerId>,
    consumer_names: HashMap<Identity, ConsumerId>,
}

struct Producer {
    session: Arc<Session>,
    identity: u64,
    /// Hashes of the batches in flight, by request id.
    outstanding: BTreeMap<u64, u64>,
    /// Outcomes delayed by a fault. The producer's end must not overtake them.
    delayed: usize,
    closing: Option<u64>,
    finished: Option<Finished>,
    /// The end was sent. Batches that reached the graph later still get outcomes.
    end_sent: bool,
}

enum Finished {
    Closed,
    Ended(ProducerEndReason, String),
}

struct Consumer {
    session: Arc<Session>,
    identity: u64,
    reads: Vec<u64>,
    closed: bool,
}

impl Endpoints {
    /// Removes a closed consumer once its reads are answered.
    fn drop_answered(&mut self, id: ConsumerId) {
        let end_sent = |consumer: &Consumer| consumer.closed && consumer.reads.is_empty();
        if self.consumers.get(&id).is_some_and(end_sent) {
            self.consumers.remove(&id);
        }
    }

    fn remove_producer(&mut self, id: ProducerId) -> Option<Producer> {
        let producer = self.producers.remove(&id)?;
        self.producer_names
            .remove(&(producer.session.id, producer.identity));
        Some(producer)
    }

    /// Removes an ended producer once all its outcomes are sent.
    fn drop_concluded(&mut self, id: ProducerId) {
        let is_drained = |producer: &Producer| {
            producer.end_sent && producer.outstanding.is_empty() && producer.delayed == 0
        };
        if self.producers.get(&id).is_some_and(is_drained) {
            self.producers.remove(&id);
        }
    }
}

/// An injected endpoint reply.
pub(crate) enum EndpointReply {
    OpenIngestor(ProducerRefusal),
    OpenEmitter(EmitterOpenRefusal),
    Submission(SubmissionDisposition),
    Settlement(EmitterSettlement),
}

/// An immediate reply, or one deferred until the graph produces it.
pub(crate) enum Answered<Outcome> {
    Now(Outcome),
    Later,
}

impl<Outcome> Answered<Outcome> {
    pub(crate) fn map<Other>(self, map: impl FnOnce(Outcome) -> Other) -> Answered<Other> {
        match self {
            Self::Now(outcome) => Answered::Now(map(outcome)),
            Self::Later => Answered::Later,
        }
    }
}

fn not_admitted(refusal: SubmissionRefusal, message: &str) -> SubmissionOutcome {
    SubmissionOutcome {
        disposition: SubmissionDisposition::SubmissionNotAdmitted(SubmissionNotAdmitted {
            refusal,
        }),
        message: message.to_owned(),
    }
}

fn close_outcome(disposition: CloseIngestorDisposition) -> CloseIngestorOutcome {
    let message = match disposition {
        CloseIngestorDisposition::ProducerClosed => "the producer is closed",
        CloseIngestorDisposition::ProducerNotOpen => "the session has no such producer",
    };
    CloseIngestorOutcome {
        disposition,
        message: message.to_owned(),
    }
}

fn read_outcome(disposition: ReadEmitterDisposition) -> ReadEmitterBatchOutcome {
    let message = match disposition {
        ReadEmitterDisposition::EmitterBatchReceived(_) => "",
        ReadEmitterDisposition::EmitterConsumerEnded => "the consumer ended",
    };
    ReadEmitterBatchOutcome {
        disposition,
        message: message.to_owned(),
    }
}

fn identity_in_use(request_id: u64) -> RequestRejected {
    rejected(
        RequestRejection::DuplicateRequestId,
        Some("request_id"),
        format!("request {request_id} still identifies an open producer or consumer"),
    )
}

fn opener(session: &Session, in_transaction: bool) -> Opener {
    Opener {
        session: session.id,
        node: u64::try_from(session.node).unwrap_or(u64::MAX),
        in_transaction,
        available: true,
        frame_bytes: u64::try_from(session.outbox.dialect.limits.frame).unwrap_or(u64::MAX),
    }
}

impl Cluster {
    // ---- producers

    pub(crate) fn open_ingestor(
        self: &Arc<Self>,
        session: &Arc<Session>,
        request_id: u64,
        request: &OpenIngestorRequest,
    ) -> Result<(OpenIngestorOutcome, Option<LaneId>), RequestRejected> {
        check_domain(Some(&request.domain))?;
        if request.ingestor.is_empty() {
            return Err(invalid("ingestor", "the ingestor's name is empty"));
        }
        let name = (session.id, request_id);
        if self.endpoints.lock().producer_names.contains_key(&name) {
            return Err(identity_in_use(request_id));
        }
        let opened = self.update(|state| {
            let now = Now(state.clock.now());
            let in_transaction = self.is_forbidden(state, session, "OpenIngestorRequest");
            let opener = opener(session, in_transaction);
            let opened = state.world.open_producer(now, opener, request);
            if let Ok((id, _)) = &opened {
                session.outbox.open_producer(request_id);
                let mut endpoints = self.endpoints.lock();
                endpoints.producer_names.insert(name, *id);
                endpoints.producers.insert(
                    *id,
                    Producer {
                        session: session.clone(),
                        identity: request_id,
                        outstanding: BTreeMap::new(),
                        delayed: 0,
                        closing: None,
                        finished: None,
                        end_sent: false,
                    },
                );
                self.count_endpoints(&endpoints);
            }
            opened
        });
        Ok(match opened {
            Ok((_, opened)) => (
                OpenIngestorOutcome {
                    message: format!("a producer of `{}` is open", opened.ingestor),
                    disposition: OpenIngestorDisposition::ProducerOpened(opened),
                },
                Some(LaneId::Producer(request_id)),
            ),
            Err((refusal, message)) => (
                OpenIngestorOutcome {
                    disposition: OpenIngestorDisposition::ProducerRefused(ProducerRefused {
                        refusal,
                    }),
                    message,
                },
                None,
            ),
        })
    }

    /// Counts a batch whose outcome was injected, bypassing the graph.
    pub(crate) fn ignore_batch(&self, batch: &[u8], disposition: &SubmissionDisposition) {
        let content = hash_batch(batch);
        self.counts.batch_received(content, batch.len());
        self.counts.batch_concluded(content, disposition);
    }

    pub(crate) fn submit_batch(
        self: &Arc<Self>,
        session: &Session,
        request_id: u64,
        request: &SubmitBatchRequest,
    ) -> Answered<SubmissionOutcome> {
        let content = hash_batch(&request.batch);
        self.counts.batch_received(content, request.batch.len());
        let submitted = self.update(|state| {
            let mut endpoints = self.endpoints.lock();
            let id = endpoints
                .producer_names
                .get(&(session.id, request.producer))
                .copied()?;
            if let Some(producer) = endpoints.producers.get_mut(&id) {
                producer.outstanding.insert(request_id, content);
            }
            drop(endpoints);
            self.counts.adjust_outstanding(1);
            let now = Now(state.clock.now());
            state.world.submit(now, id, Tag(request_id), &request.batch);
            Some(())
        });
        match submitted {
            Some(()) => Answered::Later,
            None => {
                let outcome = not_admitted(
                    SubmissionRefusal::ProducerEnded,
                    "the session has no such producer",
                );
                self.counts.batch_concluded(content, &outcome.disposition);
                Answered::Now(outcome)
            }
        }
    }

    pub(crate) fn close_ingestor(
        self: &Arc<Self>,
        session: &Session,
        request_id: u64,
        producer: u64,
    ) -> Answered<CloseIngestorOutcome> {
        let closing = self.update(|state| {
            let id = {
                let mut endpoints = self.endpoints.lock();
                let id = endpoints
                    .producer_names
                    .get(&(session.id, producer))
                    .copied()?;
                let open = endpoints
                    .producers
                    .get_mut(&id)
                    .filter(|producer| producer.closing.is_none() && producer.finished.is_none())?;
                open.closing = Some(request_id);
                id
            };
            let now = Now(state.clock.now());
            if state.world.close_producer(now, id) {
                return Some(());
            }
            if let Some(open) = self.endpoints.lock().producers.get_mut(&id) {
                open.closing = None;
            }
            None
        });
        match closing {
            Some(()) => Answered::Later,
            None => Answered::Now(close_outcome(CloseIngestorDisposition::ProducerNotOpen)),
        }
    }

    // ---- consumers

    pub(crate) fn open_emitter(
        self: &Arc<Self>,
        session: &Arc<Session>,
        request_id: u64,
        request: &OpenEmitterRequest,
    ) -> Result<OpenEmitterOutcome, RequestRejected> {
        check_domain(Some(&request.domain))?;
        if request.emitter.is_empty() {
            return Err(invalid("emitter", "the emitter's name is empty"));
        }
        let name = (session.id, request_id);
        if self.endpoints.lock().consumer_names.contains_key(&name) {
            return Err(identity_in_use(request_id));
        }
        let opened = self.update(|state| {
            let now = Now(state.clock.now());
            let in_transaction = self.is_forbidden(state, session, "OpenEmitterRequest");
            let opener = opener(session, in_transaction);
            let opened = state.world.open_consumer(now, opener, request);
            if let Ok((id, _)) = &opened {
                let mut endpoints = self.endpoints.lock();
                endpoints.consumer_names.insert(name, *id);
                endpoints.consumers.insert(
                    *id,
                    Consumer {
                        session: session.clone(),
                        identity: request_id,
                        reads: Vec::new(),
                        closed: false,
                    },
                );
                self.count_endpoints(&endpoints);
            }
            opened
        });
        Ok(match opened {
            Ok((_, opened)) => OpenEmitterOutcome {
                message: format!("a consumer of `{}` is open", opened.emitter),
                disposition: OpenEmitterDisposition::EmitterOpened(opened),
            },
            Err((refusal, message)) => OpenEmitterOutcome {
                disposition: OpenEmitterDisposition::EmitterRefused(EmitterRefused { refusal }),
                message,
            },
        })
    }

    pub(crate) fn read_emitter(
        self: &Arc<Self>,
        session: &Session,
        request_id: u64,
        consumer: u64,
    ) -> Answered<ReadEmitterBatchOutcome> {
        let parked = self.update(|state| {
            let mut endpoints = self.endpoints.lock();
            let Some(id) = endpoints
                .consumer_names
                .get(&(session.id, consumer))
                .copied()
            else {
                return false;
            };
            if let Some(consumer) = endpoints.consumers.get_mut(&id) {
                consumer.reads.push(request_id);
                self.counts.adjust_parked_reads(1);
            }
            drop(endpoints);
            let now = Now(state.clock.now());
            state.world.read(now, id, Tag(request_id));
            true
        });
        if parked {
            Answered::Later
        } else {
            Answered::Now(read_outcome(ReadEmitterDisposition::EmitterConsumerEnded))
        }
    }

    /// Withdraws a parked read. Returns false if there is none.
    pub(crate) fn withdraw_read(self: &Arc<Self>, session: &Session, request_id: u64) -> bool {
        self.update(|state| {
            let mut endpoints = self.endpoints.lock();
            let reader_entry = endpoints.consumers.iter_mut().find(|(_, consumer)| {
                consumer.session.id == session.id && consumer.reads.contains(&request_id)
            });
            let Some((id, consumer)) = reader_entry else {
                return false;
            };
            if !state.world.cancel_read(*id, Tag(request_id)) {
                return false;
            }
            consumer.reads.retain(|read| *read != request_id);
            self.counts.adjust_parked_reads(-1);
            true
        })
    }

    pub(crate) fn settle_batch(
        self: &Arc<Self>,
        session: &Session,
        request: &SettleEmitterBatchRequest,
    ) -> SettleEmitterBatchOutcome {
        let (disposition, message) = self.update(|state| {
            let name = (session.id, request.consumer);
            let id = self.endpoints.lock().consumer_names.get(&name).copied();
            match id {
                Some(id) => state.world.settle(
                    Now(state.clock.now()),
                    id,
                    request.reference,
                    request.decision,
                    &request.reason,
                ),
                None => (
                    EmitterSettlement::ConsumerEnded,
                    "the session has no such consumer".to_owned(),
                ),
            }
        });
        self.trace.record(
            session.id,
            Event::Settled {
                reference: request.reference,
                decision: request.decision,
                settlement: disposition,
            },
        );
        SettleEmitterBatchOutcome {
            disposition,
            message,
        }
    }

    pub(crate) fn close_emitter(
        self: &Arc<Self>,
        session: &Session,
        consumer: u64,
    ) -> CloseEmitterOutcome {
        let closed = self.update(|state| {
            let name = (session.id, consumer);
            let id = self.endpoints.lock().consumer_names.get(&name).copied();
            let closed =
                id.is_some_and(|id| state.world.close_consumer(Now(state.clock.now()), id));
            if let Some(id) = id.filter(|_| closed) {
                let mut endpoints = self.endpoints.lock();
                endpoints.consumer_names.remove(&name);
                // Pending reads still need replies.
                if let Some(consumer) = endpoints.consumers.get_mut(&id) {
                    consumer.closed = true;
                }
                endpoints.drop_answered(id);
                self.count_endpoints(&endpoints);
            }
            closed
        });
        let (disposition, message) = if closed {
            (EmitterCloseDisposition::Closed, "the consumer is closed")
        } else {
            (
                EmitterCloseDisposition::NotOpen,
                "the session has no such consumer",
            )
        };
        CloseEmitterOutcome {
            disposition,
            message: message.to_owned(),
        }
    }

    // ---- graph effects

    /// Turns an endpoint effect into a reply or an event.
    pub(super) fn dispatch_endpoint(self: &Arc<Self>, effect: Effect) {
        match effect {
            Effect::Submission {
                producer,
                tag,
                disposition,
                message,
            } => self.dispatch_outcome(
                producer,
                tag.0,
                SubmissionOutcome {
                    disposition,
                    message,
                },
            ),
            Effect::Admission {
                producer,
                admission,
            } => {
                if let Some(producer) = self.endpoints.lock().producers.get(&producer) {
                    let outbox = &producer.session.outbox;
                    outbox.admission_changed(producer.identity, admission);
                }
            }
            Effect::ProducerEnded {
                producer,
                reason,
                message,
            } => self.finish_producer(producer, Finished::Ended(reason, message)),
            Effect::ProducerClosed { producer } => {
                self.finish_producer(producer, Finished::Closed);
            }
            Effect::Read {
                consumer,
                tag,
                received,
            } => {
                let disposition = received.map_or(
                    ReadEmitterDisposition::EmitterConsumerEnded,
                    ReadEmitterDisposition::EmitterBatchReceived,
                );
                self.dispatch_read(consumer, tag.0, disposition);
            }
            Effect::ConsumerEnded { consumer } => {
                let mut endpoints = self.endpoints.lock();
                if let Some(ended) = endpoints.consumers.get_mut(&consumer) {
                    ended.closed = true;
                    let name = (ended.session.id, ended.identity);
                    endpoints.consumer_names.remove(&name);
                    endpoints.drop_answered(consumer);
                    self.count_endpoints(&endpoints);
                }
            }
            // Handled in `effects.rs`.
            Effect::Clock { .. }
            | Effect::Tick(_)
            | Effect::StatusChanged
            | Effect::StopEnded { .. }
            | Effect::Logged { .. }
            | Effect::Rows(_) => {}
        }
    }

    fn dispatch_outcome(
        self: &Arc<Self>,
        id: ProducerId,
        request_id: u64,
        outcome: SubmissionOutcome,
    ) {
        let session = {
            let mut endpoints = self.endpoints.lock();
            let Some(producer) = endpoints.producers.get_mut(&id) else {
                return;
            };
            let Some(content) = producer.outstanding.remove(&request_id) else {
                return;
            };
            // Count it as delayed up front, so that the producer cannot finish in between.
            producer.delayed += 1;
            let session = producer.session.clone();
            let reported = match session.injected_reply(request_id) {
                Some(ReplyBody::SubmissionOutcome(forced)) => forced.disposition,
                _ => outcome.disposition.clone(),
            };
            self.counts.batch_concluded(content, &reported);
            self.counts.adjust_outstanding(-1);
            if outcome.disposition
                == not_admitted(SubmissionRefusal::CreditExceeded, "").disposition
            {
                self.counts.count_violation("CreditExceeded");
            }
            session
        };
        let body = ReplyBody::SubmissionOutcome(outcome);
        let sent = reply_deferred(
            self,
            &session,
            request_id,
            "SubmitBatchRequest",
            body,
            move |cluster| cluster.on_outcome_sent(id),
        );
        if sent == ReplyStatus::Now {
            self.on_outcome_sent(id);
        }
    }

    /// Records a sent outcome. After the last one, sends the producer's deferred end.
    fn on_outcome_sent(self: &Arc<Self>, id: ProducerId) {
        let finished = {
            let mut endpoints = self.endpoints.lock();
            let Some(producer) = endpoints.producers.get_mut(&id) else {
                return;
            };
            producer.delayed = producer.delayed.saturating_sub(1);
            let finished = producer.finished.take();
            endpoints.drop_concluded(id);
            finished
        };
        if let Some(finished) = finished {
            self.finish_producer(id, finished);
        }
    }

    /// Sends the producer's end, or defers it while outcomes are delayed.
    fn finish_producer(self: &Arc<Self>, id: ProducerId, finished: Finished) {
        let (session, identity, closing) = {
            let mut endpoints = self.endpoints.lock();
            let Some(producer) = endpoints.producers.get_mut(&id) else {
                return;
            };
            if producer.delayed > 0 {
                producer.finished = Some(finished);
                return;
            }
            producer.end_sent = true;
            let recipient = (
                producer.session.clone(),
                producer.identity,
                producer.closing.take(),
            );
            endpoints
                .producer_names
                .remove(&(recipient.0.id, recipient.1));
            endpoints.drop_concluded(id);
            self.count_endpoints(&endpoints);
            recipient
        };
        let disposition = match finished {
            Finished::Closed => {
                session.outbox.close_producer(identity);
                CloseIngestorDisposition::ProducerClosed
            }
            Finished::Ended(reason, message) => {
                session.outbox.producer_ended(identity, reason, message);
                CloseIngestorDisposition::ProducerNotOpen
            }
        };
        if let Some(request_id) = closing {
            let body = ReplyBody::CloseIngestorOutcome(close_outcome(disposition));
            reply_deferred(
                self,
                &session,
                request_id,
                "CloseIngestorRequest",
                body,
                |_| {},
            );
        }
    }

    fn dispatch_read(
        self: &Arc<Self>,
        id: ConsumerId,
        request_id: u64,
        disposition: ReadEmitterDisposition,
    ) {
        let session = {
            let mut endpoints = self.endpoints.lock();
            let Some(consumer) = endpoints.consumers.get_mut(&id) else {
                return;
            };
            consumer.reads.retain(|read| *read != request_id);
            let session = consumer.session.clone();
            endpoints.drop_answered(id);
            self.counts.adjust_parked_reads(-1);
            session
        };
        if let ReadEmitterDisposition::EmitterBatchReceived(batch) = &disposition {
            let event = Event::Delivered {
                identity: batch.identity,
                reference: batch.reference,
            };
            self.trace.record(session.id, event);
        }
        let body = ReplyBody::ReadEmitterBatchOutcome(read_outcome(disposition));
        reply_deferred(
            self,
            &session,
            request_id,
            "ReadEmitterBatchRequest",
            body,
            |_| {},
        );
    }

    /// Releases the endpoints of a closed session.
    pub(super) fn forget_endpoints(&self, state: &mut State, session: &Session) {
        let now = Now(state.clock.now());
        let mut endpoints = self.endpoints.lock();
        let producers: Vec<ProducerId> = endpoints
            .producers
            .iter()
            .filter(|(_, producer)| producer.session.id == session.id)
            .map(|(id, _)| *id)
            .collect();
        for id in producers {
            if let Some(producer) = endpoints.remove_producer(id) {
                self.counts
                    .adjust_outstanding(-delta(producer.outstanding.len()));
                state.world.abandon_producer(now, id);
            }
        }
        let consumers: Vec<ConsumerId> = endpoints
            .consumers
            .iter()
            .filter(|(_, consumer)| consumer.session.id == session.id)
            .map(|(id, _)| *id)
            .collect();
        for id in consumers {
            if let Some(consumer) = endpoints.consumers.remove(&id) {
                endpoints
                    .consumer_names
                    .remove(&(session.id, consumer.identity));
                self.counts
                    .adjust_parked_reads(-delta(consumer.reads.len()));
                state.world.close_consumer(now, id);
            }
        }
        self.count_endpoints(&endpoints);
    }

    fn count_endpoints(&self, endpoints: &Endpoints) {
        self.counts.endpoints(
            endpoints.producer_names.len(),
            endpoints.consumer_names.len(),
        );
    }

    // ---- for tests

    /// Suspends or resumes an ingestor's producers. Returns false for an unknown ingestor.
    pub(crate) fn suspend_ingestor(
        self: &Arc<Self>,
        domain: &str,
        ingestor: &str,
        suspended: bool,
    ) -> bool {
        self.update(|state| {
            let now = Now(state.clock.now());
            if suspended {
                state.world.suspend_ingestor(now, domain, ingestor)
            } else {
                state.world.resume_ingestor(now, domain, ingestor)
            }
        })
    }

    /// Fails an ingestor's admitted batches with AckTimedOut. Returns `None` unless it is running.
    pub(crate) fn time_out_batches(
        self: &Arc<Self>,
        domain: &str,
        ingestor: &str,
    ) -> Option<usize> {
        self.update(|state| {
            let now = Now(state.clock.now());
            state.world.time_out_batches(now, domain, ingestor)
        })
    }

    /// Ends the producers in scope, optionally filtered by identity, and returns their count.
    pub(crate) fn end_producers(
        self: &Arc<Self>,
        scope: &Scope,
        identity: Option<u64>,
        reason: ProducerEndReason,
    ) -> usize {
        self.update(|state| {
            let now = Now(state.clock.now());
            let producers: Vec<ProducerId> = self
                .endpoints
                .lock()
                .producers
                .iter()
                .filter(|(_, producer)| {
                    scope.covers(producer.session.fault_site())
                        && identity.is_none_or(|identity| identity == producer.identity)
                })
                .map(|(id, _)| *id)
                .collect();
            let mut end = |id: &ProducerId| state.world.end_producer(now, *id, reason);
            producers.iter().filter(|id| end(id)).count()
        })
    }

    pub(crate) fn end_consumers(self: &Arc<Self>, scope: &Scope, identity: Option<u64>) -> usize {
        self.update(|state| {
            let now = Now(state.clock.now());
            let consumers: Vec<ConsumerId> = self
                .endpoints
                .lock()
                .consumers
                .iter()
                .filter(|(_, consumer)| {
                    scope.covers(consumer.session.fault_site())
                        && identity.is_none_or(|identity| identity == consumer.identity)
                })
                .map(|(id, _)| *id)
                .collect();
            let mut end = |id: &ConsumerId| state.world.end_consumer(now, *id);
            consumers.iter().filter(|id| end(id)).count()
        })
    }

    /// Clears injected endpoint replies.
    pub(crate) fn clear_injected_replies(self: &Arc<Self>) {
        self.update(|state| state.world.clear_forced());
    }

    /// Injects the reply to an endpoint's next request of one kind.
    pub(crate) fn inject_endpoint_reply(
        self: &Arc<Self>,
        domain: &str,
        endpoint: &str,
        forced: &EndpointReply,
    ) {
        self.update(|state| match forced {
            EndpointReply::OpenIngestor(refusal) => {
                state
                    .world
                    .force_producer_refusal(domain, endpoint, *refusal);
            }
            EndpointReply::OpenEmitter(refusal) => {
                state
                    .world
                    .force_consumer_refusal(domain, endpoint, *refusal);
            }
            EndpointReply::Submission(disposition) => {
                state
                    .world
                    .force_submission(domain, endpoint, disposition.clone());
            }
            EndpointReply::Settlement(settlement) => {
                state.world.force_settlement(domain, endpoint, *settlement);
            }
        });
    }
}

fn delta(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
