//! A writer's buffer, which collects single rows into batches and accounts for each of them.
//!
//! A batch is *unsent*, then *sent*, then *resolved*. If it was not completed it becomes a failure,
//! which the host takes and either handles or leaves to a flush. Only then is it *finished*.
//! `endpoint::writers` connects the buffer to a producer.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use crate::api::{CallId, CallResult, Error, SubmissionOutcome, SubmissionResult};
use crate::context::Context;
use crate::time::{Instant, Wakeup};

/// How many unreported failures keep their rows. Later ones are only counted.
const MAX_LISTED_FAILURES: usize = 100;

/// Identifies a writer. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WriterId(pub u64);

/// Turns rows into a batch. The engine treats both as opaque bytes.
pub trait RowEncoder: Debug + Send + Sync {
    /// Returns an upper bound on the bytes that a batch needs besides its rows.
    fn overhead(&self) -> usize;

    /// Encodes `count` concatenated rows as an Arrow IPC stream.
    fn encode(&self, rows: &[u8], count: usize) -> Result<Bytes, String>;
}

#[derive(Debug, Clone)]
pub struct WriterOptions {
    /// How long a batch waits for more rows, from its first one.
    pub linger: Duration,
    /// The rows in a full batch.
    pub batch_rows: usize,
    /// The bytes of a full batch, once encoded. A larger row is sent alone.
    pub batch_bytes: usize,
    /// How many batches can be unsent, and how many failures untaken, before a write waits.
    pub buffer_batches: usize,
    /// Keep at most one batch in flight.
    pub ordered: bool,
    /// After STOP, keep the rows and reopen the producer.
    pub reopen: bool,
}

/// A row to write.
#[derive(Debug, Clone)]
pub struct Row {
    pub data: Bytes,
    /// An upper bound on the bytes that it adds to an encoded batch.
    pub size: usize,
    /// Accept it even if the buffer is full, because the caller is handling a failure.
    pub overfill: bool,
}

/// The future outcome of one batch.
#[derive(Debug, Default)]
pub struct Receipt {
    batch: u64,
    outcome: OnceLock<SubmissionOutcome>,
    unhandled: OnceLock<Arc<Failure>>,
}

impl Receipt {
    /// Returns the batch's number. A writer numbers its batches from 1.
    pub fn batch(&self) -> u64 {
        self.batch
    }

    pub fn outcome(&self) -> Option<&SubmissionOutcome> {
        self.outcome.get()
    }
}

/// A batch that was not completed.
#[derive(Debug)]
pub struct Failure {
    pub batch: u64,
    /// The rows as they were written, concatenated.
    pub rows: Vec<u8>,
    pub count: usize,
    pub outcome: SubmissionOutcome,
}

/// Unhandled failures, in bounded memory.
#[derive(Debug, Clone, Default)]
pub struct FailureList(Vec<Listed>);

/// A failure, which also stands for later ones if the list was full.
#[derive(Debug, Clone)]
struct Listed {
    failure: Arc<Failure>,
    batches: u64,
    last_batch: u64,
}

impl FailureList {
    /// Returns the first 100.
    pub fn listed(&self) -> impl Iterator<Item = &Arc<Failure>> {
        self.0.iter().map(|listed| &listed.failure)
    }

    /// Returns the number of failed batches, including those that are not listed.
    pub fn count(&self) -> u64 {
        self.0.iter().map(|listed| listed.batches).sum()
    }

    fn push(&mut self, failure: &Arc<Failure>) {
        let is_full = self.0.len() >= MAX_LISTED_FAILURES;
        match self.0.last_mut() {
            Some(last) if is_full => {
                last.batches = last.batches.saturating_add(1);
                last.last_batch = last.last_batch.max(failure.batch);
            }
            _ => self.0.push(Listed {
                failure: Arc::clone(failure),
                batches: 1,
                last_batch: failure.batch,
            }),
        }
    }
}

/// The batches that one flush answers for. It holds them itself, so another flush cannot take its
/// failures, and abandoning it loses none.
#[derive(Debug, Default)]
pub struct Flush {
    /// `None` until the flush has begun.
    last_batch: Option<u64>,
    unreported: FailureList,
    unfinished: Vec<Arc<Receipt>>,
}

impl Flush {
    /// Returns the number of the last batch that it waits for.
    pub fn last_batch(&self) -> u64 {
        self.last_batch.unwrap_or(0)
    }

    /// Returns the unhandled failures so far.
    pub fn failures(&self) -> FailureList {
        let mut failures = self.unreported.clone();
        for receipt in &self.unfinished {
            if let Some(failure) = receipt.unhandled.get() {
                failures.push(failure);
            }
        }
        failures
    }
}

/// A writer condition that a call can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriterEvent {
    /// This batch has an outcome.
    Resolved(u64),
    /// Every batch up to this one has an outcome.
    AllResolved(u64),
    /// Every batch up to this one is completed, or its failure was settled.
    AllFinished(u64),
    /// A failure can be taken. Once there can be no more, the call fails as a write would.
    Failure,
}

/// Every row that a writer accepted is in exactly one of the first five counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WriterStats {
    pub pending: u64,
    pub completed: u64,
    pub not_admitted: u64,
    pub failed: u64,
    pub unknown: u64,
    /// Failed batches that the host has not taken.
    pub untaken: u64,
    /// Failed batches that the host has not handled so far, and that no flush has reported.
    pub unreported: u64,
}

#[derive(Debug)]
struct Batch {
    rows: Vec<u8>,
    count: usize,
    /// An upper bound on its encoded size.
    size: usize,
    /// The end of its linger time.
    due: Instant,
}

#[derive(Debug)]
pub(crate) struct Writer {
    options: WriterOptions,
    encoder: Arc<dyn RowEncoder>,
    last_batch: u64,
    /// Whether the newest unsent batch accepts more rows. It does until it is full or sent.
    is_open: bool,
    unsent: VecDeque<(u64, Batch)>,
    sent: BTreeMap<u64, Batch>,
    untaken: VecDeque<Arc<Failure>>,
    unreported: FailureList,
    unfinished: BTreeMap<u64, Arc<Receipt>>,
    /// The rows that have an outcome.
    counts: WriterStats,
    /// Why no more rows are accepted.
    refusal: Option<Error>,
    /// Calls that wait for room, oldest first.
    writes: VecDeque<(CallId, Row)>,
    waits: Vec<(CallId, WriterEvent)>,
    /// Whether one of `waits` may have ended since they were last checked.
    changed: bool,
}

impl Writer {
    pub(crate) fn new(options: WriterOptions, encoder: Arc<dyn RowEncoder>) -> Self {
        Self {
            options,
            encoder,
            last_batch: 0,
            is_open: false,
            unsent: VecDeque::new(),
            sent: BTreeMap::new(),
            untaken: VecDeque::new(),
            unreported: FailureList::default(),
            unfinished: BTreeMap::new(),
            counts: WriterStats::default(),
            refusal: None,
            writes: VecDeque::new(),
            waits: Vec::new(),
            changed: false,
        }
    }

    pub(crate) fn options(&self) -> &WriterOptions {
        &self.options
    }

    // ---- rows

    /// Adds a row to `batch` if nothing else follows from it: the batch is open and stays so, and
    /// the host has no failure to take.
    pub(crate) fn append(&mut self, batch: u64, row: &[u8], size: usize) -> bool {
        let max_rows = self.options.batch_rows.saturating_sub(1);
        batch == self.last_batch && self.untaken.is_empty() && self.push(row, size, max_rows)
    }

    /// Adds a row to the open batch, if it fits.
    fn push(&mut self, row: &[u8], size: usize, max_rows: usize) -> bool {
        let Some((_, open)) = self.unsent.back_mut().filter(|_| self.is_open) else {
            return false;
        };
        let size = open.size.saturating_add(size);
        if open.count >= max_rows || size > self.options.batch_bytes {
            return false;
        }
        open.rows.extend_from_slice(row);
        open.count += 1;
        open.size = size;
        true
    }

    pub(crate) fn write(&mut self, cx: &mut Context, call: CallId, row: Row) {
        let may_skip_queue = row.overfill || self.writes.is_empty();
        match may_skip_queue.then(|| self.accept(cx.now, &row)).flatten() {
            Some(result) => cx.finish(call, result),
            None => self.writes.push_back((call, row)),
        }
    }

    /// Buffers or refuses a row. Returns `None` if it must wait for room.
    fn accept(&mut self, now: Instant, row: &Row) -> Option<Result<CallResult, Error>> {
        if let Some(refusal) = &self.refusal {
            return Some(Err(refusal.clone()));
        }
        if !self.push(&row.data, row.size, self.options.batch_rows) {
            self.is_open = false;
            let backlog = self.unsent.len().max(self.untaken.len());
            if backlog >= self.options.buffer_batches && !row.overfill {
                return None;
            }
            self.start_batch(now, row);
        }
        let (number, batch) = self.unsent.back()?;
        self.is_open =
            batch.count < self.options.batch_rows && batch.size < self.options.batch_bytes;
        let receipt = self.unfinished.get(number)?;
        Some(Ok(CallResult::Written(Arc::clone(receipt))))
    }

    fn start_batch(&mut self, now: Instant, row: &Row) {
        self.last_batch = self.last_batch.saturating_add(1);
        let batch = Batch {
            rows: row.data.to_vec(),
            count: 1,
            size: self.encoder.overhead().saturating_add(row.size),
            due: now + self.options.linger,
        };
        let receipt = Receipt {
            batch: self.last_batch,
            ..Receipt::default()
        };
        self.unsent.push_back((self.last_batch, batch));
        self.unfinished.insert(self.last_batch, Arc::new(receipt));
    }

    /// Accepts no more rows, and ends the linger time. The first refusal stands.
    pub(crate) fn refuse_writes(&mut self, refusal: Error) {
        if self.refusal.is_none() {
            self.refusal = Some(refusal);
            self.is_open = false;
            self.changed = true;
        }
    }

    // ---- batches

    /// Returns the size of the oldest unsent batch, if it should be sent now.
    pub(crate) fn ready(&self, now: Instant) -> Option<usize> {
        let (number, batch) = self.unsent.front()?;
        let lingers = self.is_open && *number == self.last_batch && batch.due > now;
        let must_wait = self.options.ordered && !self.sent.is_empty();
        (!lingers && !must_wait).then_some(batch.size)
    }

    /// Counts the oldest unsent batch as sent. The caller must `resolve` it.
    pub(crate) fn pop(&mut self) -> Option<u64> {
        let (number, batch) = self.unsent.pop_front()?;
        self.is_open &= !self.unsent.is_empty();
        self.sent.insert(number, batch);
        Some(number)
    }

    /// Encodes a batch that `pop` returned.
    pub(crate) fn encode(&self, number: u64) -> Result<Bytes, String> {
        let batch = self.sent.get(&number).ok_or("there is no such batch")?;
        self.encoder.encode(&batch.rows, batch.count)
    }

    /// Records the outcome of a sent batch, unless it has one. Returns whether it is a new failure.
    pub(crate) fn resolve(&mut self, number: u64, outcome: SubmissionOutcome) -> bool {
        let Some(batch) = self.sent.remove(&number) else {
            return false;
        };
        self.changed = true;
        let rows = match outcome.result {
            SubmissionResult::Completed => &mut self.counts.completed,
            SubmissionResult::NotAdmitted(_) => &mut self.counts.not_admitted,
            SubmissionResult::ProcessingFailed(_) => &mut self.counts.failed,
            SubmissionResult::OutcomeUnknown(_) => &mut self.counts.unknown,
        };
        *rows = rows.saturating_add(batch.count as u64);
        if let Some(receipt) = self.unfinished.get(&number) {
            receipt.outcome.get_or_init(|| outcome.clone());
        }
        if outcome.result == SubmissionResult::Completed {
            self.unfinished.remove(&number);
            return false;
        }
        self.untaken.push_back(Arc::new(Failure {
            batch: number,
            rows: batch.rows,
            count: batch.count,
            outcome,
        }));
        true
    }

    pub(crate) fn sent_batches(&self) -> Vec<u64> {
        self.sent.keys().copied().collect()
    }

    // ---- failures

    /// Hands the oldest failure to the host, which must `settle` it.
    pub(crate) fn take_failure(&mut self) -> Option<Arc<Failure>> {
        self.untaken.pop_front()
    }

    /// Finishes a failed batch. Only the first call for a failure has an effect.
    pub(crate) fn settle(&mut self, failure: &Arc<Failure>, handled: bool) {
        let Some(receipt) = self.unfinished.remove(&failure.batch) else {
            return;
        };
        self.changed = true;
        if !handled {
            receipt.unhandled.get_or_init(|| Arc::clone(failure));
            self.unreported.push(failure);
        }
    }

    /// Ends the linger time, and adds the batches so far to a flush. The open batch still accepts
    /// rows until it is sent, so callers that each write and flush share batches.
    pub(crate) fn flush(&mut self, flush: &mut Flush) {
        if let Some((_, batch)) = self.unsent.back_mut() {
            batch.due = Instant::ORIGIN;
        }
        let known = flush.last_batch();
        if flush.last_batch.replace(self.last_batch).is_none() {
            flush.unreported = self.unreported.clone();
        } else {
            let later = self.unreported.0.iter();
            let later = later.filter(|listed| listed.last_batch > known);
            flush.unreported.0.extend(later.cloned());
        }
        let unfinished = self.unfinished.range(known.saturating_add(1)..);
        let receipts = unfinished.map(|(_, receipt)| Arc::clone(receipt));
        flush.unfinished.extend(receipts);
    }

    /// Forgets the failures that a finished flush has reported.
    pub(crate) fn acknowledge(&mut self, flush: &Flush) {
        let is_later = |listed: &Listed| listed.last_batch > flush.last_batch();
        self.unreported.0.retain(is_later);
    }

    pub(crate) fn stats(&self) -> WriterStats {
        let unsent = self.unsent.iter().map(|(_, batch)| batch);
        let pending = unsent.chain(self.sent.values());
        let unresolved = self.unsent.len() + self.sent.len();
        let unsettled = self.unfinished.len().saturating_sub(unresolved);
        WriterStats {
            pending: pending.map(|batch| batch.count as u64).sum(),
            untaken: self.untaken.len() as u64,
            unreported: self.unreported.count().saturating_add(unsettled as u64),
            ..self.counts
        }
    }

    // ---- calls

    pub(crate) fn wait(&mut self, cx: &mut Context, call: CallId, event: WriterEvent) {
        let first_unsent = self.unsent.front().map(|(number, _)| number);
        let first_unresolved = self.sent.keys().next().or(first_unsent);
        let has_happened = match event {
            WriterEvent::Resolved(batch) => {
                let receipt = self.unfinished.get(&batch);
                receipt.is_none_or(|receipt| receipt.outcome().is_some())
            }
            WriterEvent::AllResolved(last) => first_unresolved.is_none_or(|first| *first > last),
            WriterEvent::AllFinished(last) => self.unfinished.range(..=last).next().is_none(),
            WriterEvent::Failure => !self.untaken.is_empty(),
        };
        match &self.refusal {
            _ if has_happened => cx.finish(call, Ok(CallResult::WriterEvent)),
            Some(refusal) if event == WriterEvent::Failure && first_unresolved.is_none() => {
                cx.finish(call, Err(refusal.clone()));
            }
            _ => self.waits.push((call, event)),
        }
    }

    /// Completes the calls that no longer need to wait.
    pub(crate) fn finish_calls(&mut self, cx: &mut Context) {
        while let Some((call, row)) = self.writes.pop_front() {
            let Some(result) = self.accept(cx.now, &row) else {
                self.writes.push_front((call, row));
                break;
            };
            cx.finish(call, result);
        }
        if std::mem::take(&mut self.changed) {
            for (call, event) in std::mem::take(&mut self.waits) {
                self.wait(cx, call, event);
            }
        }
    }

    /// Removes a waiting call, and returns what its end means for the rows.
    pub(crate) fn stop(&mut self, call: CallId) -> Option<&'static str> {
        if let Some(index) = self.writes.iter().position(|(other, _)| *other == call) {
            self.writes.remove(index);
            return Some(
                "the row was not written, because the buffer is full. Check that the ingestor is \
                 reachable and that a consumer acknowledges the rows",
            );
        }
        let index = self.waits.iter().position(|(other, _)| *other == call)?;
        self.waits.swap_remove(index);
        Some("the rows are still buffered or in flight; do not write them again")
    }

    /// Fails every waiting call, because the host has freed the writer.
    pub(crate) fn fail_calls(&mut self, cx: &mut Context, error: &Error) {
        let writes = self.writes.drain(..).map(|(call, _)| call);
        for call in writes.chain(self.waits.drain(..).map(|(call, _)| call)) {
            cx.finish(call, Err(error.clone()));
        }
    }

    pub(crate) fn timers(&self, wakeup: &mut Wakeup) {
        if let Some((_, batch)) = self.unsent.back().filter(|_| self.is_open) {
            wakeup.at(batch.due);
        }
    }
}
