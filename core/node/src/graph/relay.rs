//! A running relay, which is a bounded queue that retains batches until every emitter has read
//! them, and ON MESSAGE ERROR handling.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow_array::RecordBatch;
use nervix_wire::types::NodeRef;

use super::arrays;
use super::branch::BranchKey;
use super::delivery::Source;
use super::ids::Now;
use super::ledger::{push_origin, select_origins, Ledger, Origin};
use super::program::{self, Failures, Program, Reads, RowFailure};
use super::snapshot::Traffic;
use crate::plexus::ast::{Field, Relay};

/// Admission pauses when more than this is waiting to enter a relay.
pub(crate) const MAX_WAITING_BYTES: usize = 32 << 20;

/// Rows of one branch on their way through a relay.
#[derive(Debug, Clone)]
pub(crate) struct RelayBatch {
    pub source: Arc<Source>,
    pub key: Option<Arc<BranchKey>>,
    pub origins: Vec<Origin>,
    pub bytes: usize,
    /// The event time of each row, or empty if it is the time of arrival.
    pub times: Vec<i64>,
}

impl RelayBatch {
    pub(crate) fn new(
        batch: RecordBatch,
        fields: &Arc<[Field]>,
        key: Option<Arc<BranchKey>>,
        origins: Vec<Origin>,
    ) -> Self {
        Self {
            bytes: arrays::data_bytes(&batch),
            source: Arc::new(Source {
                batch,
                fields: Arc::clone(fields),
            }),
            key,
            origins,
            times: Vec::new(),
        }
    }

    /// Returns the index and event time of the latest row. Of equal ones, that is the last.
    pub(crate) fn latest_row(&self, arrival: i64) -> Option<(usize, i64)> {
        let timed = self.times.iter().copied().enumerate();
        timed
            .max_by_key(|(_, time)| *time)
            .or_else(|| Some((self.rows().checked_sub(1)?, arrival)))
    }

    pub(crate) fn rows(&self) -> usize {
        self.source.batch.num_rows()
    }
}

/// Batches with the names of their destination relays.
pub(crate) type Outbox = Vec<(String, RelayBatch)>;

#[derive(Debug, Clone)]
pub(crate) struct RelayState {
    pub capacity: usize,
    /// Whether the last row of each branch is kept.
    pub materialized: bool,
    pub waiting: VecDeque<RelayBatch>,
    pub waiting_bytes: usize,
    pub entered: VecDeque<Arc<RelayBatch>>,
    /// The number of the first batch in `entered`.
    pub first: u64,
    /// The number of emitters that read this relay.
    pub emitters: usize,
    pub attached: u64,
    pub traffic: Traffic,
}

impl RelayState {
    pub(crate) fn new(relay: &Relay) -> Self {
        Self {
            capacity: Self::capacity(relay),
            materialized: relay.materialized,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            entered: VecDeque::new(),
            first: 0,
            emitters: 0,
            attached: 0,
            traffic: Traffic::default(),
        }
    }

    pub(crate) fn capacity(relay: &Relay) -> usize {
        usize::try_from(relay.capacity()).unwrap_or(usize::MAX)
    }

    pub(crate) fn push(&mut self, batch: RelayBatch) {
        if batch.rows() > 0 {
            self.waiting_bytes = self.waiting_bytes.saturating_add(batch.bytes);
            self.waiting.push_back(batch);
        }
    }

    pub(crate) fn pop_waiting(&mut self) -> Option<RelayBatch> {
        let batch = self.waiting.pop_front()?;
        self.waiting_bytes = self.waiting_bytes.saturating_sub(batch.bytes);
        Some(batch)
    }

    /// Returns the next batch number.
    pub(crate) fn end(&self) -> u64 {
        self.first + u64::try_from(self.entered.len()).unwrap_or(u64::MAX)
    }

    pub(crate) fn batch(&self, number: u64) -> Option<&Arc<RelayBatch>> {
        let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.entered.get(index)
    }

    /// Drops the batches before `number`.
    pub(crate) fn trim(&mut self, number: u64) {
        while self.first < number && self.entered.pop_front().is_some() {
            self.first += 1;
        }
    }

    pub(crate) fn has_room(&self) -> bool {
        self.emitters == 0 || self.entered.len() < self.capacity
    }
}

/// The ON MESSAGE ERROR policy.
#[derive(Debug, Clone)]
pub(crate) enum ErrorPolicy {
    /// Emit a notice that names the endpoint.
    Log(NodeRef),
    Ignore,
    SendTo {
        relay: String,
        program: Program,
    },
}

impl ErrorPolicy {
    pub(crate) fn relay(&self) -> Option<&str> {
        match self {
            ErrorPolicy::SendTo { relay, .. } => Some(relay),
            ErrorPolicy::Log(_) | ErrorPolicy::Ignore => None,
        }
    }
}

/// The failed rows of an endpoint's input batch.
pub(crate) struct Failed<'a> {
    pub fields: &'a [Field],
    pub batch: &'a RecordBatch,
    pub failures: Failures,
    /// The origins of the whole batch.
    pub origins: &'a [Origin],
    /// The domain's time.
    pub time: Option<i64>,
}

/// Applies the error policy to failed rows.
pub(crate) fn fail_rows(
    policy: &ErrorPolicy,
    failed: Failed<'_>,
    now: Now,
    ledger: &mut Ledger,
    outbox: &mut Outbox,
) {
    let Some(first) = failed.failures.values().next() else {
        return;
    };
    let failed_rows: Vec<usize> = failed.failures.keys().copied().collect();
    let origins = select_origins(failed.origins, &failed_rows);
    match policy {
        ErrorPolicy::Log(node) => {
            ledger.log(node, first.code, failed.failures.len(), &first.message);
            ledger.reject(&origins, &first.message);
        }
        ErrorPolicy::Ignore => ledger.acknowledge(now, &origins),
        ErrorPolicy::SendTo { relay, program } => match build_error_rows(program, &failed) {
            Ok((batch, lost)) => {
                let untracked: Vec<Origin> = vec![Origin {
                    submission: None,
                    rows: batch.num_rows(),
                }];
                // Reject rows whose error row could not be built, and acknowledge the rest.
                let (mut refused, mut acknowledged) = (Vec::new(), Vec::new());
                for (index, row) in failed.failures.keys().enumerate() {
                    let origin = select_origins(failed.origins, &[*row]);
                    let destination = if lost.contains_key(&index) {
                        &mut refused
                    } else {
                        &mut acknowledged
                    };
                    for origin in origin {
                        push_origin(destination, origin);
                    }
                }
                outbox.push((
                    relay.clone(),
                    RelayBatch::new(batch, program.fields(), None, untracked),
                ));
                ledger.acknowledge(now, &acknowledged);
                if let Some(failure) = lost.values().next() {
                    ledger.reject(&refused, &failure.message);
                }
            }
            Err(message) => ledger.reject(&origins, &message),
        },
    }
}

/// Builds the error rows. The returned failures are indexed by position among the failed rows.
fn build_error_rows(
    program: &Program,
    failed: &Failed<'_>,
) -> Result<(RecordBatch, Failures), String> {
    let rows: Vec<usize> = failed.failures.keys().copied().collect();
    let errors: Vec<RowFailure> = failed.failures.values().cloned().collect();
    let input = arrays::select(failed.batch, &rows).map_err(|error| error.to_string())?;
    let columns =
        program::columns(failed.fields, input.columns()).ok_or("a column has the wrong type")?;
    let reads = Reads {
        input: &input,
        input_columns: &columns,
        message: None,
        errors: &errors,
        now: failed.time,
    };
    let mut lost = Failures::new();
    let output = program.run(&reads, &mut lost)?;
    let batch = arrays::batch(program.schema(), output, input.num_rows())
        .map_err(|error| error.to_string())?;
    let kept_rows = program::filter_rows(None, &reads, &[], &mut lost);
    let batch = arrays::select(&batch, &kept_rows).map_err(|error| error.to_string())?;
    Ok((batch, lost))
}
