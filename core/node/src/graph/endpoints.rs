//! The producer and consumer API used by sessions, with per-session and per-node limits. The caller
//! supplies the time and delivers the resulting effects in order.

use nervix_wire::types::{
    ConsumerWindow, DomainClockObservation, DomainClockTicked, EmitterBatchDecision,
    EmitterOpenRefusal, EmitterOpened, EmitterSettlement, Fingerprint, OpenEmitterRequest,
    OpenIngestorRequest, ParallelConsumerWindow, ParallelProducerWindow, ProducerAdmission,
    ProducerEndReason, ProducerOpened, ProducerRefusal, ProducerWindow, SubmissionDisposition,
    SubmissionRefusal,
};

use std::collections::{BTreeMap, VecDeque};

use super::domain::Domain;
use super::effects::Effect;
use super::fields::wire_fields;
use super::flow::{Consumer, Flow, MAX_BATCH_ROWS};
use super::ids::{ConsumerId, Now, Opener, ProducerId, SubscriptionId, Tag};
use super::ledger::{not_admitted, Producer};
use super::World;
use crate::plexus::ast::{Kind, Window};
use crate::plexus::print::CommaSeparated;

/// Applies to producers and consumers separately.
const MAX_PER_SESSION: usize = 32;

const MAX_CREDIT_BATCHES: u32 = 1_024;

/// Credit limit for one handle, and for all producers or all consumers of a session.
const MAX_SESSION_BYTES: u64 = 32 << 20;

/// Credit limit for all producers or all consumers of a node.
const MAX_NODE_BYTES: u64 = 128 << 20;

/// Frame bytes in addition to the batch.
const FRAME_OVERHEAD_BYTES: u64 = 256;

type Named<T> = BTreeMap<(String, String), VecDeque<T>>;

/// Endpoint ids, pending effects and injected faults.
#[derive(Debug, Clone, Default)]
pub(crate) struct Endpoints {
    newest: u64,
    producers: BTreeMap<ProducerId, String>,
    consumers: BTreeMap<ConsumerId, String>,
    effects: Vec<Effect>,
    forced_producer_refusals: Named<ProducerRefusal>,
    forced_consumer_refusals: Named<EmitterOpenRefusal>,
    forced_submissions: Named<SubmissionDisposition>,
    forced_settlements: Named<EmitterSettlement>,
}

impl Endpoints {
    pub(crate) fn push(&mut self, effect: Effect) {
        match &effect {
            Effect::ProducerEnded { producer, .. } | Effect::ProducerClosed { producer } => {
                self.producers.remove(producer);
            }
            Effect::ConsumerEnded { consumer } => {
                self.consumers.remove(consumer);
            }
            _ => (),
        }
        self.effects.push(effect);
    }
}

fn take_forced<T>(forced: &mut Named<T>, domain: &str, name: &str) -> Option<T> {
    forced
        .get_mut(&(domain.to_string(), name.to_string()))?
        .pop_front()
}

fn force<T>(forced: &mut Named<T>, domain: &str, name: &str, value: T) {
    forced
        .entry((domain.to_string(), name.to_string()))
        .or_default()
        .push_back(value);
}

/// Why credit cannot be granted.
enum CreditError {
    TooMany,
    Session,
    Node,
}

/// Checks the limits for a new handle, given the opener and credit of each existing one.
fn check_credit(
    opener: Opener,
    bytes: u64,
    open: impl Iterator<Item = (Opener, u64)>,
) -> Result<(), CreditError> {
    let (mut handles, mut of_session, mut of_node) = (0, bytes, bytes);
    for (other, granted) in open {
        if other.session == opener.session {
            handles += 1;
            of_session = of_session.saturating_add(granted);
        }
        if other.node == opener.node {
            of_node = of_node.saturating_add(granted);
        }
    }
    if handles >= MAX_PER_SESSION {
        return Err(CreditError::TooMany);
    }
    if of_session > MAX_SESSION_BYTES {
        return Err(CreditError::Session);
    }
    if of_node > MAX_NODE_BYTES {
        return Err(CreditError::Node);
    }
    Ok(())
}

fn limits_are_valid(batches: u32, bytes: u64) -> bool {
    (1..=MAX_CREDIT_BATCHES).contains(&batches) && (1..=MAX_SESSION_BYTES).contains(&bytes)
}

impl World {
    fn flows(&self) -> impl Iterator<Item = &Flow> {
        self.domains
            .values()
            .filter_map(|domain| domain.flow.as_ref())
    }

    fn flow_of_producer(&mut self, producer: ProducerId) -> Option<(&str, &mut Flow)> {
        let domain = self.endpoints.producers.get(&producer)?;
        let flow = self.domains.get_mut(domain)?.flow.as_mut()?;
        Some((domain, flow))
    }

    fn flow_of_consumer(&mut self, consumer: ConsumerId) -> Option<(&str, &mut Flow)> {
        let domain = self.endpoints.consumers.get(&consumer)?;
        let flow = self.domains.get_mut(domain)?.flow.as_mut()?;
        Some((domain, flow))
    }

    /// Runs the graph until it is idle and collects its effects.
    pub(super) fn run_until_idle(&mut self, now: Now) {
        self.pump_all(now);
        for domain in self.domains.values_mut() {
            for effect in domain.finish_stops(now) {
                self.endpoints.push(effect);
            }
        }
    }

    /// Whether the STOP with this execution reference has no outcome yet.
    pub(crate) fn is_stop_waiting(&self, waiter: &str) -> bool {
        let mut stops = self.flows().flat_map(|flow| &flow.stops);
        stops.any(|stop| stop.waiter == waiter)
    }

    /// Runs the graph until it is idle, without completing any STOP.
    pub(super) fn pump_all(&mut self, now: Now) {
        for domain in self.domains.values_mut() {
            let Domain {
                flow,
                readers,
                states,
                ..
            } = domain;
            if let Some(flow) = flow {
                flow.pump(now, readers, states);
                for effect in flow.ledger.effects.drain(..) {
                    self.endpoints.push(effect);
                }
            }
            if let Some(tick) = domain.tick(now) {
                self.endpoints.push(Effect::Tick(tick));
            }
        }
    }

    // ---- clocks

    /// Returns a domain's clock state, or `None` for an unknown domain.
    pub(crate) fn clock(&self, domain: &str) -> Option<DomainClockObservation> {
        self.domains.get(domain).map(Domain::observation)
    }

    /// Returns a domain's latest due tick, even if already reported.
    pub(crate) fn newest_tick(&self, now: Now, domain: &str) -> Option<DomainClockTicked> {
        self.domains.get(domain)?.newest_tick(now)
    }

    /// For tests: the domain's clock reads as not installed until it is installed again.
    pub(crate) fn set_clock_installed(&mut self, domain: &str, installed: bool) -> bool {
        let Some(found) = self.domains.get_mut(domain) else {
            return false;
        };
        if found.uninstalled == installed {
            found.uninstalled = !installed;
            let clock = Some(found.observation());
            self.endpoints.push(Effect::Clock {
                domain: domain.to_string(),
                clock,
            });
        }
        true
    }

    // ---- time

    /// Processes due ticks, flushes, timeouts and retries, as does every method that takes `now`.
    pub(crate) fn advance(&mut self, now: Now) {
        self.run_until_idle(now);
    }

    /// Returns when `advance` should next be called.
    pub(crate) fn next_deadline(&self, now: Now) -> Option<Now> {
        let ticks = self
            .domains
            .values()
            .filter_map(|domain| domain.next_tick_at(now));
        self.flows()
            .filter_map(|flow| flow.next_deadline(now))
            .chain(ticks)
            .min()
    }

    /// Drains the pending effects, in order.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.endpoints.effects)
    }

    // ---- producers

    pub(crate) fn open_producer(
        &mut self,
        now: Now,
        opener: Opener,
        request: &OpenIngestorRequest,
    ) -> Result<(ProducerId, ProducerOpened), (ProducerRefusal, String)> {
        let OpenIngestorRequest {
            domain,
            ingestor,
            expected_fields,
            max_outstanding_batches: batches,
            max_outstanding_bytes: bytes,
        } = request;
        let refuse = |refusal, message: String| Err((refusal, message));
        if let Some(refusal) = take_forced(
            &mut self.endpoints.forced_producer_refusals,
            domain,
            ingestor,
        ) {
            return refuse(refusal, "refused by the control endpoint".to_string());
        }
        if opener.in_transaction {
            return refuse(
                ProducerRefusal::InTransaction,
                "a session that holds a transaction opens no producers".to_string(),
            );
        }
        if !opener.available {
            return refuse(
                ProducerRefusal::EndpointUnavailable,
                "the ingestor's owner cannot be reached".to_string(),
            );
        }
        let Some(found) = self.domains.get(domain) else {
            return refuse(
                ProducerRefusal::DomainNotFound,
                self.unknown_domain_message(domain),
            );
        };
        if found.catalog.get(Kind::Ingestor, ingestor).is_none() {
            return refuse(
                ProducerRefusal::IngestorNotFound,
                found.catalog.not_found_message(Kind::Ingestor, ingestor),
            );
        }
        let running = found
            .flow
            .as_ref()
            .filter(|flow| !flow.is_stopping())
            .and_then(|flow| Some((flow, flow.ingestor(ingestor)?)));
        let Some((flow, state)) = running else {
            return refuse(
                ProducerRefusal::DomainStopped,
                format!("the domain `{domain}` is stopped: run START"),
            );
        };
        let fields = wire_fields(&state.fields);
        if *expected_fields != fields {
            return refuse(
                ProducerRefusal::SchemaMismatch,
                format!(
                    "the fields of the ingestor `{ingestor}` are {}",
                    CommaSeparated(&state.fields)
                ),
            );
        }
        if !limits_are_valid(*batches, *bytes) {
            return refuse(
                ProducerRefusal::InvalidLimits,
                format!(
                    "credit is 1 to {MAX_CREDIT_BATCHES} batches and 1 to \
                         {MAX_SESSION_BYTES} bytes"
                ),
            );
        }
        let open = self.flows().flat_map(|flow| {
            flow.ledger
                .producers()
                .map(|(_, producer)| (producer.opener, producer.granted_bytes))
        });
        match check_credit(opener, *bytes, open) {
            Ok(()) => (),
            Err(CreditError::TooMany) => {
                return refuse(
                    ProducerRefusal::TooManyProducers,
                    format!("a session has at most {MAX_PER_SESSION} producers"),
                )
            }
            Err(CreditError::Session) => {
                return refuse(
                    ProducerRefusal::SessionCapacityExhausted,
                    format!("the producers of a session share {MAX_SESSION_BYTES} bytes of credit"),
                )
            }
            Err(CreditError::Node) => {
                return refuse(
                    ProducerRefusal::NodeCapacityExhausted,
                    format!("the producers of a node share {MAX_NODE_BYTES} bytes of credit"),
                )
            }
        }
        let max_batch_bytes = (*bytes).min(opener.frame_bytes.saturating_sub(FRAME_OVERHEAD_BYTES));
        let id = ProducerId(self.endpoints.newest + 1);
        let mut attachment = [0; 16];
        let mut hasher = blake3::Hasher::new_keyed(&state.contract);
        hasher.update(&id.0.to_le_bytes());
        hasher.update(&now.0.to_le_bytes());
        hasher.finalize_xof().fill(&mut attachment);
        let opened = ProducerOpened {
            domain: domain.clone(),
            ingestor: ingestor.clone(),
            fields,
            generation: flow.generation,
            contract: Fingerprint {
                bytes: state.contract,
            },
            attachment,
            window: match state.mode.window {
                Window::Sequential => ProducerWindow::SequentialProducerWindow,
                Window::Parallel(max) => {
                    ProducerWindow::ParallelProducerWindow(ParallelProducerWindow { max })
                }
            },
            ack_timeout_nanos: state.mode.ack_timeout_nanos,
            retry_backoff_nanos: state.mode.backoff_nanos,
            retry_max_backoff_nanos: state.mode.max_backoff_nanos,
            granted_batches: *batches,
            granted_bytes: *bytes,
            max_batch_bytes,
            max_batch_rows: u32::try_from(MAX_BATCH_ROWS).unwrap_or(u32::MAX),
            admission: if state.suspended {
                ProducerAdmission::Suspended
            } else {
                ProducerAdmission::Open
            },
        };
        let producer = Producer {
            ingestor: ingestor.clone(),
            opener,
            granted_batches: u64::from(*batches),
            granted_bytes: *bytes,
            max_batch_bytes,
            outstanding_batches: 0,
            outstanding_bytes: 0,
            draining: false,
        };
        self.endpoints.newest = id.0;
        self.endpoints.producers.insert(id, domain.clone());
        if let Some(flow) = self
            .domains
            .get_mut(domain)
            .and_then(|domain| domain.flow.as_mut())
        {
            flow.ledger.add_producer(id, producer);
        }
        Ok((id, opened))
    }

    /// Submits one batch; its outcome is an `Effect::Submission` with this tag, now or later.
    pub(crate) fn submit(&mut self, now: Now, producer: ProducerId, tag: Tag, batch: &[u8]) {
        // Apply timeouts first: they may end the producer.
        self.run_until_idle(now);
        let target = self.flow_of_producer(producer).and_then(|(domain, flow)| {
            let ingestor = &flow.ledger.producer(producer)?.ingestor;
            Some((domain.to_string(), ingestor.clone()))
        });
        let forced = target.as_ref().and_then(|(domain, ingestor)| {
            take_forced(&mut self.endpoints.forced_submissions, domain, ingestor)
        });
        let early_outcome = match (target, forced) {
            (None, _) => Some((
                not_admitted(SubmissionRefusal::ProducerEnded),
                "the producer has ended",
            )),
            (Some(_), Some(disposition)) => Some((disposition, "decided by the control endpoint")),
            (Some(_), None) => None,
        };
        if let Some((disposition, message)) = early_outcome {
            self.endpoints.push(Effect::Submission {
                producer,
                tag,
                message: match disposition {
                    SubmissionDisposition::SubmissionCompleted => String::new(),
                    _ => message.to_string(),
                },
                disposition,
            });
        } else if let Some((_, flow)) = self.flow_of_producer(producer) {
            flow.submit(producer, tag, batch);
        }
        self.run_until_idle(now);
    }

    /// Closes a producer. `Effect::ProducerClosed` follows its last outcome. Returns false if it is
    /// not open.
    pub(crate) fn close_producer(&mut self, now: Now, producer: ProducerId) -> bool {
        let closing = self
            .flow_of_producer(producer)
            .is_some_and(|(_, flow)| flow.ledger.close_producer(producer));
        self.run_until_idle(now);
        closing
    }

    /// Drops the producer of a lost session. Its admitted batches are still processed.
    pub(crate) fn abandon_producer(&mut self, now: Now, producer: ProducerId) {
        if let Some((_, flow)) = self.flow_of_producer(producer) {
            flow.ledger.abandon_producer(producer);
        }
        self.endpoints.producers.remove(&producer);
        self.run_until_idle(now);
    }

    // ---- consumers

    pub(crate) fn open_consumer(
        &mut self,
        now: Now,
        opener: Opener,
        request: &OpenEmitterRequest,
    ) -> Result<(ConsumerId, EmitterOpened), (EmitterOpenRefusal, String)> {
        let OpenEmitterRequest {
            domain,
            emitter,
            expected_fields,
            max_outstanding_batches: batches,
            max_outstanding_bytes: bytes,
        } = request;
        let refuse = |refusal, message: String| Err((refusal, message));
        if let Some(refusal) = take_forced(
            &mut self.endpoints.forced_consumer_refusals,
            domain,
            emitter,
        ) {
            return refuse(refusal, "refused by the control endpoint".to_string());
        }
        if opener.in_transaction {
            return refuse(
                EmitterOpenRefusal::InTransaction,
                "a session that holds a transaction opens no consumers".to_string(),
            );
        }
        if !opener.available {
            return refuse(
                EmitterOpenRefusal::EndpointUnavailable,
                "the emitter's owner cannot be reached".to_string(),
            );
        }
        let Some(found) = self.domains.get(domain) else {
            return refuse(
                EmitterOpenRefusal::DomainNotFound,
                self.unknown_domain_message(domain),
            );
        };
        if found.catalog.get(Kind::Emitter, emitter).is_none() {
            return refuse(
                EmitterOpenRefusal::EmitterNotFound,
                found.catalog.not_found_message(Kind::Emitter, emitter),
            );
        }
        let running = found
            .flow
            .as_ref()
            .and_then(|flow| Some((flow, flow.emitter(emitter)?)));
        let Some((flow, state)) = running else {
            return refuse(
                EmitterOpenRefusal::DomainStopped,
                format!("the domain `{domain}` is stopped: run START"),
            );
        };
        let fields = wire_fields(&state.fields);
        if *expected_fields != fields {
            return refuse(
                EmitterOpenRefusal::SchemaMismatch,
                format!(
                    "the fields of the emitter `{emitter}` are {}",
                    CommaSeparated(&state.fields)
                ),
            );
        }
        let max_batch_bytes = u64::try_from(state.max_bytes).unwrap_or(u64::MAX);
        if !limits_are_valid(*batches, *bytes) || *bytes < max_batch_bytes {
            return refuse(
                EmitterOpenRefusal::InvalidLimits,
                // A server's refusal names no size either.
                "the credit is out of range, or cannot hold the emitter's largest batch"
                    .to_string(),
            );
        }
        let open = self.flows().flat_map(|flow| {
            flow.consumers()
                .map(|consumer| (consumer.opener, consumer.granted_bytes))
        });
        match check_credit(opener, *bytes, open) {
            Ok(()) => (),
            Err(CreditError::TooMany) => {
                return refuse(
                    EmitterOpenRefusal::TooManyConsumers,
                    format!("a session has at most {MAX_PER_SESSION} consumers"),
                )
            }
            Err(CreditError::Session) => {
                return refuse(
                    EmitterOpenRefusal::SessionCapacityExhausted,
                    format!("the consumers of a session share {MAX_SESSION_BYTES} bytes of credit"),
                )
            }
            Err(CreditError::Node) => {
                return refuse(
                    EmitterOpenRefusal::NodeCapacityExhausted,
                    format!("the consumers of a node share {MAX_NODE_BYTES} bytes of credit"),
                )
            }
        }
        let id = ConsumerId(self.endpoints.newest + 1);
        let opened = EmitterOpened {
            domain: domain.clone(),
            emitter: emitter.clone(),
            fields,
            generation: flow.generation,
            contract: Fingerprint {
                bytes: state.contract,
            },
            window: match state.mode.window {
                Window::Sequential => ConsumerWindow::SequentialConsumerWindow,
                Window::Parallel(max) => {
                    ConsumerWindow::ParallelConsumerWindow(ParallelConsumerWindow { max })
                }
            },
            ack_timeout_nanos: state.mode.ack_timeout_nanos,
            retry_backoff_nanos: state.mode.backoff_nanos,
            retry_max_backoff_nanos: state.mode.max_backoff_nanos,
            granted_batches: *batches,
            granted_bytes: *bytes,
            max_batch_bytes,
            max_batch_rows: u32::try_from(state.max_rows).unwrap_or(u32::MAX),
        };
        let consumer = Consumer::new(emitter.clone(), opener, u64::from(*batches), *bytes);
        self.endpoints.newest = id.0;
        self.endpoints.consumers.insert(id, domain.clone());
        if let Some(flow) = self
            .domains
            .get_mut(domain)
            .and_then(|domain| domain.flow.as_mut())
        {
            flow.add_consumer(id, consumer);
        }
        self.run_until_idle(now);
        Ok((id, opened))
    }

    /// Queues a read. Reads are answered in order, each by an `Effect::Read` with its tag.
    pub(crate) fn read(&mut self, now: Now, consumer: ConsumerId, tag: Tag) {
        let parked = self
            .flow_of_consumer(consumer)
            .is_some_and(|(_, flow)| flow.read(consumer, tag));
        if !parked {
            self.endpoints.push(Effect::Read {
                consumer,
                tag,
                received: None,
            });
        }
        self.run_until_idle(now);
    }

    /// Cancels a queued read. Returns false if it was already answered.
    pub(crate) fn cancel_read(&mut self, consumer: ConsumerId, tag: Tag) -> bool {
        self.flow_of_consumer(consumer)
            .is_some_and(|(_, flow)| flow.cancel_read(consumer, tag))
    }

    pub(crate) fn settle(
        &mut self,
        now: Now,
        consumer: ConsumerId,
        reference: [u8; 16],
        decision: EmitterBatchDecision,
        reason: &str,
    ) -> (EmitterSettlement, String) {
        // Apply timeouts first, so that an expired delivery cannot be settled.
        self.run_until_idle(now);
        let ended = (
            EmitterSettlement::ConsumerEnded,
            "the consumer has ended".to_string(),
        );
        let target = self.flow_of_consumer(consumer).and_then(|(domain, flow)| {
            Some((
                domain.to_string(),
                flow.consumer_emitter(consumer)?.to_string(),
            ))
        });
        let Some((domain, emitter)) = target else {
            return ended;
        };
        if let Some(settlement) =
            take_forced(&mut self.endpoints.forced_settlements, &domain, &emitter)
        {
            return (settlement, "decided by the control endpoint".to_string());
        }
        let Some((_, flow)) = self.flow_of_consumer(consumer) else {
            return ended;
        };
        let (settlement, message) = flow.settle(now, consumer, reference, decision, reason);
        self.run_until_idle(now);
        (settlement, message.to_string())
    }

    /// Closes a consumer, revoking its references and answering its reads. Returns false if it is
    /// not open.
    pub(crate) fn close_consumer(&mut self, now: Now, consumer: ConsumerId) -> bool {
        let closed = self
            .flow_of_consumer(consumer)
            .is_some_and(|(_, flow)| flow.drop_consumer(consumer));
        self.run_until_idle(now);
        self.endpoints.consumers.remove(&consumer);
        closed
    }

    // ---- backpressure

    /// Sets whether a BLOCKING subscription has capacity. Without it, its relay accepts no rows.
    pub(crate) fn set_reader_has_capacity(
        &mut self,
        now: Now,
        subscription: SubscriptionId,
        room: bool,
    ) {
        for domain in self.domains.values_mut() {
            for reader in domain.readers.values_mut().flatten() {
                if reader.id == subscription {
                    reader.has_capacity = room;
                }
            }
        }
        self.run_until_idle(now);
    }

    // ---- fault injection; these return false for an unknown target

    /// Quiesces an ingestor. Its admission becomes Suspended and submissions are refused.
    pub(crate) fn suspend_ingestor(&mut self, now: Now, domain: &str, ingestor: &str) -> bool {
        self.set_suspended(now, domain, ingestor, true)
    }

    pub(crate) fn resume_ingestor(&mut self, now: Now, domain: &str, ingestor: &str) -> bool {
        self.set_suspended(now, domain, ingestor, false)
    }

    fn set_suspended(&mut self, now: Now, domain: &str, ingestor: &str, suspended: bool) -> bool {
        let found = self
            .domains
            .get_mut(domain)
            .and_then(|domain| domain.flow.as_mut())
            .is_some_and(|flow| flow.suspend(ingestor, suspended));
        self.run_until_idle(now);
        found
    }

    /// Fails an ingestor's admitted batches with AckTimedOut, and returns their count.
    pub(crate) fn time_out_batches(
        &mut self,
        now: Now,
        domain: &str,
        ingestor: &str,
    ) -> Option<usize> {
        let flow = self.domains.get_mut(domain)?.flow.as_mut()?;
        flow.ingestor(ingestor)?;
        let count = flow.ledger.expire_ingestor(ingestor);
        self.run_until_idle(now);
        Some(count)
    }

    /// Injects a refusal for the next open of this ingestor.
    pub(crate) fn force_producer_refusal(
        &mut self,
        domain: &str,
        ingestor: &str,
        refusal: ProducerRefusal,
    ) {
        let forced = &mut self.endpoints.forced_producer_refusals;
        force(forced, domain, ingestor, refusal);
    }

    /// Injects a refusal for the next open of this emitter.
    pub(crate) fn force_consumer_refusal(
        &mut self,
        domain: &str,
        emitter: &str,
        refusal: EmitterOpenRefusal,
    ) {
        let forced = &mut self.endpoints.forced_consumer_refusals;
        force(forced, domain, emitter, refusal);
    }

    /// Queues a disposition for one submission to this ingestor. The batch is discarded.
    pub(crate) fn force_submission(
        &mut self,
        domain: &str,
        ingestor: &str,
        disposition: SubmissionDisposition,
    ) {
        let forced = &mut self.endpoints.forced_submissions;
        force(forced, domain, ingestor, disposition);
    }

    /// Queues a reply for one settlement at this emitter. The settlement is not applied.
    pub(crate) fn force_settlement(
        &mut self,
        domain: &str,
        emitter: &str,
        settlement: EmitterSettlement,
    ) {
        let forced = &mut self.endpoints.forced_settlements;
        force(forced, domain, emitter, settlement);
    }

    /// Clears all injected results.
    pub(crate) fn clear_forced(&mut self) {
        let endpoints = &mut self.endpoints;
        endpoints.forced_producer_refusals.clear();
        endpoints.forced_consumer_refusals.clear();
        endpoints.forced_submissions.clear();
        endpoints.forced_settlements.clear();
    }

    /// Ends a producer: its admitted batches become OutcomeUnknown first.
    pub(crate) fn end_producer(
        &mut self,
        now: Now,
        producer: ProducerId,
        reason: ProducerEndReason,
    ) -> bool {
        let Some((_, flow)) = self.flow_of_producer(producer) else {
            return false;
        };
        flow.ledger
            .end_producer(producer, reason, "ended by the control endpoint");
        self.run_until_idle(now);
        true
    }

    /// Ends a consumer as if its attachment were lost.
    pub(crate) fn end_consumer(&mut self, now: Now, consumer: ConsumerId) -> bool {
        let ended = self
            .flow_of_consumer(consumer)
            .is_some_and(|(_, flow)| flow.drop_consumer(consumer));
        self.run_until_idle(now);
        if ended {
            self.endpoints.push(Effect::ConsumerEnded { consumer });
        }
        ended
    }
}
