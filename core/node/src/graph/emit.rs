//! A running client emitter. It batches rows per relay and branch, and retains each batch until it
//! is settled.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use bytes::Bytes;
use nervix_wire::types::{EmitterBatchDecision, EmitterBatchReceived};

use super::arrays;
use super::branch::BranchKey;
use super::catalog::Catalog;
use super::construct::compile_input;
use super::expr::TypedExpr;
use super::failure::Failure;
use super::fields::arrow_schema;
use super::ids::{ConsumerId, Now};
use super::ingest::Moment;
use super::ipc;
use super::ledger::{push_origin, select_origins, slice_origins, Ledger, Origin};
use super::program::{self, Failures, Program, Reads, RowFailure};
use super::relay::{fail_rows, ErrorPolicy, Failed, Outbox, RelayBatch, RelayState};
use crate::plexus::ast::{AckMode, Emitter, Field, Flush};

/// Batches retained in addition to the ACK window.
const RETAINED_BATCHES: usize = 32;

/// Batching pauses above this many retained bytes.
const RETAINED_BYTES: usize = 32 << 20;

/// Maximum rows per batch.
pub(crate) const MAX_ROWS: usize = 65_536;

/// The number of confirmed settlements remembered, so that repeating one is idempotent.
const SETTLEMENT_HISTORY_LEN: usize = 1_024;

/// The error code for a row that exceeds the batch size limit.
pub(crate) const TOO_LARGE: &str = "too_large";

/// The code of a row that a consumer rejected.
pub(crate) const REJECTED: &str = "rejected";

/// An inlet index and a branch identity.
type CollectorKey = (usize, Option<Vec<u8>>);

/// An inlet index and a branch fingerprint.
type LaneKey = (usize, Option<[u8; 32]>);

/// The batches of one source relay and branch. The emitter's window applies to each lane.
#[derive(Debug, Clone, Default)]
struct Lane {
    /// A batch keeps its place in the window across attempts.
    in_window: u64,
    queued: VecDeque<u64>,
}

/// An input relay.
#[derive(Debug, Clone)]
pub(crate) struct Inlet {
    pub relay: String,
    fields: Arc<[Field]>,
    schema: SchemaRef,
    program: Program,
    filter: Option<TypedExpr>,
    errors: ErrorPolicy,
    /// The batch number and row to read next.
    pub position: (u64, usize),
}

#[derive(Debug, Clone)]
struct Collector {
    key: Option<Arc<BranchKey>>,
    batches: Vec<RecordBatch>,
    origins: Vec<Origin>,
    rows: usize,
    bytes: usize,
    /// In logical time.
    deadline: i64,
}

/// A batch for consumers.
#[derive(Debug, Clone)]
struct OutBatch {
    identity: [u8; 16],
    inlet: usize,
    fingerprint: Option<[u8; 32]>,
    stream: Bytes,
    members: u32,
    execution_now: i64,
    origins: Vec<Origin>,
    /// The source rows, if the error policy needs them after a rejection.
    rows: Option<RecordBatch>,
    attempt: Option<Attempt>,
    backoff_nanos: u64,
}

impl OutBatch {
    fn lane(&self) -> LaneKey {
        (self.inlet, self.fingerprint)
    }

    fn bytes(&self) -> u64 {
        u64::try_from(self.stream.len()).unwrap_or(u64::MAX)
    }
}

/// The assignment of a batch to a consumer.
#[derive(Debug, Clone, Copy)]
struct Attempt {
    reference: [u8; 16],
    consumer: ConsumerId,
    deadline: Now,
}

#[derive(Debug, Clone)]
pub(crate) struct EmitterState {
    pub attached: bool,
    pub mode: AckMode,
    pub contract: [u8; 32],
    pub fields: Arc<[Field]>,
    schema: SchemaRef,
    pub max_rows: usize,
    pub max_bytes: usize,
    /// The size at which a batch is flushed.
    close_bytes: usize,
    flush: Flush,
    /// The domain is stopping, so rows are flushed at once.
    draining: bool,
    pub inlets: Vec<Inlet>,
    collectors: BTreeMap<CollectorKey, Collector>,
    due: BTreeSet<(i64, CollectorKey)>,
    next: u64,
    retained: BTreeMap<u64, OutBatch>,
    retained_bytes: usize,
    lanes: BTreeMap<LaneKey, Lane>,
    /// Batches in the window that wait for a consumer with credit.
    ready: BTreeSet<u64>,
    backing_off: BTreeSet<(Now, u64)>,
    out: BTreeSet<(Now, u64)>,
    references: BTreeMap<[u8; 16], u64>,
    settled: VecDeque<([u8; 16], ConsumerId, EmitterBatchDecision)>,
    /// Keeps identities and references unique across emitters.
    seed: [u8; 32],
    attempts: u64,
}

/// The result of looking up a delivery reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reference {
    Current {
        batch: u64,
        bytes: u64,
        consumer: ConsumerId,
    },
    Settled {
        consumer: ConsumerId,
        decision: EmitterBatchDecision,
    },
    Stale,
}

impl EmitterState {
    pub(crate) fn new(
        catalog: &Catalog,
        emitter: &Emitter,
        contract: [u8; 32],
        seed: [u8; 32],
    ) -> Result<Self, Failure> {
        let fields: Arc<[Field]> = catalog
            .find_schema(&emitter.schema)?
            .fields
            .as_slice()
            .into();
        let inlets = emitter
            .relays
            .iter()
            .map(|name| {
                let relay = catalog.find_relay(name)?;
                let route = compile_input(catalog, emitter, name)?;
                Ok(Inlet {
                    relay: name.text.clone(),
                    fields: relay.fields.into(),
                    schema: arrow_schema(relay.fields),
                    program: route.program,
                    filter: route.filter,
                    errors: route.errors,
                    position: (0, 0),
                })
            })
            .collect::<Result<Vec<Inlet>, Failure>>()?;
        Ok(Self {
            attached: emitter.attached,
            mode: emitter.mode,
            contract,
            schema: arrow_schema(&fields),
            fields,
            max_rows: usize::try_from(emitter.max_messages)
                .unwrap_or(usize::MAX)
                .clamp(1, MAX_ROWS),
            max_bytes: usize::try_from(emitter.max_bytes).unwrap_or(usize::MAX),
            close_bytes: match emitter.flush {
                Flush::Each {
                    max_bytes: bytes, ..
                } => usize::try_from(bytes.min(emitter.max_bytes)),
                _ => usize::try_from(emitter.max_bytes),
            }
            .unwrap_or(usize::MAX),
            flush: emitter.flush,
            draining: false,
            inlets,
            collectors: BTreeMap::new(),
            due: BTreeSet::new(),
            next: 0,
            retained: BTreeMap::new(),
            retained_bytes: 0,
            lanes: BTreeMap::new(),
            ready: BTreeSet::new(),
            backing_off: BTreeSet::new(),
            out: BTreeSet::new(),
            references: BTreeMap::new(),
            settled: VecDeque::new(),
            seed,
            attempts: 0,
        })
    }

    pub(crate) fn sends_errors_to(&self, relay: impl Fn(&str) -> bool) -> bool {
        self.inlets
            .iter()
            .filter_map(|inlet| inlet.errors.relay())
            .any(relay)
    }

    fn has_room(&self) -> bool {
        let batches = self.retained.len().saturating_sub(self.out.len());
        batches < RETAINED_BATCHES && self.retained_bytes < RETAINED_BYTES
    }

    pub(crate) fn set_draining(&mut self, draining: bool) {
        self.draining = draining;
        if !draining {
            return;
        }
        self.due.clear();
        for (collector_key, collector) in &mut self.collectors {
            collector.deadline = i64::MIN;
            self.due.insert((i64::MIN, collector_key.clone()));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.collectors.is_empty() && self.retained.is_empty()
    }

    /// Returns the number of unsettled batches.
    pub(crate) fn retained_count(&self) -> usize {
        self.retained.len()
    }

    fn identity(&self, kind: &str, number: u64) -> [u8; 16] {
        let mut hasher = blake3::Hasher::new_keyed(&self.seed);
        hasher.update(kind.as_bytes());
        hasher.update(&number.to_le_bytes());
        let mut identity = [0; 16];
        hasher.finalize_xof().fill(&mut identity);
        identity
    }

    // ---- collecting

    /// Reads from the relays while there is capacity. Returns whether it made progress.
    pub(crate) fn collect(
        &mut self,
        relays: &BTreeMap<String, RelayState>,
        moment: Moment,
        ledger: &mut Ledger,
        outbox: &mut Outbox,
    ) -> bool {
        let mut progressed = self.close_due(moment, ledger, outbox);
        for index in 0..self.inlets.len() {
            while let Some((batch, row)) = self.next_batch(index, relays) {
                if !self.take(index, &batch, row, moment, ledger, outbox) {
                    break;
                }
                progressed = true;
            }
        }
        progressed
    }

    fn next_batch(
        &mut self,
        index: usize,
        relays: &BTreeMap<String, RelayState>,
    ) -> Option<(Arc<RelayBatch>, usize)> {
        let inlet = self.inlets.get_mut(index)?;
        let (number, row) = inlet.position;
        let batch = relays.get(&inlet.relay)?.batch(number)?;
        Some((Arc::clone(batch), row))
    }

    /// Moves rows from a relay batch to their collector. Returns false if the collector is full and
    /// cannot be flushed.
    fn take(
        &mut self,
        index: usize,
        batch: &RelayBatch,
        row: usize,
        moment: Moment,
        ledger: &mut Ledger,
        outbox: &mut Outbox,
    ) -> bool {
        let collector_key: CollectorKey =
            (index, batch.key.as_ref().map(|key| key.identity.clone()));
        if self.is_full(&collector_key) {
            if !self.has_room() {
                return false;
            }
            self.close(&collector_key, moment, ledger, outbox);
        }
        let (rows, bytes) = self
            .collectors
            .get(&collector_key)
            .map_or((0, 0), |collector| (collector.rows, collector.bytes));
        let remaining = batch.rows().saturating_sub(row);
        let row_bytes = (batch.bytes / batch.rows().max(1)).max(1);
        let fit = (self.close_bytes.saturating_sub(bytes) / row_bytes).max(1);
        let count = remaining.min(self.max_rows - rows).min(fit);
        let bytes = bytes.saturating_add(count.saturating_mul(row_bytes));
        let is_full = rows + count >= self.max_rows || bytes >= self.close_bytes;
        let deadline = match self.flush {
            _ if is_full || self.draining => i64::MIN,
            Flush::Immediate => i64::MIN,
            Flush::Each { every_nanos, .. } => moment
                .time
                .unwrap_or(i64::MAX)
                .saturating_add_unsigned(every_nanos),
        };
        let due = &mut self.due;
        let collector = self
            .collectors
            .entry(collector_key.clone())
            .or_insert_with(|| {
                due.insert((deadline, collector_key.clone()));
                Collector {
                    key: batch.key.clone(),
                    batches: Vec::new(),
                    origins: Vec::new(),
                    rows: 0,
                    bytes: 0,
                    deadline,
                }
            });
        if is_full && collector.deadline != i64::MIN {
            due.remove(&(collector.deadline, collector_key.clone()));
            due.insert((i64::MIN, collector_key.clone()));
            collector.deadline = i64::MIN;
        }
        collector.batches.push(batch.source.batch.slice(row, count));
        if self.attached {
            for origin in slice_origins(&batch.origins, row, count) {
                push_origin(&mut collector.origins, origin);
            }
        } else {
            push_origin(
                &mut collector.origins,
                Origin {
                    submission: None,
                    rows: count,
                },
            );
        }
        collector.rows += count;
        collector.bytes = bytes;
        if let Some(inlet) = self.inlets.get_mut(index) {
            inlet.position = if count == remaining {
                (inlet.position.0 + 1, 0)
            } else {
                (inlet.position.0, row + count)
            };
        }
        self.close_due(moment, ledger, outbox);
        true
    }

    fn is_full(&self, collector_key: &CollectorKey) -> bool {
        self.collectors.get(collector_key).is_some_and(|collector| {
            collector.rows >= self.max_rows || collector.bytes >= self.close_bytes
        })
    }

    fn close_due(&mut self, moment: Moment, ledger: &mut Ledger, outbox: &mut Outbox) -> bool {
        let time = moment.time.unwrap_or(i64::MAX);
        let mut progressed = false;
        while self.has_room() {
            let Some((deadline, collector_key)) = self.due.first() else {
                break;
            };
            if *deadline > time {
                break;
            }
            let collector_key = collector_key.clone();
            self.close(&collector_key, moment, ledger, outbox);
            progressed = true;
        }
        progressed
    }

    fn close(
        &mut self,
        collector_key: &CollectorKey,
        moment: Moment,
        ledger: &mut Ledger,
        outbox: &mut Outbox,
    ) {
        let Some(collector) = self.collectors.remove(collector_key) else {
            return;
        };
        self.due
            .remove(&(collector.deadline, collector_key.clone()));
        let Collector {
            key,
            batches,
            origins,
            ..
        } = collector;
        let result = self.build_batches(
            collector_key.0,
            &batches,
            &key,
            &origins,
            moment,
            ledger,
            outbox,
        );
        if let Err(message) = result {
            ledger.reject(&origins, &message);
        }
    }

    #[allow(clippy::too_many_arguments)]
    fn build_batches(
        &mut self,
        index: usize,
        batches: &[RecordBatch],
        key: &Option<Arc<BranchKey>>,
        origins: &[Origin],
        moment: Moment,
        ledger: &mut Ledger,
        outbox: &mut Outbox,
    ) -> Result<(), String> {
        let text = |error: arrow_schema::ArrowError| error.to_string();
        let Some(inlet) = self.inlets.get(index) else {
            return Ok(());
        };
        let input = arrays::concat_all(&inlet.schema, batches).map_err(text)?;
        let columns = program::columns(&inlet.fields, input.columns())
            .ok_or("a column has the wrong type")?;
        let reads = Reads {
            input: &input,
            input_columns: &columns,
            message: None,
            errors: &[],
            now: moment.time,
        };
        let mut failures = Failures::new();
        let output = inlet.program.run(&reads, &mut failures)?;
        let output = arrays::batch(&self.schema, output, input.num_rows()).map_err(text)?;
        let message = program::columns(&self.fields, output.columns())
            .ok_or("a column has the wrong type")?;
        let selected = program::filter_rows(inlet.filter.as_ref(), &reads, &message, &mut failures);
        if selected.len() + failures.len() < input.num_rows() {
            let mut selected_rows = selected.iter().copied().peekable();
            let left_out = (0..input.num_rows()).filter(|row| {
                let is_selected = selected_rows.next_if_eq(row).is_some();
                !is_selected && !failures.contains_key(row)
            });
            let left_out: Vec<usize> = left_out.collect();
            ledger.acknowledge(moment.now, &select_origins(origins, &left_out));
        }
        let mut written = Vec::new();
        write(
            &output,
            &selected,
            self.max_bytes,
            &mut written,
            &mut failures,
        )?;
        let keeps_rows = matches!(inlet.errors, ErrorPolicy::SendTo { .. });
        let batches = written
            .into_iter()
            .map(|(stream, rows)| {
                let source = keeps_rows
                    .then(|| arrays::select(&input, &rows))
                    .transpose()
                    .map_err(text)?;
                Ok((stream, select_origins(origins, &rows), rows.len(), source))
            })
            .collect::<Result<Vec<_>, String>>()?;
        let failed = Failed {
            fields: &inlet.fields,
            batch: &input,
            failures,
            origins,
            time: moment.time,
        };
        fail_rows(&inlet.errors, failed, moment.now, ledger, outbox);
        for (stream, origins, members, rows) in batches {
            let number = self.next;
            self.next += 1;
            self.retained_bytes = self.retained_bytes.saturating_add(stream.len());
            let batch = OutBatch {
                identity: self.identity("batch", number),
                inlet: index,
                fingerprint: key.as_ref().map(|key| key.fingerprint),
                stream: stream.into(),
                members: u32::try_from(members).unwrap_or(u32::MAX),
                execution_now: moment.time.unwrap_or(moment.now.0),
                origins,
                rows,
                attempt: None,
                backoff_nanos: self.mode.backoff_nanos,
            };
            let lane = self.lanes.entry(batch.lane()).or_default();
            if lane.in_window < self.mode.window.size() {
                lane.in_window += 1;
                self.ready.insert(number);
            } else {
                lane.queued.push_back(number);
            }
            self.retained.insert(number, batch);
        }
        Ok(())
    }

    // ---- delivering

    /// Returns the number and size of the next batch to assign.
    pub(crate) fn next_ready(&self) -> Option<(u64, u64)> {
        let number = *self.ready.first()?;
        Some((number, self.retained.get(&number)?.bytes()))
    }

    /// Assigns a ready batch to a consumer, which starts its ACK TIMEOUT.
    pub(crate) fn assign(
        &mut self,
        number: u64,
        consumer: ConsumerId,
        now: Now,
    ) -> Option<EmitterBatchReceived> {
        self.attempts += 1;
        let reference = self.identity("attempt", self.attempts);
        let deadline = now.after(self.mode.ack_timeout_nanos);
        let batch = self.retained.get_mut(&number)?;
        let source_relay = self.inlets.get(batch.inlet)?.relay.clone();
        batch.attempt = Some(Attempt {
            reference,
            consumer,
            deadline,
        });
        self.ready.remove(&number);
        self.out.insert((deadline, number));
        self.references.insert(reference, number);
        Some(EmitterBatchReceived {
            identity: batch.identity,
            reference,
            source_relay,
            branch_fingerprint: batch.fingerprint,
            batch: batch.stream.clone(),
            members: batch.members,
            execution_now_unix_nanos: batch.execution_now,
        })
    }

    pub(crate) fn reference(&self, reference: &[u8; 16]) -> Reference {
        let current = self.references.get(reference).and_then(|number| {
            let batch = self.retained.get(number)?;
            Some(Reference::Current {
                batch: *number,
                bytes: batch.bytes(),
                consumer: batch.attempt?.consumer,
            })
        });
        let settled = || {
            let &(_, consumer, decision) =
                self.settled.iter().find(|(known, ..)| known == reference)?;
            Some(Reference::Settled { consumer, decision })
        };
        current.or_else(settled).unwrap_or(Reference::Stale)
    }

    /// Remembers a settlement, so that the consumer can repeat it.
    pub(crate) fn remember(
        &mut self,
        reference: [u8; 16],
        consumer: ConsumerId,
        decision: EmitterBatchDecision,
    ) {
        if self.settled.len() == SETTLEMENT_HISTORY_LEN {
            self.settled.pop_front();
        }
        self.settled.push_back((reference, consumer, decision));
    }

    /// Invalidates a batch's reference. Returns its consumer and its size in bytes.
    fn end_attempt(&mut self, number: u64) -> Option<(ConsumerId, u64)> {
        let batch = self.retained.get_mut(&number)?;
        let attempt = batch.attempt.take()?;
        self.references.remove(&attempt.reference);
        self.out.remove(&(attempt.deadline, number));
        Some((attempt.consumer, batch.bytes()))
    }

    /// Removes a settled batch, and passes its place in the window on.
    fn remove(&mut self, number: u64) -> Option<OutBatch> {
        self.end_attempt(number);
        let batch = self.retained.remove(&number)?;
        self.retained_bytes = self.retained_bytes.saturating_sub(batch.stream.len());
        if let Some(lane) = self.lanes.get_mut(&batch.lane()) {
            if let Some(next) = lane.queued.pop_front() {
                self.ready.insert(next);
            } else if lane.in_window > 1 {
                lane.in_window -= 1;
            } else {
                self.lanes.remove(&batch.lane());
            }
        }
        Some(batch)
    }

    pub(crate) fn acknowledge(&mut self, number: u64, now: Now, ledger: &mut Ledger) {
        if let Some(batch) = self.remove(number) {
            ledger.acknowledge(now, &batch.origins);
        }
    }

    /// Ends a batch's attempt, and schedules the next one with exponential backoff.
    pub(crate) fn retry(&mut self, number: u64, now: Now) {
        self.end_attempt(number);
        let Some(batch) = self.retained.get_mut(&number) else {
            return;
        };
        let until = now.after(batch.backoff_nanos);
        batch.backoff_nanos = batch
            .backoff_nanos
            .saturating_mul(2)
            .min(self.mode.max_backoff_nanos);
        self.backing_off.insert((until, number));
    }

    /// Rejects a batch and applies ON MESSAGE ERROR to its rows.
    pub(crate) fn reject(
        &mut self,
        number: u64,
        reason: &str,
        moment: Moment,
        ledger: &mut Ledger,
        outbox: &mut Outbox,
    ) {
        let Some(batch) = self.remove(number) else {
            return;
        };
        let Some(inlet) = self.inlets.get(batch.inlet) else {
            return;
        };
        let message = format!("a consumer rejected the batch: {reason}");
        match (&inlet.errors, &batch.rows) {
            (ErrorPolicy::Ignore, _) => ledger.acknowledge(moment.now, &batch.origins),
            (ErrorPolicy::SendTo { .. }, Some(rows)) => {
                let failure = RowFailure {
                    code: REJECTED,
                    operation: "encode",
                    message: reason.to_string(),
                };
                let failed = Failed {
                    fields: &inlet.fields,
                    batch: rows,
                    failures: (0..rows.num_rows())
                        .map(|row| (row, failure.clone()))
                        .collect(),
                    origins: &batch.origins,
                    time: moment.time,
                };
                fail_rows(&inlet.errors, failed, moment.now, ledger, outbox);
            }
            (ErrorPolicy::Log(node), _) => {
                let rows = usize::try_from(batch.members).unwrap_or(usize::MAX);
                ledger.log(node, REJECTED, rows, &message);
                ledger.reject(&batch.origins, &message);
            }
            _ => ledger.reject(&batch.origins, &message),
        }
    }

    /// Ends timed-out attempts and elapsed backoffs. Returns each attempt's consumer and size.
    pub(crate) fn expire(&mut self, now: Now) -> Vec<(ConsumerId, u64)> {
        let mut expired = Vec::new();
        while let Some((deadline, number)) = self.out.first().copied() {
            if deadline > now {
                break;
            }
            self.out.pop_first();
            expired.extend(self.end_attempt(number));
            self.retry(number, deadline);
        }
        while let Some((until, number)) = self.backing_off.first().copied() {
            if until > now {
                break;
            }
            self.backing_off.pop_first();
            self.ready.insert(number);
        }
        expired
    }

    /// Ends all of a consumer's attempts. Their batches are ready at once.
    pub(crate) fn revoke(&mut self, consumer: ConsumerId) {
        let assigned: Vec<u64> = self
            .retained
            .iter()
            .filter(|(_, batch)| {
                batch
                    .attempt
                    .is_some_and(|attempt| attempt.consumer == consumer)
            })
            .map(|(number, _)| *number)
            .collect();
        for number in assigned {
            self.end_attempt(number);
            self.ready.insert(number);
        }
    }

    /// Returns the time of the next ACK timeout or redelivery.
    pub(crate) fn next_wake(&self) -> Option<Now> {
        let first = |set: &BTreeSet<(Now, u64)>| set.first().map(|(due, _)| *due);
        first(&self.out)
            .into_iter()
            .chain(first(&self.backing_off))
            .min()
    }

    /// Returns the logical time of the next flush, or `None` while the emitter is full.
    pub(crate) fn next_flush(&self) -> Option<i64> {
        self.due
            .first()
            .filter(|_| self.has_room())
            .map(|(deadline, _)| *deadline)
    }

    /// Returns the origins of all unsettled rows.
    pub(crate) fn origins(&self) -> impl Iterator<Item = &[Origin]> {
        let collected = self
            .collectors
            .values()
            .map(|collector| collector.origins.as_slice());
        let retained = self.retained.values().map(|batch| batch.origins.as_slice());
        collected.chain(retained)
    }

    #[cfg(test)]
    pub(crate) fn row_counts(&self) -> (u64, u64, u64) {
        let rows =
            |origins: &[Origin]| -> u64 { origins.iter().map(|origin| origin.rows as u64).sum() };
        let collected = self
            .collectors
            .values()
            .map(|collector| rows(&collector.origins))
            .sum();
        let (mut queued_rows, mut out) = (0, 0);
        for batch in self.retained.values() {
            let counter = match batch.attempt {
                Some(_) => &mut out,
                None => &mut queued_rows,
            };
            *counter += rows(&batch.origins);
        }
        (collected, queued_rows, out)
    }
}

/// Encodes rows as IPC streams of at most `max_bytes` each. A row that exceeds the limit on its own
/// fails.
fn write(
    batch: &RecordBatch,
    rows: &[usize],
    max_bytes: usize,
    written: &mut Vec<(Vec<u8>, Vec<usize>)>,
    failures: &mut Failures,
) -> Result<(), String> {
    if rows.is_empty() {
        return Ok(());
    }
    let selected = arrays::select(batch, rows).map_err(|error| error.to_string())?;
    let stream = ipc::write_stream(&selected).map_err(|error| error.to_string())?;
    if stream.len() <= max_bytes {
        written.push((stream, rows.to_vec()));
        return Ok(());
    }
    if let [row] = rows {
        failures.insert(
            *row,
            RowFailure {
                code: TOO_LARGE,
                operation: "encode",
                message: format!(
                    "a batch of this row alone takes {} bytes, and {max_bytes} are allowed",
                    stream.len()
                ),
            },
        );
        return Ok(());
    }
    let (first, second) = rows.split_at(rows.len() / 2);
    write(batch, first, max_bytes, written, failures)?;
    write(batch, second, max_bytes, written, failures)
}
