//! The producer and consumer API used by sessions, with per-session and per-node limits. The caller
//! supplies the time and delivers the resulting effects in order.

use nervix_wire::types::{
    ConsumerWindow, DomainClockObservation, DomainClockTicked, EmitterBatchDecision,
    EmitterOpenRefusal, EmitterOpened, EmitterSettlement, Fingerprint, OpenEmitterRequest,
    OpenIngestorRequest, ParallelConsumerWindow, ParallelProducerWindow, ProducerAdmission,
    ProducerEndReason, ProducerOpened, ProducerRefusal, ProducerWindow, RowField,
    SubmissionDisposition, SubmissionRefusal,
};

use std::collections::{BTreeMap, VecDeque};

use super::domain::Domain;
use super::effects::Effect;
use super::fields::wire_fields;
use super::flow::{Consumer, Flow, MAX_BATCH_ROWS};
use super::ids::{ConsumerId, Now, Opener, ProducerId, SubscriptionId, Tag};
use super::ledger::{not_admitted, Producer};
use super::World;
use crate::plexus::ast::{Field, Kind, Window};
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

/// The names and refusals of producers or of consumers, for the checks that they share.
struct Role<R> {
    plural: &'static str,
    kind: Kind,
    in_transaction: R,
    unavailable: R,
    domain_not_found: R,
    not_found: R,
    domain_stopped: R,
    schema_mismatch: R,
    too_many: R,
    session_exhausted: R,
    node_exhausted: R,
}

const PRODUCER: Role<ProducerRefusal> = Role {
    plural: "producers",
    kind: Kind::Ingestor,
    in_transaction: ProducerRefusal::InTransaction,
    unavailable: ProducerRefusal::EndpointUnavailable,
    domain_not_found: ProducerRefusal::DomainNotFound,
    not_found: ProducerRefusal::IngestorNotFound,
    domain_stopped: ProducerRefusal::DomainStopped,
    schema_mismatch: ProducerRefusal::SchemaMismatch,
    too_many: ProducerRefusal::TooManyProducers,
    session_exhausted: ProducerRefusal::SessionCapacityExhausted,
    node_exhausted: ProducerRefusal::NodeCapacityExhausted,
};

const CONSUMER: Role<EmitterOpenRefusal> = Role {
    plural: "consumers",
    kind: Kind::Emitter,
    in_transaction: EmitterOpenRefusal::InTransaction,
    unavailable: EmitterOpenRefusal::EndpointUnavailable,
    domain_not_found: EmitterOpenRefusal::DomainNotFound,
    not_found: EmitterOpenRefusal::EmitterNotFound,
    domain_stopped: EmitterOpenRefusal::DomainStopped,
    schema_mismatch: EmitterOpenRefusal::SchemaMismatch,
    too_many: EmitterOpenRefusal::TooManyConsumers,
    session_exhausted: EmitterOpenRefusal::SessionCapacityExhausted,
    node_exhausted: EmitterOpenRefusal::NodeCapacityExhausted,
};

impl<R: Copy> Role<R> {
    /// Finds an endpoint that the session may open. `running` looks it up in its domain's flow.
    fn find<'a, S>(
        &self,
        world: &'a World,
        opener: Opener,
        domain: &str,
        name: &str,
        running: impl FnOnce(&'a Flow) -> Option<S>,
    ) -> Result<(&'a Flow, S), (R, String)> {
        let Self { plural, kind, .. } = *self;
        if opener.in_transaction {
            let message = format!("a session that holds a transaction opens no {plural}");
            return Err((self.in_transaction, message));
        }
        if !opener.available {
            let message = format!("the {}'s owner cannot be reached", kind.word());
            return Err((self.unavailable, message));
        }
        let Some(found) = world.domains.get(domain) else {
            return Err((self.domain_not_found, world.unknown_domain_message(domain)));
        };
        if found.catalog.get(kind, name).is_none() {
            return Err((self.not_found, found.catalog.not_found_message(kind, name)));
        }
        let flow = found.flow.as_ref();
        flow.zip(flow.and_then(running)).ok_or_else(|| {
            let message = format!("the domain `{domain}` is stopped: run START");
            (self.domain_stopped, message)
        })
    }

    fn check_fields(
        &self,
        name: &str,
        fields: &[Field],
        expected: &[RowField],
    ) -> Result<(), (R, String)> {
        if wire_fields(fields) == expected {
            return Ok(());
        }
        let kind = self.kind.word();
        let message = format!(
            "the fields of the {kind} `{name}` are {}",
            CommaSeparated(fields)
        );
        Err((self.schema_mismatch, message))
    }

    /// Checks the limits for a new handle, given the opener and credit of each existing one.
    fn check_credit(
        &self,
        opener: Opener,
        bytes: u64,
        open: impl Iterator<Item = (Opener, u64)>,
    ) -> Result<(), (R, String)> {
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
        let plural = self.plural;
        if handles >= MAX_PER_SESSION {
            let message = format!("a session has at most {MAX_PER_SESSION} {plural}");
            return Err((self.too_many, message));
        }
        if of_session > MAX_SESSION_BYTES {
            let message =
                format!("the {plural} of a session share {MAX_SESSION_BYTES} bytes of credit");
            return Err((self.session_exhausted, message));
        }
        if of_node > MAX_NODE_BYTES {
            let message = format!("the {plural} of a node share {MAX_NODE_BYTES} bytes of credit");
            return Err((self.node_exhausted, message));
        }
        Ok(())
    }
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
        let forced = &mut self.endpoints.forced_producer_refusals;
        if let Some(refusal) = take_forced(forced, domain, ingestor) {
            return Err((refusal, "refused by the control endpoint".to_string()));
        }
        let (flow, state) = PRODUCER.find(self, opener, domain, ingestor, |flow| {
            flow.ingestor(ingestor).filter(|_| !flow.is_stopping())
        })?;
        PRODUCER.check_fields(ingestor, &state.fields, expected_fields)?;
        if !limits_are_valid(*batches, *bytes) {
            let message = format!(
                "credit is 1 to {MAX_CREDIT_BATCHES} batches and 1 to {MAX_SESSION_BYTES} bytes"
            );
            return Err((ProducerRefusal::InvalidLimits, message));
        }
        let open = self.flows().flat_map(|flow| {
            flow.ledger
                .producers()
                .map(|(_, producer)| (producer.opener, producer.granted_bytes))
        });
        PRODUCER.check_credit(opener, *bytes, open)?;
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
            fields: expected_fields.clone(),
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
        let forced = &mut self.endpoints.forced_consumer_refusals;
        if let Some(refusal) = take_forced(forced, domain, emitter) {
            return Err((refusal, "refused by the control endpoint".to_string()));
        }
        let (flow, state) =
            CONSUMER.find(self, opener, domain, emitter, |flow| flow.emitter(emitter))?;
        CONSUMER.check_fields(emitter, &state.fields, expected_fields)?;
        let max_batch_bytes = u64::try_from(state.max_bytes).unwrap_or(u64::MAX);
        if !limits_are_valid(*batches, *bytes) || *bytes < max_batch_bytes {
            // A server's refusal names no size either.
            let message = "the credit is out of range, or cannot hold the emitter's largest batch";
            return Err((EmitterOpenRefusal::InvalidLimits, message.to_string()));
        }
        let open = self.flows().flat_map(|flow| {
            flow.consumers()
                .map(|consumer| (consumer.opener, consumer.granted_bytes))
        });
        CONSUMER.check_credit(opener, *bytes, open)?;
        let id = ConsumerId(self.endpoints.newest + 1);
        let opened = EmitterOpened {
            domain: domain.clone(),
            emitter: emitter.clone(),
            fields: expected_fields.clone(),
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
