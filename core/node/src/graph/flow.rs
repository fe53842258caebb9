//! The runtime of one domain generation: relays, ingestors, emitters and their clients.
//!
//! The graph runs until idle after each event. `next_deadline` returns the next timer.

use std::collections::{BTreeMap, VecDeque};

use nervix_wire::types::{
    EmitterBatchDecision, EmitterBatchReceived, EmitterSettlement, ProducerAdmission,
    ProducerEndReason,
};

use super::branch::Group;
use super::catalog::Catalog;
use super::clock::{Admission, PacedClock};
use super::delivery::{self, Delivery, Reader};
use super::effects::Effect;
use super::emit::{EmitterState, Reference};
use super::failure::Failure;
use super::ids::{ConsumerId, Now, Opener, ProducerId, Tag};
use super::ingest::{IngestorState, Moment};
use super::ipc::{self, DefectKind};
use super::ledger::{not_admitted, slice_origins, Ledger, Origin, Queued};
use super::relay::{Outbox, RelayBatch, RelayState, MAX_WAITING_BYTES};
use super::state::Materialized;
use crate::plexus::ast::{Kind, Model, StopLimit};
use nervix_wire::types::SubmissionRefusal;

/// Maximum rows per submitted batch.
pub(crate) const MAX_BATCH_ROWS: usize = 65_536;

const SUSPENDED: &str = "the ingestor is suspended";

#[derive(Debug, Clone)]
pub(crate) struct Consumer {
    pub emitter: String,
    pub opener: Opener,
    pub granted_batches: u64,
    pub granted_bytes: u64,
    outstanding_batches: u64,
    outstanding_bytes: u64,
    reads: VecDeque<Tag>,
    /// Attempts that were assigned but not read. Expired ones stay, as on a server.
    unread: VecDeque<EmitterBatchReceived>,
    /// The sequence number of its last assignment.
    served: u64,
}

impl Consumer {
    pub(crate) fn new(emitter: String, opener: Opener, batches: u64, bytes: u64) -> Self {
        Self {
            emitter,
            opener,
            granted_batches: batches,
            granted_bytes: bytes,
            outstanding_batches: 0,
            outstanding_bytes: 0,
            reads: VecDeque::new(),
            unread: VecDeque::new(),
            served: 0,
        }
    }

    fn has_credit(&self, bytes: u64) -> bool {
        self.outstanding_batches < self.granted_batches
            && self.outstanding_bytes.saturating_add(bytes) <= self.granted_bytes
    }

    fn return_credit(&mut self, bytes: u64) {
        self.outstanding_batches = self.outstanding_batches.saturating_sub(1);
        self.outstanding_bytes = self.outstanding_bytes.saturating_sub(bytes);
    }
}

/// A STOP that waits for the domain to drain.
#[derive(Debug, Clone)]
pub(crate) struct Stop {
    /// Its execution reference.
    pub waiter: String,
    started: Now,
    limit: Option<StopLimit>,
}

impl Stop {
    pub(crate) fn new(waiter: String, started: Now, limit: Option<StopLimit>) -> Self {
        Self {
            waiter,
            started,
            limit,
        }
    }

    fn deadline(&self) -> Option<Now> {
        let (StopLimit::Enforce(nanos) | StopLimit::Cancel(nanos)) = self.limit?;
        Some(self.started.after(nanos))
    }

    fn is_due(&self, now: Now) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= now)
    }

    pub(crate) fn is_enforced(&self, now: Now) -> bool {
        matches!(self.limit, Some(StopLimit::Enforce(_))) && self.is_due(now)
    }
}

/// Everything that runs in one generation of a domain.
#[derive(Debug, Clone)]
pub(crate) struct Flow {
    pub generation: u64,
    clock: Option<PacedClock>,
    seed: [u8; 32],
    pub relays: BTreeMap<String, RelayState>,
    ingestors: BTreeMap<String, IngestorState>,
    emitters: BTreeMap<String, EmitterState>,
    consumers: BTreeMap<ConsumerId, Consumer>,
    /// Attempts assigned so far.
    served: u64,
    /// Emitters set up so far.
    emitters_started: u64,
    /// While any STOP waits, admission is closed and nothing is held back for a flush.
    pub stops: Vec<Stop>,
    pub ledger: Ledger,
}

/// Hashes an endpoint's declaration and those of its dependencies.
fn contract(catalog: &Catalog, model: &Model) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    let mut add = |model: Option<&Model>| {
        if let Some(model) = model {
            hasher.update(model.to_string().as_bytes());
            hasher.update(&[0]);
        }
    };
    add(Some(model));
    let (schema, relays) = match model {
        Model::Ingestor(ingestor) => (
            &ingestor.schema,
            ingestor
                .routes
                .iter()
                .map(|route| &route.relay)
                .collect::<Vec<_>>(),
        ),
        Model::Emitter(emitter) => (&emitter.schema, emitter.relays.iter().collect()),
        _ => return *hasher.finalize().as_bytes(),
    };
    add(catalog.get(Kind::Schema, &schema.text));
    for relay in relays {
        if let Some(view) = catalog.relay_view(&relay.text) {
            add(catalog.get(Kind::Schema, &view.relay.schema.text));
            if let Some((branch, _)) = view.branch {
                add(catalog.get(Kind::Branch, &branch.name.text));
                add(catalog.get(Kind::Schema, &branch.schema.text));
            }
        }
    }
    *hasher.finalize().as_bytes()
}

impl Flow {
    /// `seed` must be unique per process, domain and generation.
    pub(crate) fn new(
        generation: u64,
        clock: Option<PacedClock>,
        seed: [u8; 32],
        catalog: &Catalog,
    ) -> Result<Self, Failure> {
        let mut flow = Self {
            generation,
            clock,
            seed,
            relays: BTreeMap::new(),
            ingestors: BTreeMap::new(),
            emitters: BTreeMap::new(),
            consumers: BTreeMap::new(),
            served: 0,
            emitters_started: 0,
            stops: Vec::new(),
            ledger: Ledger::default(),
        };
        flow.sync(catalog)?;
        Ok(flow)
    }

    fn time(&self, now: Now) -> Option<i64> {
        match &self.clock {
            Some(clock) => clock.logical_time_at(now),
            None => Some(now.0),
        }
    }

    fn moment(&self, now: Now) -> Moment {
        Moment {
            now,
            time: self.time(now),
        }
    }

    fn to_wall_time(&self, now: Now, logical: i64) -> Option<Now> {
        match &self.clock {
            Some(clock) => clock
                .wall_duration_until(now, logical)
                .map(|nanos| now.after(nanos)),
            None => Some(Now(logical)),
        }
    }

    // ---- models

    /// Starts the catalog's models that are not yet running.
    pub(crate) fn sync(&mut self, catalog: &Catalog) -> Result<(), Failure> {
        for model in catalog.iter() {
            let name = &model.name().text;
            match model {
                Model::Relay(relay) => {
                    if let Some(state) = self.relays.get_mut(name) {
                        state.materialized = relay.materialized;
                        state.capacity = RelayState::capacity(relay);
                    } else {
                        let state = RelayState::new(relay);
                        self.relays.insert(name.clone(), state);
                    }
                }
                Model::Ingestor(ingestor) if !self.ingestors.contains_key(name) => {
                    let state = IngestorState::new(catalog, ingestor, contract(catalog, model))?;
                    self.ingestors.insert(name.clone(), state);
                }
                _ => (),
            }
        }
        for model in catalog.iter() {
            let name = &model.name().text;
            if let Model::Emitter(emitter) = model {
                if !self.emitters.contains_key(name) {
                    self.emitters_started += 1;
                    let seed = blake3::keyed_hash(&self.seed, &self.emitters_started.to_le_bytes());
                    let mut state = EmitterState::new(
                        catalog,
                        emitter,
                        contract(catalog, model),
                        *seed.as_bytes(),
                    )?;
                    for inlet in &mut state.inlets {
                        if let Some(relay) = self.relays.get(&inlet.relay) {
                            inlet.position = (relay.end(), 0);
                        }
                    }
                    self.emitters.insert(name.clone(), state);
                }
            }
        }
        self.count_readers();
        Ok(())
    }

    fn count_readers(&mut self) {
        for (name, relay) in &mut self.relays {
            let readers = self
                .emitters
                .values()
                .filter(|emitter| emitter.inlets.iter().any(|inlet| inlet.relay == *name));
            relay.emitters = 0;
            relay.attached = 0;
            for emitter in readers {
                relay.emitters += 1;
                relay.attached += u64::from(emitter.attached);
            }
        }
        self.trim();
    }

    /// Drops relay batches that every emitter has read.
    fn trim(&mut self) {
        for (name, relay) in &mut self.relays {
            if relay.entered.is_empty() {
                continue;
            }
            let read_position = self
                .emitters
                .values()
                .flat_map(|emitter| &emitter.inlets)
                .filter(|inlet| inlet.relay == *name)
                .map(|inlet| inlet.position.0)
                .min();
            relay.trim(read_position.unwrap_or(u64::MAX));
        }
    }

    pub(crate) fn ingestor(&self, name: &str) -> Option<&IngestorState> {
        self.ingestors.get(name)
    }

    pub(crate) fn emitter(&self, name: &str) -> Option<&EmitterState> {
        self.emitters.get(name)
    }

    pub(crate) fn end_ingestor(&mut self, name: &str, reason: ProducerEndReason, message: &str) {
        if let Some(mut state) = self.ingestors.remove(name) {
            let mut outbox = Outbox::new();
            state.flush_all(&mut outbox);
            self.forward(outbox);
            self.ledger.end_source(name, reason, message);
        }
    }

    pub(crate) fn end_emitter(&mut self, name: &str, message: &str) {
        let Some(state) = self.emitters.remove(name) else {
            return;
        };
        if state.attached {
            for inlet in &state.inlets {
                let Some(relay) = self.relays.get(&inlet.relay) else {
                    continue;
                };
                let (number, row) = inlet.position;
                for number in number..relay.end() {
                    if let Some(batch) = relay.batch(number) {
                        let start = if number == inlet.position.0 { row } else { 0 };
                        let rows = batch.rows().saturating_sub(start);
                        let origins = slice_origins(&batch.origins, start, rows);
                        self.ledger.mark_lost(&origins, message);
                    }
                }
            }
        }
        for origins in state.origins() {
            self.ledger.mark_lost(origins, message);
        }
        let readers: Vec<ConsumerId> = self
            .consumers
            .iter()
            .filter(|(_, consumer)| consumer.emitter == name)
            .map(|(id, _)| *id)
            .collect();
        for id in readers {
            self.drop_consumer(id);
            self.ledger
                .effects
                .push(Effect::ConsumerEnded { consumer: id });
        }
        self.count_readers();
    }

    /// Removes a relay. Its endpoints must already have ended.
    pub(crate) fn end_relay(&mut self, name: &str, message: &str) {
        if let Some(state) = self.relays.remove(name) {
            for batch in &state.waiting {
                self.ledger.mark_lost(&batch.origins, message);
            }
            for batch in &state.entered {
                self.ledger.mark_lost(&batch.origins, message);
            }
        }
    }

    /// Ends the models that depend on these relays or this schema. `sync` restarts them.
    pub(crate) fn end_changed(
        &mut self,
        catalog: &Catalog,
        relays: &[String],
        schema: Option<&str>,
        message: &str,
    ) {
        let on_relay = |name: &str| relays.iter().any(|relay| relay == name);
        let mut ingestors = Vec::new();
        let mut emitters = Vec::new();
        for model in catalog.iter() {
            let name = &model.name().text;
            match model {
                Model::Ingestor(ingestor)
                    if schema == Some(ingestor.schema.text.as_str())
                        || self
                            .ingestors
                            .get(name)
                            .is_some_and(|state| state.relays().any(on_relay)) =>
                {
                    ingestors.push(name.clone());
                }
                Model::Emitter(emitter)
                    if emitter.relays.iter().any(|relay| on_relay(&relay.text))
                        || schema == Some(emitter.schema.text.as_str())
                        || self
                            .emitters
                            .get(name)
                            .is_some_and(|state| state.sends_errors_to(on_relay)) =>
                {
                    emitters.push(name.clone());
                }
                _ => (),
            }
        }
        for name in ingestors {
            self.end_ingestor(&name, ProducerEndReason::EndpointChanged, message);
        }
        for name in emitters {
            self.end_emitter(&name, message);
        }
        for name in relays {
            self.end_relay(name, message);
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        !self.stops.is_empty()
    }

    /// Closes admission and starts draining.
    pub(crate) fn begin_stop(&mut self, stop: Stop) {
        self.stops.push(stop);
        self.set_draining(true);
        let mut outbox = Outbox::new();
        for ingestor in self.ingestors.values_mut() {
            ingestor.flush_all(&mut outbox);
        }
        self.forward(outbox);
    }

    /// Removes the STOPs whose time is over. Admission reopens if no other waits.
    pub(crate) fn cancel_stops(&mut self, now: Now) -> Vec<Stop> {
        let (cancelled, waiting) = std::mem::take(&mut self.stops)
            .into_iter()
            .partition(|stop| stop.is_due(now));
        self.stops = waiting;
        if !self.is_stopping() {
            self.set_draining(false);
        }
        cancelled
    }

    fn set_draining(&mut self, draining: bool) {
        let names: Vec<String> = self.ingestors.keys().cloned().collect();
        for name in names {
            self.suspend(&name, draining);
        }
        for emitter in self.emitters.values_mut() {
            emitter.set_draining(draining);
        }
    }

    /// Describes the work that stopping now would cut.
    pub(crate) fn unfinished(&self) -> Vec<String> {
        let ingestors = self.ingestors.keys().filter_map(|name| {
            let batches = self.ledger.counts(name).outstanding_batches;
            (batches > 0).then(|| format!("ingestor '{name}', outstanding batches: {batches}"))
        });
        let emitters = self.emitters.iter().filter_map(|(name, emitter)| {
            let batches = emitter.retained_count();
            (batches > 0).then(|| format!("emitter '{name}', retained batches: {batches}"))
        });
        ingestors.chain(emitters).collect()
    }

    pub(crate) fn is_drained(&self) -> bool {
        let mut relays = self.relays.values();
        self.ledger.is_settled()
            && relays.all(|relay| relay.waiting.is_empty() && relay.entered.is_empty())
            && self.emitters.values().all(EmitterState::is_empty)
    }

    /// Ends the generation and all its endpoints.
    pub(crate) fn end(mut self, reason: ProducerEndReason, message: &str) -> Vec<Effect> {
        let names: Vec<String> = self.ingestors.keys().cloned().collect();
        for name in names {
            self.end_ingestor(&name, reason, message);
        }
        let names: Vec<String> = self.emitters.keys().cloned().collect();
        for name in names {
            self.end_emitter(&name, message);
        }
        self.ledger.effects
    }

    // ---- producers

    pub(crate) fn suspend(&mut self, name: &str, suspended: bool) -> bool {
        let Some(ingestor) = self.ingestors.get_mut(name) else {
            return false;
        };
        if ingestor.suspended != suspended {
            ingestor.suspended = suspended;
            let admission = if suspended {
                ProducerAdmission::Suspended
            } else {
                ProducerAdmission::Open
            };
            for producer in self.ledger.ingestor_producers(name) {
                self.ledger.effects.push(Effect::Admission {
                    producer,
                    admission,
                });
                self.ledger
                    .refuse_queued(producer, SubmissionRefusal::Suspended, SUSPENDED);
            }
        }
        true
    }

    pub(crate) fn submit(&mut self, id: ProducerId, tag: Tag, stream: &[u8]) {
        match self.enqueue(id, tag, stream) {
            Ok(()) => (),
            Err((refusal, message)) => {
                self.ledger.answer(id, tag, not_admitted(refusal), message);
                if refusal == SubmissionRefusal::CreditExceeded {
                    self.ledger.end_producer(
                        id,
                        ProducerEndReason::ProtocolViolated,
                        "a batch was sent that did not fit the producer's credit",
                    );
                }
            }
        }
    }

    /// Validates a batch and queues it for the ingestor's window.
    fn enqueue(
        &mut self,
        id: ProducerId,
        tag: Tag,
        stream: &[u8],
    ) -> Result<(), (SubmissionRefusal, String)> {
        let refuse = |refusal, message: &str| Err((refusal, message.to_string()));
        let Some(producer) = self.ledger.producer(id) else {
            return refuse(SubmissionRefusal::ProducerEnded, "the producer has ended");
        };
        let bytes = u64::try_from(stream.len()).unwrap_or(u64::MAX);
        if producer.draining {
            return refuse(SubmissionRefusal::Draining, "the producer is closing");
        }
        if producer.outstanding_batches >= producer.granted_batches
            || producer.outstanding_bytes.saturating_add(bytes) > producer.granted_bytes
        {
            return refuse(
                SubmissionRefusal::CreditExceeded,
                "the batch does not fit the producer's credit",
            );
        }
        if bytes > producer.max_batch_bytes {
            return Err((
                SubmissionRefusal::BatchTooLarge,
                format!(
                    "the batch takes {bytes} bytes, and at most {} are allowed",
                    producer.max_batch_bytes
                ),
            ));
        }
        let Some(ingestor) = self.ingestors.get(&producer.ingestor) else {
            return refuse(SubmissionRefusal::ProducerEnded, "the ingestor is gone");
        };
        if ingestor.suspended {
            return refuse(SubmissionRefusal::Suspended, SUSPENDED);
        }
        let batch = ipc::read_batch(&ingestor.schema, MAX_BATCH_ROWS, stream)
            .map_err(|defect| (refusal_for(defect.kind), defect.message))?;
        self.ledger.enqueue(Queued {
            producer: id,
            tag,
            bytes,
            batch,
        });
        Ok(())
    }

    /// Admits the next queued batch of each ingestor that has room. Returns whether any was.
    fn admit(&mut self, moment: Moment, outbox: &mut Outbox) -> bool {
        let mut progressed = false;
        for (name, ingestor) in &mut self.ingestors {
            // Rows of timed-out batches stay queued, and would pile up in front of a full relay.
            let held_back = ingestor
                .relays()
                .filter_map(|relay| self.relays.get(relay))
                .any(|relay| relay.waiting_bytes >= MAX_WAITING_BYTES);
            if held_back {
                continue;
            }
            let Some((submission, batch)) = self.ledger.admit(moment.now, name, ingestor.mode)
            else {
                continue;
            };
            progressed = true;
            let admission = match &self.clock {
                None => Admission::All,
                Some(clock) => clock
                    .admission_window(moment.now)
                    .map_or(Admission::Nothing, Admission::Near),
            };
            let ledger = &mut self.ledger;
            let initial_share = [Origin {
                submission: Some(submission),
                rows: 1,
            }];
            match ingestor.route_batch(&batch, submission, admission, moment, ledger, outbox) {
                Ok(()) => ledger.acknowledge(moment.now, &initial_share),
                Err(message) => ledger.reject(&initial_share, &message),
            }
        }
        progressed
    }

    /// Fails submissions that have been inactive for their ACK TIMEOUT. Waiting for an attached
    /// emitter, or for room in a relay that it reads, counts as activity.
    fn expire_submissions(&mut self, now: Now) {
        if self.ledger.next_deadline().is_none_or(|due| due > now) {
            return;
        }
        for origins in self.emitters.values().flat_map(EmitterState::origins) {
            self.ledger.keep_alive(now, origins);
        }
        for relay in self.relays.values().filter(|relay| relay.attached > 0) {
            let entered = relay.entered.iter().map(AsRef::as_ref);
            let waiting = relay.waiting.iter().filter(|_| !relay.has_room());
            for batch in entered.chain(waiting) {
                self.ledger.keep_alive(now, &batch.origins);
            }
        }
        self.ledger.expire(now);
    }

    fn forward(&mut self, outbox: Outbox) {
        for (name, batch) in outbox {
            if let Some(relay) = self.relays.get_mut(&name) {
                relay.push(batch);
            }
        }
    }

    // ---- consumers

    pub(crate) fn add_consumer(&mut self, id: ConsumerId, consumer: Consumer) {
        self.consumers.insert(id, consumer);
    }

    pub(crate) fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.values()
    }

    pub(crate) fn consumer_count(&self, emitter: &str) -> usize {
        self.consumers()
            .filter(|consumer| consumer.emitter == emitter)
            .count()
    }

    pub(crate) fn read(&mut self, id: ConsumerId, tag: Tag) -> bool {
        let Some(consumer) = self.consumers.get_mut(&id) else {
            return false;
        };
        consumer.reads.push_back(tag);
        true
    }

    pub(crate) fn cancel_read(&mut self, id: ConsumerId, tag: Tag) -> bool {
        let Some(consumer) = self.consumers.get_mut(&id) else {
            return false;
        };
        let before = consumer.reads.len();
        consumer.reads.retain(|read| *read != tag);
        consumer.reads.len() != before
    }

    /// Answers a consumer's reads, revokes its references and forgets it.
    pub(crate) fn drop_consumer(&mut self, id: ConsumerId) -> bool {
        let Some(consumer) = self.consumers.remove(&id) else {
            return false;
        };
        for tag in consumer.reads {
            self.ledger.effects.push(Effect::Read {
                consumer: id,
                tag,
                received: None,
            });
        }
        if let Some(emitter) = self.emitters.get_mut(&consumer.emitter) {
            emitter.revoke(id);
        }
        true
    }

    /// The emitter that a consumer reads.
    pub(crate) fn consumer_emitter(&self, id: ConsumerId) -> Option<&str> {
        self.consumers
            .get(&id)
            .map(|consumer| consumer.emitter.as_str())
    }

    pub(crate) fn settle(
        &mut self,
        now: Now,
        id: ConsumerId,
        reference: [u8; 16],
        decision: EmitterBatchDecision,
        reason: &str,
    ) -> (EmitterSettlement, &'static str) {
        let moment = self.moment(now);
        let Some(consumer) = self.consumers.get_mut(&id) else {
            return (EmitterSettlement::ConsumerEnded, "the consumer has ended");
        };
        let Some(emitter) = self.emitters.get_mut(&consumer.emitter) else {
            return (EmitterSettlement::ConsumerEnded, "the emitter is gone");
        };
        let reason_fits = match decision {
            EmitterBatchDecision::Reject => (1..=1_024).contains(&reason.len()),
            EmitterBatchDecision::Ack | EmitterBatchDecision::Retry => reason.is_empty(),
        };
        if !reason_fits {
            return (
                EmitterSettlement::InvalidReason,
                "a rejection has a reason of 1 to 1024 bytes, and nothing else has one",
            );
        }
        let (batch, bytes) = match emitter.reference(&reference) {
            Reference::Current {
                batch,
                bytes,
                consumer,
            } if consumer == id => (batch, bytes),
            Reference::Settled {
                consumer,
                decision: earlier,
            } if consumer == id => {
                return if decision == earlier {
                    (EmitterSettlement::Confirmed, "")
                } else {
                    (
                        EmitterSettlement::StaleReference,
                        "the attempt was already settled with another decision",
                    )
                }
            }
            Reference::Current { .. } | Reference::Settled { .. } => {
                return (
                    EmitterSettlement::WrongConsumer,
                    "the batch was delivered to another consumer",
                )
            }
            Reference::Stale => {
                return (
                    EmitterSettlement::StaleReference,
                    "the reference stands for no attempt that can be settled",
                )
            }
        };
        consumer.return_credit(bytes);
        emitter.remember(reference, id, decision);
        let mut outbox = Outbox::new();
        match decision {
            EmitterBatchDecision::Ack => emitter.acknowledge(batch, now, &mut self.ledger),
            EmitterBatchDecision::Retry => emitter.retry(batch, now),
            EmitterBatchDecision::Reject => {
                emitter.reject(batch, reason, moment, &mut self.ledger, &mut outbox);
            }
        }
        self.forward(outbox);
        (EmitterSettlement::Confirmed, "")
    }

    // ---- data flow

    /// Injects rows directly into a relay. Its subscriptions have already received them.
    pub(crate) fn publish(&mut self, relay: &str, batches: Vec<RelayBatch>) {
        if let Some(relay) = self
            .relays
            .get_mut(relay)
            .filter(|relay| relay.emitters > 0)
        {
            relay
                .entered
                .extend(batches.into_iter().map(std::sync::Arc::new));
        }
    }

    /// Runs until no more progress is possible.
    pub(crate) fn pump(
        &mut self,
        now: Now,
        readers: &mut BTreeMap<String, Vec<Reader>>,
        states: &mut BTreeMap<String, Materialized>,
    ) {
        let moment = self.moment(now);
        self.expire_submissions(now);
        for emitter in self.emitters.values_mut() {
            for (consumer, bytes) in emitter.expire(now) {
                if let Some(consumer) = self.consumers.get_mut(&consumer) {
                    consumer.return_credit(bytes);
                }
            }
        }
        let mut outbox = Outbox::new();
        for ingestor in self.ingestors.values_mut() {
            ingestor.flush_due(moment.time, &mut outbox);
        }
        loop {
            let mut progressed = self.admit(moment, &mut outbox) || !outbox.is_empty();
            self.forward(std::mem::take(&mut outbox));
            progressed |= self.fill_relays(moment, readers, states);
            for emitter in self.emitters.values_mut() {
                progressed |= emitter.collect(&self.relays, moment, &mut self.ledger, &mut outbox);
            }
            self.trim();
            progressed |= self.assign(now);
            if !progressed {
                break;
            }
        }
        self.answer_reads();
    }

    /// Moves waiting batches into relays that have capacity.
    fn fill_relays(
        &mut self,
        moment: Moment,
        readers: &mut BTreeMap<String, Vec<Reader>>,
        states: &mut BTreeMap<String, Materialized>,
    ) -> bool {
        let mut progressed = false;
        for (name, relay) in &mut self.relays {
            if relay.waiting.is_empty() {
                continue;
            }
            let mut readers = readers.get_mut(name);
            let blocked = readers
                .iter()
                .any(|readers| readers.iter().any(|reader| !reader.has_capacity));
            while !blocked && relay.has_room() {
                let Some(batch) = relay.pop_waiting() else {
                    break;
                };
                progressed = true;
                relay.traffic.record(moment.now, batch.rows(), batch.bytes);
                self.ledger.add_shares(&batch.origins, relay.attached);
                self.ledger.acknowledge(moment.now, &batch.origins);
                let arrival = moment.time.unwrap_or(moment.now.0);
                if let Some((row, time)) = batch.latest_row(arrival).filter(|_| relay.materialized)
                {
                    let state = states.entry(name.clone()).or_default();
                    state.store(&batch.source, batch.key.as_ref(), row, time);
                }
                if let Some(readers) = readers.as_deref_mut() {
                    let deliveries = deliver_to_readers(&batch, moment.time, readers);
                    self.ledger
                        .effects
                        .extend(deliveries.into_iter().map(Effect::Rows));
                }
                if relay.emitters > 0 {
                    relay.entered.push_back(std::sync::Arc::new(batch));
                }
            }
        }
        progressed
    }

    /// Assigns ready batches in turn to the consumers that have credit, reading or not.
    fn assign(&mut self, now: Now) -> bool {
        let mut progressed = false;
        for (name, emitter) in &mut self.emitters {
            while let Some((number, bytes)) = emitter.next_ready() {
                let next = self
                    .consumers
                    .iter_mut()
                    .filter(|(_, consumer)| consumer.emitter == *name && consumer.has_credit(bytes))
                    .min_by_key(|(_, consumer)| consumer.served);
                let Some((id, consumer)) = next else {
                    break;
                };
                let Some(attempt) = emitter.assign(number, *id, now) else {
                    break;
                };
                self.served += 1;
                consumer.served = self.served;
                consumer.outstanding_batches += 1;
                consumer.outstanding_bytes += bytes;
                consumer.unread.push_back(attempt);
                progressed = true;
            }
        }
        progressed
    }

    /// Answers each consumer's pending reads in order.
    fn answer_reads(&mut self) {
        for (id, consumer) in &mut self.consumers {
            let count = consumer.reads.len().min(consumer.unread.len());
            let reads = consumer.reads.drain(..count);
            for (tag, attempt) in reads.zip(consumer.unread.drain(..count)) {
                self.ledger.effects.push(Effect::Read {
                    consumer: *id,
                    tag,
                    received: Some(attempt),
                });
            }
        }
    }

    /// Returns when `pump` should next be called.
    pub(crate) fn next_deadline(&self, now: Now) -> Option<Now> {
        let flushes = self
            .ingestors
            .values()
            .filter_map(IngestorState::next_flush)
            .chain(self.emitters.values().filter_map(EmitterState::next_flush))
            .filter_map(|logical| self.to_wall_time(now, logical));
        self.emitters
            .values()
            .filter_map(EmitterState::next_wake)
            .chain(self.ledger.next_deadline())
            .chain(self.stops.iter().filter_map(Stop::deadline))
            .chain(flushes)
            .min()
    }

    /// Counts rows by stage: buffered, waiting, in relays, collected, retained, delivered.
    #[cfg(test)]
    #[allow(clippy::indexing_slicing, clippy::unwrap_used)]
    pub(crate) fn count_rows_by_stage(&self) -> Vec<u64> {
        let rows =
            |origins: &[Origin]| -> u64 { origins.iter().map(|origin| origin.rows as u64).sum() };
        let buffered = self
            .ingestors
            .values()
            .flat_map(IngestorState::buffered_origins)
            .map(|origin| origin.rows as u64)
            .sum();
        let waiting = self
            .relays
            .values()
            .flat_map(|relay| &relay.waiting)
            .map(|batch| rows(&batch.origins))
            .sum();
        let mut input_rows = 0;
        let mut totals = [0, 0, 0];
        for emitter in self.emitters.values() {
            for inlet in &emitter.inlets {
                let relay = &self.relays[&inlet.relay];
                for number in inlet.position.0..relay.end() {
                    input_rows += relay.batch(number).unwrap().rows() as u64;
                }
                input_rows -= inlet.position.1 as u64;
            }
            let (collected, queued_rows, out) = emitter.row_counts();
            totals[0] += collected;
            totals[1] += queued_rows;
            totals[2] += out;
        }
        let mut census = vec![buffered, waiting, input_rows];
        census.extend(totals);
        census
    }
}

fn refusal_for(defect: DefectKind) -> SubmissionRefusal {
    match defect {
        DefectKind::MalformedBatch => SubmissionRefusal::MalformedBatch,
        DefectKind::UnexpectedMessage => SubmissionRefusal::UnexpectedMessage,
        DefectKind::CompressedBatch => SubmissionRefusal::CompressedBatch,
        DefectKind::SchemaMismatch => SubmissionRefusal::SchemaMismatch,
        DefectKind::NotOneBatch => SubmissionRefusal::NotOneBatch,
        DefectKind::TooManyRows => SubmissionRefusal::TooManyRows,
        DefectKind::InvalidData => SubmissionRefusal::InvalidData,
    }
}

fn deliver_to_readers(
    batch: &RelayBatch,
    time: Option<i64>,
    readers: &mut [Reader],
) -> Vec<Delivery> {
    let Some(columns) = batch.source.columns() else {
        return Vec::new();
    };
    let group = Group {
        key: batch.key.clone(),
        rows: (0..batch.rows()).collect(),
    };
    delivery::publish(&batch.source, &columns, &[group], time, readers.iter_mut())
}
